"""Servers that change no setting and that nobody operates.

A preloaded library shifts the wall clock of every program, the portal's too.
"""

import json
import socket
import subprocess
import tempfile
from contextlib import ExitStack
from datetime import UTC, date, datetime, timedelta
from pathlib import Path

import pytest
import requests
from console_browser import csrf, http, new_link
from portal_fixtures import Portal

from conftest import Cluster, eventually, free_port, port_block, read_json

SOURCE = Path(__file__).parents[3]
PRICE = {"royalty": 3, "currency": "EUR"}


class World:
    """A vendor's portal, and the clock of all programs."""

    def __init__(self, home, stack):
        self.home, self.stack = home, stack
        library, self.shift = home / "wrongclock.so", home / "shift"
        source = SOURCE / "deploy/lab/wrongclock.c"
        subprocess.run(["cc", "-shared", "-fPIC", "-o", library, source], check=True)
        self.env = {"LD_PRELOAD": str(library), "WRONG_CLOCK": str(self.shift)}
        self.portal = Portal(home)
        self.portal.env |= self.env
        self.api = stack.enter_context(self.portal).api
        vendor = Site(self, "vendor")
        vendor.env["TRINE_VENDOR_PASSPHRASE"] = "development"
        vendor.run("vendor", "init", "--dir", "keys", "--name", "ACME", "--firm", 7_000_001)
        self.root = vendor.home / "keys/vendor.root"
        self.fingerprint = self.portal.json("import", self.root.parent)["root_fingerprint"]

    def move_to(self, time):
        draft = self.shift.with_suffix(".new")
        draft.write_text(str(round((time - datetime.now(UTC)).total_seconds())))
        draft.replace(self.shift)

    def invoiced(self, ticket, column="quantity"):
        rows = self.api.get("reports/invoice")["rows"]
        own = [it for it in rows if it["ticket_id"] == ticket["id"] and it["kind"] == "use"]
        return sum(it[column] for it in own)

    def is_reported(self, ticket):
        rows = self.api.get("reports/usage", item=ticket["item"])["rows"]
        return any(it["reported_until"] for it in rows)


class Site(Cluster):
    """A customer, who follows the shortest steps of the manual."""

    def __init__(self, world, name):
        self.world, self.stack, self.home = world, world.stack, world.home / name
        self.home.mkdir()
        self.env = world.env | {"HOME": str(self.home), "PATH": "/usr/bin:/bin"}
        self.application = self.env | {"TRINE_CREDENTIALS": str(self.home / "app.credentials")}

    def serve(self, *flags):
        listen = ["--listen", f"127.0.0.1:{free_port()}"]
        read_json(self.start("--json", "serve", "--dir", self.home / "dir", *listen, *flags).stdout)
        self.env["TRINE_CONTEXT"] = "dir/context.toml"
        self.run("serve", "credentials", "app", "--dir", "dir")
        return self

    def plan(self, *flags):
        port = self.port = self.stack.enter_context(port_block())
        nodes = "--nodes=127.0.0.11,127.0.0.12,127.0.0.13"
        self.run("cluster", "plan", nodes, "--vendor-root", self.world.root, "--port", port, *flags)
        self.nodes = {}
        for number in (1, 2, 3):
            self.run("cluster", "install", f"cluster/node-{number}.bundle", f"--root=n{number}")
            self.start_node(number)
        self.run("cluster", "form")
        self.env["TRINE_CONTEXT"] = "cluster/context.toml"
        self.application["TRINE_CREDENTIALS"] = str(self.home / "cluster/app.credentials")
        return self

    def start_node(self, number):
        config = self.home / f"n{number}/etc/trine/node.toml"
        self.nodes[number] = self.start("node", "--config", config)

    def buy(self, price=None, **terms):
        api, terms = self.world.api, {"seats": 2, "hosting": "server"} | terms
        ticket = api.ticket(api.product(defaults=terms, **price or {}))
        portal = ["--portal", self.world.portal.url, "--root-fingerprint", self.world.fingerprint]
        return ticket | self.json("license", "activate", ticket["code"], *portal)

    def use(self, *args, code=0):
        return self.run(*args, env=self.application, code=code)

    def can_start(self, ticket, *flags):
        return self.use("run", ticket["product"], *flags, "--", "true", code=None).returncode == 0

    def job(self, ticket):
        """Starts a job, and returns a function that checks that it runs."""
        command = ["run", ticket["product"], "--", "cat"]
        job = self.start(*command, env=self.application, stdin=subprocess.PIPE)

        def check():
            print("ping", file=job.stdin, flush=True)
            assert job.stdout.readline() == "ping\n"

        check()
        return check

    def end(self, ticket):
        [license] = self.json("license", "show", ticket["license"])["licenses"]
        return datetime.fromisoformat(license["expiration"])


