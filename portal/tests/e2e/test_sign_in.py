"""`trine login`, at a portal whose cluster has a public certificate."""

import json
import shutil
import ssl
import subprocess
import tempfile
from contextlib import ExitStack
from copy import copy
from pathlib import Path
from urllib.parse import quote

import pytest
import requests
from agent_support import Agent
from console_browser import csrf, http
from hosting_fixtures import Device, Hosting
from hosts import Machine
from local_support import User
from portal_fixtures import Portal, unique
from portal_receivers import OldAddress, Receiver
from sign_in_network import PASSWORD, PORTAL, SEATS, PublicCa, proxy

from conftest import Cluster, eventually, read_json


@pytest.fixture(scope="module")
def public(tmp_path_factory):
    return PublicCa(tmp_path_factory.mktemp("public"))


def set_address(hosting, address):
    record = hosting.registered
    fields = {"operator_address": ",".join(hosting.cluster.hosts), "public_certificate": True}
    hosting.api.put(f"clusters/{record['id']}", name=record["name"], address=address, **fields)


def public_address(hosting):
    return ",".join(hosting.cluster.hosts).replace("127.0.0.1", "localhost")


@pytest.fixture(scope="module")
def hosting(public):
    with ExitStack() as stack:
        home = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="trine-")))
        cluster = Cluster(home, stack, "--node-config", public.node_config)
        hosting = Hosting(cluster, stack.enter_context(Portal(home)))
        set_address(hosting, public_address(hosting))
        env = hosting.cluster.bare_env
        env = {name: it for name, it in env.items() if not name.upper().endswith("_PROXY")}
        hosting.cluster.bare_env = env | {"SSL_CERT_FILE": str(public.ca)}
        yield hosting


class Browser:
    """A user's session, from an address of its own."""

    def __init__(self, hosting, user):
        self.url, self.session = hosting.url, http()
        self.session.headers["X-Forwarded-For"] = f"192.0.2.{user['id']}"
        link = hosting.url + hosting.api.post(f"users/{user['id']}/invitation")["path"]
        self.csrf = csrf(self.session.post(link, {"password": "a long enough password"}))

    def get(self, path):
        return self.session.get(self.url + path)

    def post(self, path, **form):
        return self.session.post(self.url + path, form | {"csrf": self.csrf})

    def decide(self, code, decision="approve"):
        return self.post("/device", code=code, decision=decision)


def begin(device):
    """Starts `trine login`, and returns its process and its code."""
    command = ("--json", "login", "--portal", device.hosting.url)
    process = device.cluster.start(*command, env=device.env, stderr=subprocess.PIPE)
    prompt = json.loads(process.stderr.readline())
    assert prompt["url"] == f"{device.hosting.url}/device"
    return process, prompt["user_code"]


def site(hosting, route, address="192.0.2.250", **body):
    headers = {"X-Forwarded-For": address}
    return requests.post(f"{hosting.url}/site/v1/{route}", json=body, headers=headers, timeout=60)


def request(hosting, **fields):
    """Asks for a sign-in as a client does, without waiting for it."""
    return site(hosting, "sign-in", **{"name": "pc", "key": unique("k") * 3} | fields)


def status(hosting, started):
    return site(hosting, "sign-in/status", device_code=started["device_code"]).json()


def refusal(device, sale):
    """Why the device gets no seat, or None."""
    done = device.run("--json", "acquire", sale.product, "--ttl", "1s", code=None)
    return json.loads(done.stderr)["error"]["reason"] if done.returncode else None


def stored(device):
    return Path(device.env["HOME"], ".local/share/trine/sign-ins")


