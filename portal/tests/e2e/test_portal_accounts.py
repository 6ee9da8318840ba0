"""The second factor, erasure and private fields."""

import re
import time

import pyotp
import pytest
import requests
from console_browser import csrf, http
from portal_fixtures import Portal
from test_portal_roles import PASSWORD, sign_in

from conftest import free_port

pytest_plugins = ["portal_fixtures"]


def hidden(page, name):
    return re.search(f'name="{name}" value="(.+?)"', page.text)[1]


def enroll(portal, session):
    """Returns the authenticator, the code that confirmed it, and the recovery codes."""
    page = session.get(f"{portal.url}/account/second-factor")
    app = pyotp.TOTP(re.search("<code>([A-Z2-7]{32})<", page.text)[1])
    form = {
        "csrf": csrf(page),
        "seed": hidden(page, "seed"),
        "current": PASSWORD,
        "code": app.now(),
    }
    assert app.secret in session.post(page.url, form | {"code": "12345"}).text
    assert session.post(page.url, form).ok
    return app, form["code"], re.findall(r"(?:\w{5}-){3}\w{5}", page.text)


def challenge(portal, user):
    """Enters the password, and returns a function that enters a code."""
    session = http()
    page = session.post(f"{portal.url}/login", {"email": user["email"], "password": PASSWORD})
    assert session.get(portal.url).status_code == 401

    def enter(code, address=user["id"]):
        form, headers = (
            {"token": hidden(page, "token"), "code": code},
            {"X-Forwarded-For": f"192.0.2.{address}"},
        )
        reply = session.post(f"{portal.url}/login/code", form, headers=headers)
        assert reply.ok == session.get(portal.url).ok
        return reply

    return enter


def test_each_code_signs_in_once(portal):
    user = portal.api.user("staff")
    session, earlier = sign_in(portal, user), http()
    assert earlier.post(f"{portal.url}/login", {"email": user["email"], "password": PASSWORD}).ok
    app, used, recovery = enroll(portal, session)
    assert not earlier.get(portal.url).ok
    enter, following = challenge(portal, user), app.at(time.time() + 30)
    assert not any(enter(it).ok for it in (used, "", "anything", app.at(time.time() + 300)))
    assert enter(f"{following[:3]} {following[3:]}").ok
    enter = challenge(portal, user)
    assert not enter(following).ok
    assert "Recovery codes left: 9" in enter(recovery[0].upper()).text
    enter = challenge(portal, user)
    assert not enter(recovery[0]).ok

    # A password link replaces only the password, and ends a sign-in with the old one.
    link, browser = portal.api.post(f"users/{user['id']}/invitation")["path"], http()
    assert "Enter your code" in browser.post(portal.url + link, {"password": PASSWORD}).text
    assert not browser.get(portal.url).ok and enter(recovery[1]).status_code == 401
    portal.api.call("DELETE", f"users/{user['id']}/second-factor")
    assert sign_in(portal, user).get(portal.url).ok


def test_guessing_ends_whatever_the_address(portal):
    user = portal.api.user("staff")
    app, _, recovery = enroll(portal, sign_in(portal, user))
    enter = challenge(portal, user)
    assert {enter("0", address).status_code for address in range(100, 120)} == {422}
    enter = challenge(portal, user)
    assert "Too many codes" in enter(app.at(time.time() + 30)).text
    assert enter(recovery[0]).ok


def test_staff_can_be_required_to_have_one(tmp_path):
    with Portal(tmp_path) as portal:
        admin = portal.api.user("admin")
        buyer = portal.api.user("customer-admin", customer_id=portal.api.customer()["id"])
        session = sign_in(portal, admin)
        portal.api.put("settings", require_second_factor=True)
        page = session.post(f"{portal.url}/customers/new", {"csrf": session.csrf, "name": "new"})
        assert "You need a second factor" in page.text
        assert not portal.api.get("customers", q="new")["items"]
        assert sign_in(portal, buyer).get(f"{portal.url}/tickets").url.endswith("/tickets")
        enroll(portal, session)
        assert session.get(f"{portal.url}/tickets").url.endswith("/tickets")
        off = {"csrf": csrf(session.get(page.url)), "current": PASSWORD, "remove": "true"}
        assert session.post(page.url, off).status_code == 409
        link = portal.url + portal.json("admin", admin["email"])["path"]
        assert not challenge(portal, admin)("000000").ok
        assert "You need a second factor" in http().post(link, {"password": PASSWORD}).text