@pytest.fixture
def world():
    with tempfile.TemporaryDirectory(prefix="trine-") as home, ExitStack() as stack:
        yield World(Path(home), stack)


def test_three_years_on_defaults(world):
    sites = [Site(world, "office").serve(), Site(world, "works").plan()]
    tickets = [site.buy(PRICE, subscription="monthly", units=1_000_000) for site in sites]
    both = list(zip(sites, tickets, strict=True))
    jobs = [site.job(ticket) for site, ticket in both]
    end, used = sites[0].end(tickets[0]), 0
    for month in range(1, 38):
        for site, ticket in both:
            site.use("run", ticket["product"], "--", "true")
            site.use("units", "consume", ticket["product"], month)
        used += month
        # The portal renews seven days before the end.
        world.move_to(end - timedelta(days=3))
        eventually(lambda end=end: all(site.end(ticket) > end for site, ticket in both))
        eventually(lambda used=used: all(world.invoiced(it) == used for it in tickets))
        end = sites[0].end(tickets[0])
        for check in jobs:
            check()
    assert end.date() > date.today() + timedelta(days=3 * 365 + 31)
    assert [world.invoiced(it, "amount") for it in tickets] == [3 * used] * 2
    # No note names a gap or a silent site.
    assert world.api.get("reports/invoice")["notes"] == [f"Total in minor units of EUR: {6 * used}"]
    assert not list(sites[1].home.glob("n?/**/operator*"))

    # The certificates also allow new connections among the nodes.
    for number, node in list(sites[1].nodes.items()):
        node.terminate()
        node.wait()
        sites[1].start_node(number)
        eventually(lambda: sites[1].can_start(tickets[1]))


def test_a_late_renewal_or_more_seats_arrive_within_seconds(world):
    sites = [Site(world, "office").serve(), Site(world, "works").plan()]
    terms = {"subscription": "monthly", "renew_on_payment": True, "seats": 1}
    both = [(site, site.buy(**terms)) for site in sites]
    # Applications call the first node of their list.
    sites[1].run("cluster", "transfer-leader", "--to", 3)

    def pay():
        for _, ticket in both:
            world.api.post(f"tickets/{ticket['id']}/renew")

    def move_and_await_sync(time):
        def contacts():
            return world.portal.sql(f"SELECT id FROM activations WHERE contact_at < '{time:%FT%R}'")

        world.move_to(time + timedelta(seconds=2))
        eventually(lambda: contacts() == "[]")

    # In the last minute, without any refusal.
    end = sites[0].end(both[0][1])
    move_and_await_sync(end - timedelta(seconds=45))
    jobs = [site.job(ticket) for site, ticket in both]
    pay()
    eventually(lambda: all(site.end(ticket) > end for site, ticket in both))
    for check in jobs:
        check()

    for site, ticket in both:
        world.api.call("PATCH", f"tickets/{ticket['id']}", json={"terms": {"seats": 2}})
        eventually(lambda site=site, ticket=ticket: site.can_start(ticket))

    # Days after the end.
    move_and_await_sync(sites[0].end(both[0][1]) + timedelta(days=3))
    pay()
    for site, ticket in both:
        refusal = site.use("run", ticket["product"], "--", "true", code=None).stderr
        assert "clock" not in refusal
        eventually(lambda site=site, ticket=ticket: site.can_start(ticket))