def test_a_user_approves_a_device_and_needs_nothing_else(hosting, tmp_path):
    sale, device = hosting.sell(borrow="1d"), Device(hosting, "<b>laptop")
    cluster, pin = hosting.cluster, ("--vendor-root", hosting.cluster.vendor_root)
    assert "trine login" in device.run("acquire", sale.product, code=2).stderr
    device.run("login", "--status", code=5)
    browser, (login, code) = Browser(hosting, sale.user), begin(device)
    assert "Approve" not in browser.get(f"/device?code={code}&decision=approve").text
    page = browser.post("/device", code=f"Code: {code.lower().replace('-', ' ')}").text
    assert "laptop" in page and "<b>" not in page and "another network address" in page
    hosting.portal.start()  # The device keeps asking through a restart of the portal.
    browser = Browser(hosting, sale.user)
    assert browser.decide(code).ok and browser.decide(code).status_code == 422
    result = read_json(login.stdout)
    assert (result["user"], result["products"]) == (sale.user["email"], [sale.product])
    files = list(stored(device).iterdir())
    assert {it.stat().st_mode & 0o777 for it in files} == {0o600}
    assert stored(device).stat().st_mode & 0o777 == 0o700
    token = json.loads(next(it for it in files if it.suffix == ".json").read_text())["token"]
    assert token not in hosting.portal.sql("SELECT * FROM devices, audit_log")

    script = tmp_path / "script"
    script.write_text("#!/bin/sh\necho opened\n")
    keys = ("--dir", cluster.dir / "vendor", "--product", sale.product)
    cluster.run("vendor", "protect", script, *keys)
    hosting.portal.stop()
    try:
        done = device.run("run", sale.product, *pin, "--protected", "--", f"{script}.protected")
        assert done.stdout == "opened\n"
        device.run("borrow", sale.product, "--for", "1h", *pin)
        agent = cluster.start("--json", "agent", "--listen", "127.0.0.1:0", env=device.env)
        local = cluster.bare_env | {"TRINE_HOST": read_json(agent.stdout)["listen"]}
        cluster.run("run", sale.product, *pin, "--", "true", env=local)
        agent.terminate()
        assert device.json("login", "--status")["sign_ins"][0]["status"] == "unchecked"
        device.run("return", sale.product)
    finally:
        hosting.portal.start()

    assert device.json("logout") == {"signed_out": hosting.url}
    assert device.json("logout") == {"signed_out": None}
    assert status(hosting, {"device_code": token}) == {"status": "unknown"}


def test_codes_can_be_denied_expire_and_cannot_be_guessed(hosting):
    sale = hosting.offer()
    browser, (login, code) = Browser(hosting, sale.user), begin(Device(hosting))
    assert browser.decide(code, "deny").ok and not browser.decide(code).ok
    assert (
        login.wait() == 3 and json.loads(login.stderr.read())["error"]["code"] == "SIGN_IN_DENIED"
    )

    late = request(hosting).json()
    assert status(hosting, late) == {"status": "pending"}
    outsider = hosting.api.user("customer-user", customer_id=sale.customer["id"])
    guesser = Browser(hosting, outsider)
    assert "no hosted license" in guesser.decide(late["user_code"]).text
    eventually(lambda: {guesser.decide("BBBB-BBBB").status_code for _ in range(11)} >= {429})
    guesser.session.headers["X-Forwarded-For"] = "192.0.2.251"
    assert 429 in {guesser.decide("BBBB-BBBB").status_code for _ in range(3)}
    hosting.portal.sql("UPDATE sign_in_requests SET expires_at = '2020-01-01T00:00:00Z'")
    assert status(hosting, late) == {"status": "unknown"}
    assert "expired" in browser.decide(late["user_code"]).text

    for fields in ({"name": "a\nb"}, {"name": "a" * 5_000}, {"key": "short"}, {"ticket": "NONE"}):
        assert request(hosting, **fields).status_code == 422, fields
    assert request(hosting, ticket=sale.ticket["code"]).json()["code"] == "BROWSER_REQUIRED"
    replies = [request(hosting, address=f"2001:db8::{n}").status_code for n in range(101)]
    assert replies == [200] * 100 + [429] and request(hosting).ok


def test_a_personal_license_has_three_devices_and_a_code_gives_one_ticket(hosting, tmp_path):
    sale, device = hosting.offer("personal"), Device(hosting)
    second = hosting.sell(customer=sale.customer, assigned=False)
    code, login = sale.ticket["code"], ("login", "--portal", hosting.url, "--ticket")
    others = [request(hosting, ticket=code).json() for _ in range(2)]
    device.run(*login, "-", input=f"{code.lower()}\r\n")
    assert refusal(device, second) == "POLICY_DENIED"
    fourth = User(tmp_path / "fourth", Machine(tmp_path, "fourth"))
    assert "[TOO_MANY_DEVICES]" in fourth.run(*login, code, code=3).stderr

    # Signing in again takes no further place, and adds to what the device has.
    device.sign_in(second)
    assert device.json(*login, code)["products"] == sorted([sale.product, second.product])
    eventually(lambda: device.try_seat(sale) and device.try_seat(second))
    browser, approved = Browser(hosting, sale.user), request(hosting).json()
    assert browser.decide(approved["user_code"]).ok
    assert status(hosting, approved)["products"] == [second.product]
    assert site(hosting, "sign-out", device_code=others[0]["device_code"]).ok
    assert sale.product in status(hosting, approved)["products"]

    heir = hosting.api.user("customer-user", customer_id=sale.customer["id"])
    hosting.api.put(f"tickets/{sale.ticket['id']}/assignment", user_id=heir["id"])
    assert status(hosting, others[1]) == {"status": "unknown"}
    assert not request(hosting, ticket=code).ok
    eventually(lambda: refusal(device, sale) == "POLICY_DENIED")