def test_an_erasure_leaves_no_name_and_keeps_the_sums(tmp_path, new_database):
    def stored():
        portal.run("backup", tmp_path / "backup", "--force")
        return (tmp_path / "backup").read_text().lower()

    def sums():
        return [(it["kind"], it["quantity"]) for it in api.get("reports/sales")["rows"]]

    # Nothing listens, so mail and events stay in the outbox.
    closed = f"127.0.0.1:{free_port()}"
    flags = ["--smtp", f"smtp://{closed}?tls=none", "--mail-from", "shop@example.com"]
    with Portal(tmp_path, new_database(), flags) as portal:
        api = portal.api
        api.post("webhooks", url=f"http://{closed}/")

        def create(path, **body):
            return api.call("POST", path, json=body, headers={"Idempotency-Key": path})

        product = api.product(defaults={"seats": 2, "subscription": "monthly"})
        customer = create("customers", name='Quillon "Q" Ltd', metadata={"street": "Quillon Road"})
        role = {"role": "customer-admin", "customer_id": customer["id"], "may_create": [1]}
        user = create("users", email="zelda.old@example.com", name="Zelda Old", **role)
        own = api.acting_as(user)
        own.ticket(product, customer)
        api.put(f"users/{user['id']}", email="zelda@example.com", name="Zelda New", **role)
        link = portal.url + api.post(f"users/{user['id']}/invitation")["path"]
        login, session = {"email": "zelda@example.com", "password": PASSWORD}, http()
        requests.post(link, login, timeout=60)
        assert session.post(
            f"{portal.url}/login", login, headers={"X-Forwarded-For": "192.0.2.77"}
        ).ok
        ticket = create(
            "tickets", product_id=product["id"], customer_id=customer["id"], user_id=user["id"]
        )
        for address in ("Zelda@example.com", "office@quillon.example"):
            api.post(f"tickets/{ticket['id']}/mail", to=address)
        api.post(f"customers/{customer['id']}/erase", 409)
        for it in api.get("tickets")["items"]:
            api.post(f"tickets/{it['id']}/cancel")
        before = sums()
        assert all(it in stored() for it in ("zelda", "192.0.2.77", "quillon"))

        api.acting_as(api.user("staff")).post(f"users/{user['id']}/erase", 403)
        api.post(f"users/{user['id']}/erase")
        assert not re.findall(r".*(?:zelda|192\.0\.2\.77).*", stored())
        assert not session.get(portal.url).ok
        own.get("tickets", 401)
        api.post(f"customers/{customer['id']}/erase")
        assert not re.findall(".*quillon.*", stored())
        assert sums() == before


@pytest.mark.parametrize("role", ["reseller", "customer-admin"])
def test_only_the_vendor_sees_and_finds_private_fields(portal, role):
    api, value = portal.api, f'late "payer" {role}'
    reseller = {"reseller_id": api.post("resellers", name=role)["id"]}
    customer = api.customer(metadata={"note": value}, **reseller)
    ticket = api.ticket(customer=customer, metadata={"note": value})
    other = api.acting_as(
        api.user(role, **(reseller if role == "reseller" else {"customer_id": customer["id"]}))
    )
    other.request("PUT", f"customers/{customer['id']}", json={"name": "renamed", "metadata": {}})
    api.put(f"customers/{customer['id']}", name="renamed", **reseller)
    other.put(f"tickets/{ticket['id']}/metadata", 403, metadata={})
    for kind, record in (("customers", customer), ("tickets", ticket)):
        [found] = api.get(kind, q=value[2:].upper())["items"]
        assert (found["id"], found["metadata"]) == (record["id"], {"note": value})
        assert other.get(f"{kind}/{record['id']}")["metadata"] == {}
        assert not other.get(kind, q="payer")["items"]
    api.put(f"tickets/{ticket['id']}/metadata", 422, metadata={"note": "a\nb"})
    assert "payer" not in str(api.get("audit-log"))