def test_only_licenses_that_are_billed_by_use_are_reported(world):
    site, tomorrow = Site(world, "office").serve(), datetime.now(UTC) + timedelta(days=1)
    plain, prepaid = site.buy(PRICE), site.buy(units=100)
    overdraft, devices = site.buy(seats=1, overdraft=1), site.buy(PRICE, seats=None, devices=9)
    assert "billed by use" in plain["sync"] and world.portal.url in plain["sync"]
    assert plain["sync"] in site.run("cluster", "doctor", code=None).stdout
    site.use("units", "consume", prepaid["product"], 5)
    site.use("run", overdraft["product"], "--count", 2, "--", "sleep", 2)
    site.run("device", "issue", devices["product"], "--id", "a1", "-o", "a1.license")
    # Its use until now is still billed.
    path = f"tickets/{overdraft['id']}"
    world.api.call("PATCH", path, json={"terms": {"overdraft": 0}})
    world.move_to(tomorrow)
    eventually(lambda: world.invoiced(overdraft) >= 2 and world.invoiced(devices) == 1)
    site.run("license", "sync")
    assert not world.is_reported(plain) and not world.is_reported(prepaid)

    # A server may be switched off as soon as its ticket has left it.
    moving = site.buy(seats=1, overdraft=1, moves=1)
    site.use("run", moving["product"], "--count", 2, "--", "sleep", 2)
    site.run("license", "deactivate", moving["code"], "--portal", world.portal.url, "--yes")
    assert world.invoiced(moving) >= 2


def test_a_removal_sends_the_last_report_first(world):
    site = Site(world, "office").serve()
    plain, units, kept = site.buy(), site.buy(PRICE, units=100), site.buy(PRICE, units=100)
    overdraft = site.buy(seats=1, overdraft=1)
    site.use("units", "consume", units["product"], 5)
    site.run("license", "remove", units["license"], "--yes")
    assert world.invoiced(units) == 5
    site.use("run", overdraft["product"], "--count", 2, "--", "sleep", 2)
    console = site.start("--json", "console", "--listen", "127.0.0.1:0", cwd=site.home)
    url, browser = read_json(console.stdout)["url"], http()
    token = csrf(browser.get(new_link(site, url)))
    page = browser.post(f"{url}/licenses/{overdraft['license']}/remove", {"csrf": token})
    assert "is removed" in page.text
    assert world.invoiced(overdraft) >= 2

    world.portal.stop()
    refusal = site.run("license", "remove", plain["license"], kept["license"], "--yes", code=4)
    assert "nothing is removed" in refusal.stderr and "--without-report" in refusal.stderr
    assert site.can_start(plain)
    site.run("license", "remove", plain["license"], "--yes")
    site.run("license", "remove", kept["license"], "--yes", "--without-report")
    assert not site.can_start(plain) and not site.can_start(kept)


def test_the_leader_reaches_the_portal_through_a_proxy(world):
    with socket.create_server(("127.0.0.1", 0)) as proxy:
        site = Site(world, "works")
        site.env["HTTPS_PROXY"] = f"http://127.0.0.1:{proxy.getsockname()[1]}"
        ticket = site.plan().buy()
        # A portal on loopback is reached directly, so the cluster records another address.
        firm = int(ticket["license"].split(":")[0])
        pki, leader = site.home / "cluster/pki", site.leader().replace("node-", "127.0.0.1")
        requests.post(
            f"https://{leader}:{site.port}/trine.v2.Site/RecordPortal",
            json={"firm": firm, "url": "https://portal.invalid"},
            cert=(pki / "operator-admin.pem", pki / "operator-admin.key"),
            verify=pki / "ca.pem",
            timeout=60,
        ).raise_for_status()
        site.run("cluster", "transfer-leader")
        proxy.settimeout(60)
        with proxy.accept()[0] as connection:
            assert connection.recv(999).startswith(b"CONNECT portal.invalid:443 ")


def test_a_site_can_refuse_reports_or_all_contact(world):
    silent = Site(world, "silent").plan("--send-reports", "none")
    offline = Site(world, "offline").plan("--no-sync")
    metered, dated = (it.buy(PRICE, subscription="monthly", units=100) for it in (silent, offline))
    assert "no usage reports" in metered["sync"] and dated["sync"] is None
    silent.use("units", "consume", metered["product"], 5)
    end = silent.end(metered)
    world.move_to(end - timedelta(days=3))
    eventually(lambda: silent.end(metered) > end)
    silent.run("license", "sync")
    assert not world.is_reported(metered)
    assert offline.end(dated) == end
    findings = json.loads(offline.run("--json", "cluster", "doctor", code=None).stdout)["findings"]
    assert "NOT_SYNCED" in [it["code"] for it in findings]
    silent.run("license", "sync", "--send-reports", "billed")
    assert world.invoiced(metered) == 5