def test_a_device_keeps_its_borrow_and_its_place_and_a_clone_is_another(hosting, tmp_path):
    sale = hosting.sell("personal", borrow="7d")
    pc, login = User(tmp_path / "home", Machine(tmp_path, "pc")), ("login", "--portal", hosting.url)
    pc.env = hosting.cluster.bare_env | {"HOME": str(pc.home)}

    def devices():
        return len(hosting.api.get(f"devices?customer_id={sale.customer['id']}")["items"])

    pc.run(*login, "--ticket", sale.ticket["code"])
    eventually(lambda: pc.run("borrow", sale.product, "--for", "7d", code=None).returncode == 0)
    pc.run("logout")
    pc.machine.rename("renamed")
    pc.run(*login, "--ticket", sale.ticket["code"])
    pc.run("return", sale.product)
    eventually(lambda: pc.json("products")["products"][0]["used"] == 0)
    pc.run(*login, "--ticket", sale.ticket["code"])
    assert devices() == 1

    clone = User(shutil.copytree(pc.home, tmp_path / "copy"), Machine(tmp_path, "clone"))
    clone.env = pc.env | {"HOME": str(clone.home)}
    shutil.copy(pc.machine.dir / "machine-id", clone.machine.dir)
    clone.run(*login, "--ticket", sale.ticket["code"])
    assert devices() == 2
    pc.run("login", "--status")


def test_an_older_device_evicts_none_and_a_used_code_ends_with_an_assignment(hosting):
    sale = hosting.sell("personal", assigned=False)
    other, code = hosting.sell(customer=sale.customer, assigned=False), sale.ticket["code"]
    older = Device(hosting).sign_in(other)
    assert all(request(hosting, ticket=code).ok for _ in range(3))
    refused = older.run("login", "--portal", hosting.url, "--ticket", code, code=3)
    assert "three devices" in refused.stderr

    owner = hosting.api.user("customer-user", customer_id=sale.customer["id"])
    hosting.api.put(f"tickets/{sale.ticket['id']}/assignment", user_id=owner["id"])
    assert not request(hosting, ticket=code).ok


def test_an_administrator_ends_the_access_of_a_device_or_a_user(hosting):
    sale, api, device = hosting.sell(), hosting.api, Device(hosting, "workstation")
    admin = Browser(hosting, api.user("customer-admin", customer_id=sale.customer["id"]))
    colleague = Browser(hosting, api.user("customer-user", customer_id=sale.customer["id"]))
    browser, (login, code) = Browser(hosting, sale.user), begin(device)
    assert browser.decide(code).ok and login.wait() == 0
    (listed,) = api.get("devices", customer_id=sale.customer["id"])["items"]
    assert all(sale.user["email"] in it.get("/devices").text for it in (admin, browser))
    assert "workstation" not in colleague.get("/devices").text
    assert colleague.post(f"/devices/{listed['id']}/remove").status_code == 404
    assert colleague.post(f"/users/{sale.user['id']}/remove").status_code == 403

    member = f"groups/{sale.group['id']}/members/{sale.user['id']}"
    api.call("DELETE", member)
    eventually(lambda: refusal(device, sale) == "POLICY_DENIED")
    api.put(member)
    eventually(lambda: refusal(device, sale) is None)

    program = ("--ttl", "6s", "--wait", "1m", "--", "sh", "-c", "echo 1; exec sleep 600")
    running = hosting.cluster.start("run", sale.product, *program, env=device.env)
    assert running.stdout.readline()
    assert admin.post(f"/devices/{listed['id']}/remove").ok
    eventually(lambda: refusal(device, sale) == "NO_IDENTITY")
    assert f"trine login --portal {hosting.url}" in device.run("products", code=5).stderr
    assert "signed-out" in device.run("login", "--status", code=5).stdout

    again = request(hosting).json()
    assert browser.decide(again["user_code"]).ok
    assert admin.post(f"/users/{sale.user['id']}/remove").ok
    assert status(hosting, again) == {"status": "unknown"}
    assert api.get(f"users/{sale.user['id']}")["disabled"]
    assert running.wait(60) != 0


def test_port_443_through_a_proxy_with_the_systems_cas(hosting, public):
    sale, device = hosting.sell("personal"), Device(hosting)
    ports = [int(it.rpartition(":")[2]) for it in (hosting.url, hosting.cluster.hosts[0])]
    login = ("login", "--portal", PORTAL, "--ticket", sale.ticket["code"])
    with ExitStack() as stack:
        address, tunnels = stack.enter_context(proxy(public, *ports))
        stack.callback(set_address, hosting, public_address(hosting))
        set_address(hosting, f"{SEATS}:443")
        plain, url = device.env, f"http://ann:{quote(PASSWORD, safe='')}@{address}"
        for variable in ("HTTPS_PROXY", "TRINE_PROXY"):
            device.env = plain | {variable: f"http://{address}"}
            assert f"set {variable}=" in device.run(*login, code=4).stderr
            device.env = plain | {variable: url}
            tunnels.clear()
            device.run(*login)
            device.run("run", sale.product, "--", "true")
            assert set(tunnels) == {f"{PORTAL}:443", f"{SEATS}:443"}

        device.env |= {"SSL_CERT_FILE": hosting.cluster.ca, "SSL_CERT_DIR": "/nonexistent"}
        assert refusal(device, sale) == "UNTRUSTED"
        assert "--portal-ca" in device.run(*login, code=4).stderr
        # The portal's CA does not vouch for the cluster.
        done = device.run(*login, "--portal-ca", public.ca, code=5)
        assert "the sign-in is stored" in done.stderr
        device.run("logout", "--portal", f"https://{PORTAL}/")
    assert hosting.api.get("devices", customer_id=sale.customer["id"])["items"] == []


def test_a_sign_in_follows_its_portal_and_answers_to_both_addresses(hosting):
    sale, device = hosting.sell("personal"), Device(hosting)
    with OldAddress(hosting.url) as old:
        login = ("login", "--portal", old.url, "--ticket", sale.ticket["code"])
        device.run(*login)
        old.status = 308
        device.run("login", "--status")
    [listed] = device.json("login", "--status")["sign_ins"]
    assert (listed["portal"], listed["status"]) == (old.url, "signed-in")
    device.run(*login)
    assert len(hosting.api.get("devices", customer_id=sale.customer["id"])["items"]) == 1
    for url in (old.url, hosting.url):
        device.env["TRINE_PORTAL"] = url
        assert device.try_seat(sale)
    device.run("logout")
    assert hosting.api.get("devices", customer_id=sale.customer["id"])["items"] == []


def test_a_proxy_without_tls_13_is_not_reported_as_a_bad_certificate(hosting, public):
    sale, tls = hosting.sell("personal"), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(public.cert, public.key)
    tls.maximum_version = ssl.TLSVersion.TLSv1_2
    login = ("--json", "login", "--portal", hosting.url, "--ticket", sale.ticket["code"])
    with Receiver(tls) as inspector, ExitStack() as stack:
        stack.callback(set_address, hosting, public_address(hosting))
        set_address(hosting, f"localhost:{inspector.server_port}")
        error = json.loads(Device(hosting).run(*login, code=5).stderr)["error"]
    assert (error["reason"], error["code"]) == ("UNTRUSTED", "TLS_VERSION")
    assert "TLS 1.3" in error["message"] and "certificate" not in error["message"]


def test_two_vendors_and_other_configuration(hosting, tmp_path):
    # The second vendor shares the cluster, and has its clients trust the cluster's own CA.
    cluster, twin = hosting.cluster, copy(hosting.cluster)
    twin.dir = tmp_path
    cluster.run("vendor", "init", "--dir", tmp_path / "vendor", "--name", "Other", "--firm", 77)
    sale = hosting.sell("personal")
    device = Device(hosting).sign_in(sale)
    with Portal(tmp_path) as portal:
        other = Hosting(twin, portal)
        theirs = other.sell("personal")
        device.run("login", "--portal", other.url, "--ticket", theirs.ticket["code"])
    (stored(device) / "damaged.json").write_text("{")

    def products(**variables):
        listed = cluster.json("products", env=device.env | variables)["products"]
        return [it["name"] for it in listed]

    assert products() == sorted([sale.product, theirs.product])
    for product in (sale.product, theirs.product):
        seat = device.json("acquire", product)
        for verb in ("renew", "release"):
            device.run(verb, seat["lease"], "--token", seat["token"])
    pinned = ("--json", "acquire", theirs.product, "--vendor-root", cluster.vendor_root)
    assert "UNKNOWN_PRODUCT" in device.run(*pinned, code=3).stderr
    agent = Agent(cluster, "two-vendors", env=device.env)
    for product in (sale.product, theirs.product):
        agent.release(agent.acquire(product))

    server = {name: it for name, it in cluster.app_env.items() if name.startswith("TRINE_")}
    context = {"XDG_CONFIG_HOME": cluster.env["XDG_CONFIG_HOME"]}
    assert "demo" in products(**context)
    assert "demo" in products(**server, TRINE_PORTAL=hosting.url)
    assert products(**context, TRINE_PORTAL=hosting.url) == [sale.product]

    assert "--portal" in device.run("logout", code=2).stderr
    assert "credential is deleted" in device.run("logout", "--portal", other.url, code=4).stderr
    assert products() == [sale.product]
