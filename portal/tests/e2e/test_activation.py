"""Activation, sync and billing between a real cluster and the portal, on both databases."""

import base64
import csv
import itertools
import json
import os
import re
import shutil
import ssl
import subprocess
import tempfile
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from datetime import UTC, date, datetime, timedelta
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from threading import Thread

import pytest
import requests
from console_browser import http
from portal_fixtures import Portal, psql, unique

from conftest import TRINE, Cluster, eventually, free_port

pytest_plugins = ["portal_fixtures"]

FIRMS = itertools.count(7_000_001)
RELEASED_VENDOR = Path(__file__).parents[3] / "cli/tests/fixtures/0.1.0/vendor"


def day(offset):
    return str(datetime.now(UTC).date() + timedelta(offset))


def encoded(path):
    return base64.b64encode(Path(path).read_bytes()).decode()


def error(done):
    return json.loads(done.stderr.splitlines()[-1])["error"]


class Site:
    """A cluster, and a portal for a vendor that is new to it."""

    def __init__(self, cluster, portal):
        self.cluster, self.portal, self.api = cluster, portal, portal.api
        self.vendor, self.request = cluster.home / unique("vendor"), cluster.request["request"]
        cluster.run("vendor", "init", "--dir", self.vendor, "--name", "ACME", "--firm", next(FIRMS))
        (self.vendor / "root.key").unlink()
        self.root = portal.json("import", self.vendor)["root_fingerprint"]

    def run(self, *args, code=0):
        done = self.cluster.run("--json", "license", *args, "--portal", self.portal.url, code=code)
        return error(done) if code else json.loads(done.stdout)

    def activate(self, ticket, code=0):
        return self.run("activate", ticket["code"], "--root-fingerprint", self.root, code=code)

    def sell(self, *args, **fields):
        ticket = self.api.ticket(*args, **fields)
        return ticket | self.activate(ticket)

    def sync(self, ticket, *flags):
        licenses = self.run("sync", *flags)["licenses"]
        return next((it for it in licenses if it["license"] == ticket["license"]), None)

    def shown(self, ticket):
        return self.cluster.json("license", "show", ticket["license"])["licenses"][0]

    def change(self, ticket, **terms):
        self.api.call("PATCH", f"tickets/{ticket['id']}", json={"terms": terms})

    def delivery(self, ticket):
        return self.api.get(f"tickets/{ticket['id']}")["delivery"]

    def post(self, route, **options):
        return requests.post(f"{self.portal.url}/site/v1/{route}", timeout=60, **options)

    def redeem(self, code, request, **options):
        return self.post("activate", json={"ticket": code, "request": request}, **options)

    def write(self, *args):
        """Runs a command that writes a file, and returns its path."""
        path = self.cluster.home / unique("file")
        self.cluster.run(*args, "-o", path)
        return path

    def install(self, reply, code=0):
        path = self.cluster.home / unique("license")
        path.write_bytes(base64.b64decode(reply["license"]))
        self.cluster.run("license", "install", path, code=code)

    def issue_by_hand(self, product, *terms):
        self.cluster.run("trust", "add", self.vendor / "vendor.root")
        flags = ["--dir", self.vendor, "--request", self.request, "--product", product, *terms]
        flags += ["--ca-fingerprint", self.cluster.request["ca_fingerprint"]]
        return self.cluster.json("license", "install", self.write("vendor", "issue", *flags))


@pytest.fixture(scope="module")
def site(cluster, portal):
    return Site(cluster, portal)


@pytest.fixture
def own_site(cluster, tmp_path, new_database):
    with Portal(tmp_path, new_database()) as portal:
        yield Site(cluster, portal)


@pytest.fixture(scope="module")
def foreign_request():
    with tempfile.TemporaryDirectory(prefix="trine-") as home, ExitStack() as stack:
        return encoded(Cluster(Path(home), stack).request["request"])


def test_two_tickets_pool_their_seats_and_a_revocation_ends_one(site, cluster):
    product, customer = site.api.product(), site.api.customer()
    first, second = (site.sell(product, customer) for _ in "ab")
    assert [site.delivery(it) for it in (first, second)] == ["confirmed"] * 2
    assert site.activate({"code": first["code"].lower().replace("-", " ")})["serial"] == 1
    proven = ["acquire", product["name"], "--vendor-root", site.vendor / "vendor.root"]
    cluster.run(*proven, "--count", 10)
    original = site.api.post(f"tickets/{first['id']}/license")

    for seats, delivery in [(6, "issued"), (5, "confirmed")]:
        site.change(first, seats=seats)
        assert site.delivery(first) == delivery
    assert site.api.post(f"tickets/{first['id']}/revoke")["delivery"] == "issued"
    assert site.sync(first)["status"] == "revoked"
    assert site.delivery(first) == "confirmed"
    site.install(original, code=3)
    assert [site.shown(it)["serving"] for it in (first, second)] == [False, True]
    assert [site.shown(it)["revoked"] for it in (first, second)] == [True, False]
    assert site.shown(first)["reason"] == "revoked by the vendor"
    assert site.activate(first, code=3)["code"] == "LICENSE_REVOKED"
    cluster.run("license", "remove", second["license"], "--yes")
    assert site.sync(second) is None
    cluster.run(*proven, code=3)


def test_one_command_sets_up_the_service_that_the_doctor_asks_for(own_site, cluster, tmp_path):
    site = own_site
    ticket = site.sell(site.api.product(defaults={"seats": 1, "subscription": "anniversary"}))
    firm = "firm " + ticket["license"].split(":")[0]

    def is_reported():
        findings = cluster.json("cluster", "doctor", code=None)["findings"]
        return any((it["code"], it["about"]) == ("NOT_SYNCED", firm) for it in findings)

    assert is_reported()
    # A private /etc and /var/lib, with the package's user and a systemctl that only records.
    etc, state = tmp_path / "etc", tmp_path / "state"
    for folder in (etc, state):
        folder.mkdir()
    (etc / "passwd").write_text("trine-sync:x:0:0::/:/bin/false\n")
    (tmp_path / "systemctl").write_text(f'#!/bin/sh\necho "$@" >>{tmp_path}/calls\n')
    (tmp_path / "systemctl").chmod(0o755)
    host = ["bwrap", "--unshare-user", "--uid", "0", "--gid", "0", "--dev-bind", "/", "/"]
    host += ["--bind", etc, "/etc", "--bind", state, "/var/lib"]
    env = cluster.env | {"PATH": f"{tmp_path}:{os.environ['PATH']}"}
    install = [TRINE, "license", "sync", "--install-service", "--portal", site.portal.url]
    subprocess.run([*host, *install, "--send-reports"], env=env, check=True, timeout=120)
    assert (tmp_path / "calls").read_text() == "enable trine-sync\nrestart trine-sync\n"
    assert not is_reported()

    site.change(ticket, seats=2)
    unit = "set -a; . /etc/trine/sync.env; exec $0 license sync --every 1s $TRINE_SYNC_FLAGS"
    command = [*host, "--die-with-parent", "/bin/sh", "-c", unit, TRINE]
    with subprocess.Popen(command, env={"PATH": env["PATH"]}) as service:
        try:
            eventually(lambda: site.delivery(ticket) == "confirmed")
        finally:
            service.terminate()


def test_a_ticket_sets_the_minimum_idle_timeout(site):
    ticket = site.sell()
    site.change(ticket, min_idle_timeout="30m")
    assert [site.sync(ticket)["serial"] for _ in "ab"] == [2, 2]
    assert site.shown(ticket)["terms"]["idle_timeout_min_ms"] == 1_800_000


def copy_portal(source, target):
    """Backs up a stopped portal, and restores it as `target`."""
    if source.database:
        psql(target.database, subprocess.check_output(["pg_dump", source.database], text=True))
    else:
        shutil.copytree(source.dir, target.dir)


def test_a_restored_portal_neither_repeats_nor_forgets_a_license(cluster, tmp_path, new_database):
    original, restored = (Portal(tmp_path / name, new_database()) for name in "ab")
    with original:
        site = Site(cluster, original)
        product, customer = site.api.product(), site.api.customer()
        early = site.api.ticket(product, customer)
        original.stop()
        copy_portal(original, restored)
        original.start()
        early |= site.activate(early)
        paid = site.sell(product, customer, terms={"seats": 30})
    with restored:
        site.portal, site.api = restored, restored.api
        small = site.sell(product, customer, terms={"seats": 2})
        assert small["id"] == paid["id"] and small["license"] != paid["license"]
        site.change(small, seats=3)
        # A ticket that is redeemed again does not double its seats.
        site.activate(early, code=3)
        synced = site.run("sync")
        assert synced["unknown"] == [{"license": paid["license"], "product": product["name"]}]
        assert [site.shown(it)["seats"] for it in (early, paid, small)] == [5, 30, 3]
        assert cluster.json("products", product["name"])["products"][0]["total"] == 38
        page = cluster.run("license", "sync", "--portal", restored.url).stdout
        assert f"does not know {product['name']} ({paid['license']})" in page

        receipt = site.write("license", "receipt", paid["license"])
        cluster.run("vendor", "recover", "--dir", site.vendor, receipt)
        assert restored.json("import", site.vendor)["tickets"] == 1
        recovered = site.api.get("tickets")["items"][0]
        assert site.activate(recovered)["license"] == paid["license"]
        site.change(recovered, seats=31)
        assert site.run("sync")["unknown"] == []
        assert site.shown(paid)["seats"] == 31


def test_a_lost_license_does_not_change_a_ticket_with_its_id_and_second(
    cluster, tmp_path, new_database
):
    original, restored = (Portal(tmp_path / name, new_database()) for name in "ab")
    with original:
        site = Site(cluster, original)
        product, customer = site.api.product(), site.api.customer()
        original.stop()
        copy_portal(original, restored)
        original.start()
        lost = site.sell(product, customer, terms={"seats": 30})
        [sold_ms] = re.findall(r"\d{13}", original.sql("SELECT booked_ms FROM sales"))
    with restored:
        site.portal, site.api = restored, restored.api
        other = site.api.ticket(product, customer, terms={"seats": 2})
        assert other["id"] == lost["id"]
        # One millisecond apart, within the same second.
        restored.sql(f"UPDATE tickets SET created_at = '{lost['created_at']}'")
        restored.sql(f"UPDATE sales SET booked_ms = {int(sold_ms) ^ 1}")
        other |= site.activate(other)
        for _ in range(2):
            assert [it["license"] for it in site.run("sync")["unknown"]] == [lost["license"]]
        assert [site.shown(it)["seats"] for it in (lost, other)] == [30, 2]
        assert site.api.get(f"tickets/{other['id']}")["terms"] == {"seats": 2}


def test_a_restored_portal_adopts_a_license_whose_note_has_no_millisecond(
    cluster, tmp_path, new_database
):
    original, restored = (Portal(tmp_path / name, new_database()) for name in "ab")
    with original:
        site = Site(cluster, original)
        ticket = site.sell(terms={"seats": 2})
        original.stop()
        copy_portal(original, restored)
        # The portal then writes its notes as 0.1.3 did.
        original.sql("UPDATE sales SET booked_ms = 0")
        original.start()
        site.change(ticket, seats=7)
        site.sync(ticket)
        latest = original.sql("SELECT package FROM revisions ORDER BY id DESC LIMIT 1")
        package = base64.b64decode(max(re.findall(r"[\w+/=]+", latest), key=len))
        assert b'"created_at":' in package and b'"ms":' not in package
    with restored:
        site.portal, site.api = restored, restored.api
        site.sync(ticket)
        assert site.api.get(f"tickets/{ticket['id']}")["terms"] == {"seats": 7}
        assert site.shown(ticket)["seats"] == 7


def test_racing_clusters_get_one_license(site, foreign_request):
    ticket, both = site.api.ticket(), [encoded(site.request), foreign_request]
    with ThreadPoolExecutor(8) as pool:
        replies = list(pool.map(site.redeem, [ticket["code"]] * 8, both * 4))
    assert [it.status_code for it in replies] in ([200, 409] * 4, [409, 200] * 4)
    assert len({it.content for it in replies if it.ok}) == 1
    winner = site.api.get(f"tickets/{ticket['id']}")["cluster"]
    stranger = {"cluster": winner, "containers": ["130-0000000001"]}
    assert site.post("sync", json=stranger).json() == {"licenses": []}


def test_a_site_that_takes_no_bundle_is_told_to_upgrade_for_a_suite(site):
    suite = site.api.product(includes=[site.api.product()["id"]])
    ticket, request = site.api.ticket(suite), encoded(site.request)
    assert "Upgrade trine" in site.redeem(ticket["code"], request).json()["message"]
    assert site.delivery(ticket) == "open"
    assert site.redeem(ticket["code"], request, params={"bundle": "true"}).ok


def test_bad_requests_cost_nothing_and_guesses_are_limited(site):
    ticket, request = site.api.ticket(), encoded(site.request)
    for bad in ("", "?", request[:400], encoded(site.vendor / "vendor.root")):
        assert site.redeem(ticket["code"], bad).json()["fields"][0]["field"] == "request"
    guesser = {"headers": {"X-Forwarded-For": "192.0.2.1"}}
    statuses = [site.redeem("WRONG", request, **guesser).status_code for _ in range(12)]
    assert (statuses[0], statuses[-1]) == (422, 429)
    assert site.redeem(ticket["code"], request, **guesser).status_code == 429
    assert site.delivery(ticket) == "open"
    assert site.redeem(ticket["code"], request).ok


def test_sync_installs_a_renewal_once(site):
    site.portal.start(at=day(-345))
    try:
        reseller = site.api.post("resellers", name=unique("reseller"))
        customer = site.api.customer(name=unique("=1+1, Müller"), reseller_id=reseller["id"])
        terms = {"subscription": "anniversary"}
        ticket, canceled = (site.api.ticket(None, customer, terms=terms) for _ in "ab")
        for it in (ticket, canceled):
            site.api.post(f"tickets/{it['id']}/cancel")
    finally:
        site.portal.start()
    ticket |= site.activate(ticket)
    before = site.shown(ticket)["expiration"]
    site.api.post(f"tickets/{ticket['id']}/resume")
    # The portal runs ahead only until it has renewed; it signs by the real clock.
    site.portal.start(at=day(3))
    site.portal.start()
    assert [site.sync(ticket)["status"] for _ in "ab"] == ["updated", "current"]
    ends = [date.fromisoformat(it[:10]) for it in (before, site.shown(ticket)["expiration"])]
    assert (ends[1] - ends[0]).days in (365, 366)

    def tickets(report, api=site.api, **params):
        rows = api.get(f"reports/{report}", customer=customer["name"], **params)["rows"]
        return [row["ticket_id"] for row in rows]

    assert tickets("renewals", **{"from": day(-30), "to": day(3)}) == [ticket["id"]]
    assert tickets("renewals", to=day(-31)) == []
    assert tickets("subscriptions", day=canceled["ends_on"]) == [ticket["id"], canceled["id"]]
    assert tickets("subscriptions", day=day(30)) == [ticket["id"]]
    seller = site.api.acting_as(site.api.user("reseller", reseller_id=reseller["id"]))
    total = f"{reseller['name']}: subscriptions 2, seats 10"
    assert seller.get("reports/subscriptions")["notes"] == [total]
    (row,) = csv.DictReader(seller.request("GET", "reports/renewals?format=csv").text.splitlines())
    assert row["customer"] == "'" + customer["name"]
    assert site.api.get("reports/renewals", 422, to="soon")["fields"][0]["field"] == "to"


def test_reports_are_sent_on_request_and_billed_once(site, cluster):
    api, customer, price = site.api, site.api.customer(), {"royalty": 150, "currency": "EUR"}
    sensor = api.product(defaults={"devices": 1}, **price)
    quota = site.sell(sensor, customer)
    site.sell(sensor, customer, terms={"development": True})
    metered = site.sell(api.product(**price), customer, terms={"units": 100})
    site.write("device", "issue", sensor["name"], "--id", "a1")
    site.write("device", "issue", sensor["name"], "--id", "d1", "--development")
    site.write("device", "report", sensor["name"])
    api.post(f"tickets/{quota['id']}/refill", devices=5)
    assert site.sync(quota, "--send-reports", "none")["status"] == "updated"
    site.write("device", "issue", sensor["name"], "--id", "a2")
    cluster.run("device", "station", "draw", sensor["name"], "--count", 2, "--station", unique("s"))
    cluster.run("units", "consume", metered["product"], 7)
    cluster.run("acquire", metered["product"], "--count", 3)

    def billed(**params):
        rows = api.get("reports/royalties", customer=customer["name"], **params)["rows"]
        rows.sort(key=lambda row: row["ticket_id"])
        return [(it["devices"], it["development_devices"], it["amount"]) for it in rows]

    assert billed() == [(0, 0, 0)] * 3
    api.post(f"tickets/{quota['id']}/revoke")
    site.run("sync", "--send-reports", "production", "--until-now")
    assert billed() == [(2, 0, 300), (0, 1, 0), (0, 0, 0)]
    site.run("sync", "--send-reports", "--until-now")
    site.run("sync", "--send-reports")
    assert billed() == [(2, 0, 300), (0, 1, 0), (0, 0, 1050)]
    assert set(billed(to=day(-2))) == {(0, 0, 0)}

    same = {name: sensor[name] for name in ("product_group_id", "item", "name", "defaults")}
    api.put(f"products/{sensor['id']}", **same, royalty=999, currency="EUR")
    assert billed() == [(2, 0, 300), (0, 1, 0), (0, 0, 1050)]
    rows = api.get("reports/royalties", item=sensor["item"])["rows"]
    assert [it["held_by_stations"] for it in rows] == [2, 0]

    (usage,) = api.get("reports/usage", item=metered["item"])["rows"]
    assert (usage["leases"], usage["peak_seats"], usage["units"]) == (1, 3, 7)
    owner, session = api.user("customer-admin", customer_id=customer["id"]), http()
    link = api.post(f"users/{owner['id']}/invitation")["path"]
    session.post(api.portal.url + link, {"password": "a long enough password"})
    page = session.get(f"{api.portal.url}/tickets/{metered['id']}").text
    shown = re.sub("<[^>]*>", " ", page.split("Seat seconds")[1].split("</table>")[0]).split()
    assert shown == ["Units", metered["product"], "1", "3", str(usage["seat_seconds"]), "7"]
    wanted = {"from": day(-1) + "T00:00:00", "productCode": metered["product_code"]}
    row = {"customer": customer["name"], "item": metered["item"], "name": metered["product"]}
    row |= {"user": "", "seconds": usage["seat_seconds"], "success": 1}
    reply = api.post("reports/product-usage", session={}, filter=wanted)
    assert reply == {"errorCode": 0, "productUsageList": [row]}
    own, other = (
        api.acting_as(api.user("customer-admin", customer_id=it["id"]))
        for it in (customer, api.customer())
    )
    assert [it["amount"] for it in own.get("reports/royalties")["rows"]] == [None] * 3
    for report in ("sales", "renewals", "changes", "subscriptions", "royalties", "usage"):
        assert other.get(f"reports/{report}") == {"rows": [], "notes": []}

    # A free item serves only its one unit, and another customer's ticket repeats none.
    free = api.product(name=metered["product"])
    trial = site.sell(free, customer, terms={"units": 1})
    cluster.run("units", "consume", metered["product"], 94)
    site.run("sync", "--send-reports", "usage", "--until-now")
    assert billed()[2:] == [(0, 0, 15000), (0, 0, None)]
    site.sell(free)
    for ticket in (metered, trial):
        cluster.run("license", "remove", ticket["license"], "--yes")
    site.run("sync", "--send-reports", "usage", "--until-now")
    assert sum(it["units"] for it in api.get("reports/usage", item=free["name"])["rows"]) == 101


@pytest.mark.parametrize("first_is_removed", [False, True])
def test_a_report_file_bills_units_to_the_ticket_that_served(site, cluster, first_is_removed):
    api, customer = site.api, site.api.customer()
    dear = site.sell(api.product(royalty=100, currency="EUR"), customer, terms={"units": 100})
    product = dear["product"]
    cluster.run("units", "consume", product, 100)
    site.sell(api.product(name=product, royalty=1, currency="EUR"), customer, terms={"units": 100})
    cluster.run("units", "consume", product, 7)
    if first_is_removed:
        cluster.run("license", "remove", dear["license"], "--yes")

    def report(*flags):
        """Writes and uploads a report, and returns what the vendor's command shows of it."""
        file = site.write("usage", "report", "--product", product, *flags)
        assert api.post("signed-files", file=encoded(file))["reports"] == 1
        return cluster.json("vendor", "verify-report", "--dir", site.vendor, file)["reports"][0]

    # This is the form that earlier releases write.
    assert "licenses" not in report("--from", day(-2), "--to", day(-1), "--one-total")
    shown = report("--from", day(-1))
    assert shown["usage"]["units"] == 107
    assert sorted(usage["units"] for _, usage in shown["licenses"]) == [7, 100]
    rows = api.get("reports/royalties", customer=customer["name"])["rows"]
    assert sorted(it["amount"] for it in rows) == [7, 10_000]


def test_one_total_is_billed_at_the_highest_price_that_has_units_left(site, cluster):
    api, customer = site.api, site.api.customer()
    dear = site.sell(api.product(royalty=100, currency="EUR"), customer, terms={"units": 100})
    product, start = dear["product"], day(-1)
    site.sell(api.product(name=product, royalty=1, currency="EUR"), customer, terms={"units": 100})
    for units, amounts in ((100, [10_000]), (7, [7, 10_000])):
        cluster.run("units", "consume", product, units)
        file = site.write("usage", "report", "--product", product, "--from", start, "--one-total")
        api.post("signed-files", file=encoded(file))
        rows = api.get("reports/royalties", customer=customer["name"])["rows"]
        assert sorted(it["amount"] for it in rows if it["units"]) == amounts
        start = cluster.json("vendor", "verify-report", "--dir", site.vendor, file)["reports"][0][
            "to"
        ]


def test_an_offline_site_exchanges_files(site, cluster):
    cluster.run("trust", "add", site.vendor / "vendor.root")
    ticket, request = site.api.ticket(), site.write("license", "request", "--armor")
    site.install(site.api.post(f"tickets/{ticket['id']}/activate", request=encoded(request)))
    assert site.delivery(ticket) == "issued"
    receipt = site.write("license", "receipt", ticket["product"], "--armor", "--force")
    assert site.post("upload", data=receipt.read_text().encode("utf-16")).json()["receipts"] == 1
    assert site.delivery(ticket) == "confirmed"

    def report(start, end, product=ticket["product"]):
        period = ["--from", f"2024-{start}", "--to", f"2024-{end}"]
        return site.write("usage", "report", "--product", product, *period)

    def upload(path, expect=None):
        return site.api.post("signed-files", expect, file=encoded(path))

    def notes():
        return site.api.get("reports/usage", item=ticket["item"])["notes"]

    january = report("01-01", "02-01")
    damaged = bytearray(january.read_bytes())
    damaged[-67] ^= 1
    assert "signature" in site.post("upload", data=bytes(damaged)).json()["message"]
    assert [upload(january)["duplicates"] for _ in "ab"] == [0, 1]
    assert "already reported" in upload(report("01-31", "03-01"), 422)["message"]
    assert "another vendor root" in upload(report("01-01", "02-01", "demo"), 422)["message"]
    (gap,) = upload(report("03-01", "04-01"))["findings"]
    assert "missing" in gap and notes() == [f"{ticket['customer']}: {gap}"]
    upload(report("02-01", "03-01"))
    assert notes() == []
    cluster.run("license", "remove", site.activate(ticket)["license"], "--yes")


def test_imported_licenses_get_updates_within_the_rule_against_clones(own_site):
    site = own_site
    product = unique("Legacy")
    borrowing = ("--borrow", "7d", "--borrow-content", "yes")
    installed = site.issue_by_hand(product, "--seats", 2, *borrowing)
    assert site.portal.json("import", site.vendor)["tickets"] == 1
    ticket = site.api.get("tickets")["items"][0] | installed
    site.issue_by_hand(product, "--seats", 3)
    # As if two nodes had been replaced since that issue.
    log = site.vendor / "issued.jsonl"
    lines = [json.loads(line) for line in log.read_text().splitlines()]
    for line in lines:
        line["containers"][1:] = ["130-0000000001", "130-0000000002"]
    log.write_text(json.dumps(lines[-1]) + "\n")
    site.portal.sql(
        f"UPDATE revisions SET line_json = '{json.dumps(lines[0])}' WHERE package IS NULL"
    )
    assert [site.portal.json("import", site.vendor)["revisions"] for _ in "ab"] == [1, 0]

    assert "doubles the seats" in site.run("sync", code=3)["message"]
    assert "doubles the seats" in site.activate(ticket, code=3)["message"]
    path, gone = (
        f"tickets/{ticket['id']}/activate",
        {"request": encoded(site.request), "containers_gone": True},
    )
    owner = site.api.user("customer-admin", customer_id=ticket["customer_id"])
    site.api.acting_as(owner).post(path, 403, **gone)
    for status in ("revoked", "active"):
        site.portal.sql(f"UPDATE tickets SET status = '{status}' WHERE id = {ticket['id']}")
        site.api.post(path, 409, request=gone["request"])
    site.api.post(path, **gone)
    before = site.shown(ticket)
    assert site.sync(ticket)["serial"] == 3
    after = site.shown(ticket)
    assert (after["seats"], after["terms"]) == (3, before["terms"])
    signed = f"SELECT line_json FROM revisions WHERE ticket_id = {ticket['id']} AND serial = 3"
    assert "borrow_content" in site.portal.sql(signed)


def test_devices_are_refilled_up_to_the_vendors_cap(site, cluster):
    refills = {"refill_below": 2, "refill_by": 10, "refill_max": 9}
    ticket = site.sell(site.api.product(defaults={"devices": 4} | refills))
    path, product = f"tickets/{ticket['id']}", ticket["product"]
    site.write("device", "issue", product, "--id", "a1")
    cluster.run("device", "station", "draw", product, "--count", 2, "--station", unique("s"))
    assert site.sync(ticket, "--send-reports", "production", "--until-now")["status"] == "updated"
    rows = site.api.get("reports/sales", item=ticket["item"])["rows"]
    assert [(it["kind"], it["devices"]) for it in rows] == [("sale", 4), ("refill", 5)]
    rights = {"customer_id": ticket["customer_id"], "may_create": [ticket["product_group_id"]]}
    buyer = site.api.acting_as(site.api.user("customer-admin", **rights))
    buyer.call("PATCH", path, 422, json={"terms": {"refill_max": 99}})
    assert buyer.call("PATCH", path, json={"terms": {"refill_below": 8}})["terms"]["devices"] == 9
    assert (
        site.api.call("PATCH", path, json={"terms": {"refill_max": 99}})["terms"]["devices"] == 19
    )


def test_credited_devices_of_an_imported_license_are_not_billed(site):
    product = unique("sensor")
    installed = site.issue_by_hand(product, "--devices", 3)
    site.write("device", "issue", product, "--id", "a1")
    site.issue_by_hand(product, "--credit-devices", 2)
    site.portal.json("import", site.vendor)
    ticket = site.api.get("tickets")["items"][0] | installed
    assert site.sync(ticket)["serial"] == 3
    site.run("sync", "--send-reports", "production", "--until-now")
    rows = site.api.get("reports/royalties")["rows"]
    assert [row["devices"] for row in rows if row["ticket_id"] == ticket["id"]] == [-1]


def test_many_imported_licenses_are_synced_in_pages(site):
    cluster, names = site.cluster, [unique("tool") for _ in range(25)]
    (cluster.home / "tools.csv").write_text("\n".join(["product", *names]))
    cluster.run("trust", "add", site.vendor / "vendor.root")
    cluster.run(
        *("vendor", "issue", "--dir", site.vendor, "--from", "tools.csv", "--seats", 2),
        *("--request", site.request, "-o", "tools.license", "--force"),
        *("--ca-fingerprint", cluster.request["ca_fingerprint"]),
    )
    ids = [it["license"] for it in cluster.json("license", "install", "tools.license")["licenses"]]
    site.portal.json("import", site.vendor)
    for status in ("updated", "current"):
        page = cluster.run("license", "sync", "--portal", site.portal.url).stdout
        assert re.search(rf"\d+ {status}: .* and \d+ more\n", page)

    status = cluster.json("cluster", "status")
    containers = [node["container"] for node in status["nodes"]]
    contact = {"cluster": status["cluster"]["id"], "containers": containers}
    url = f"{site.portal.url}/site/v1/sync?after={sorted(names)[19]}"
    offers = requests.post(url, json=contact, timeout=60).json()["licenses"]
    by_name = [license for _, license in sorted(zip(names, ids, strict=True))]
    offered = [(it["license"], it["confirmed"]) for it in offers if it["license"] in ids]
    assert offered == [(license, 2) for license in by_name[20:]]


def test_a_released_vendor_directory_is_imported_and_its_key_protected(cluster, tmp_path):
    vendor, portal = shutil.copytree(RELEASED_VENDOR, tmp_path / "vendor"), Portal(tmp_path)
    (vendor / "root.key").unlink()
    (wrong := tmp_path / "wrong").write_text("not the passphrase")
    portal.run("import", vendor, "--passphrase-file", wrong, code=2)
    assert portal.json("import", vendor)["revisions"] == 2
    assert "BEGIN ENCRYPTED PRIVATE KEY" in portal.sql("SELECT * FROM firm_keys")
    portal.run("serve", "--listen", "127.0.0.1:0", "--passphrase-file", wrong, code=2)
    with portal:
        (ticket,) = portal.api.get("tickets")["items"]
        assert (ticket["product"], ticket["terms"]["seats"]) == ("demo", 7)
        assert "--replace-key" in portal.run("import", cluster.dir / "vendor", code=2).stderr
        portal.run("import", cluster.dir / "vendor", "--replace-key")
        (synced,) = cluster.json("license", "sync", "--portal", portal.url)["licenses"]
        assert (synced["product"], synced["status"]) == ("demo", "updated")


def test_a_key_before_the_first_start_names_the_remedy(cluster, tmp_path):
    portal = Portal(tmp_path)
    portal.run("import", cluster.dir / "vendor")
    assert "trine-portal serve" in portal.run("key", "shop", "--scope", "access", code=2).stderr
    portal.run("admin", "ann@example.com")
    assert portal.json("key", "shop", "--scope", "access")["secret"]


def test_the_client_checks_the_certificate_and_bounds_replies(cluster):
    paths = []

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            paths.append(self.path.split("/")[1])
            self.send_response(307 if paths[-1] == "moved" else 200)
            self.send_header("Location", "/elsewhere")
            size = 0 if paths[-1] == "moved" else (12 << 20) + 1
            self.send_header("Content-Length", size)
            self.end_headers()
            self.wfile.write(bytes(size))

    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(cluster.dir / "pki/node-1.pem", cluster.dir / "pki/node-1.key")
    with HTTPServer(("127.0.0.1", 0), Handler) as server, ExitStack() as stack:
        server.socket = tls.wrap_socket(server.socket, server_side=True)
        Thread(target=server.serve_forever).start()
        stack.callback(server.shutdown)

        def refusal(path, *flags, code):
            url = f"https://127.0.0.1:{server.server_port}/{path}"
            return cluster.run("license", "sync", "--portal", url, *flags, code=code).stderr

        assert "--portal-ca" in refusal("untrusted", code=4)
        assert "307" in refusal("moved", "--portal-ca", cluster.ca, code=1)
        assert "12 MiB" in refusal("large", "--portal-ca", cluster.ca, code=1)
        url = f"https://127.0.0.1:{server.server_port}/moved"
        flags = ["--yes", "--portal", url, "--portal-ca", cluster.ca]
        assert "307" in cluster.run("license", "deactivate", "TICKET", *flags, code=1).stderr
    assert paths == ["moved", "large", "moved"]


def replace_node(cluster, old):
    """Replaces a node with node 4, which the balancers do not know."""
    config = (cluster.dir / f"node-{old}/node.toml").read_text()
    config = re.sub(rf"(?m)(^id = |node-){old}\b", r"\g<1>4", config)
    addresses = {}
    for name in ("client", "peer", "health"):
        addresses[name] = f"127.0.0.1:{free_port()}"
        config = config.replace(re.search(rf'(?m)^{name} = "(.*)"', config)[1], addresses[name])
    act = cluster.json("cluster", "status")["cluster"]["activation_id"]
    path, pki = cluster.dir / "node-4/node.toml", ["--dir", cluster.dir / "pki"]
    path.parent.mkdir()
    path.write_text(f"act = {act}\n" + re.sub(r"(?m)^act = .*", "", config))
    cluster.run("pki", "issue", "node", 4, *pki, "--san", "127.0.0.1")
    cluster.run("node", "enroll", "--config", path, "-o", "node-4.enroll")
    cluster.run("pki", "enroll", *pki, "node-4.enroll")
    cluster.start("node", "--config", path, stderr=subprocess.DEVNULL)
    cluster.env["TRINE_HOST"] = ",".join([*cluster.hosts, addresses["client"]])
    replace = ["cluster", "replace", old, 4, "--at", addresses["peer"]]
    eventually(lambda: cluster.run(*replace, code=None).returncode == 0)


def test_sync_outlasts_an_outage_and_follows_a_replaced_node(tmp_path):
    with tempfile.TemporaryDirectory(prefix="trine-") as home, ExitStack() as stack:
        cluster, portal = Cluster(Path(home), stack), stack.enter_context(Portal(tmp_path))
        site, ticket = Site(cluster, portal), portal.api.ticket()
        site.run("activate", ticket["code"], "--root-fingerprint", "0" * 32, code=3)
        flags = ["license", "activate", ticket["code"], "--portal", portal.url]
        assert site.root in cluster.run(*flags, code=2, input="", start_new_session=True).stderr
        assert site.delivery(ticket) == "open"
        ticket |= site.activate(ticket)
        site.change(ticket, seats=8)
        portal.stop()
        flags = ["license", "sync", "--portal", portal.url, "--every", "1s"]
        service = cluster.start(*flags, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE)
        assert "is unavailable" in service.stderr.readline()
        cluster.run("acquire", ticket["product"])

        old = 2 if cluster.leader() == "node-3" else 3
        with cluster.frozen(f"node-{old}"):
            portal.start()
            eventually(lambda: site.shown(ticket)["seats"] == 8)
            replace_node(cluster, old)
            eventually(lambda: all(it["state"] == "live" for it in site.shown(ticket)["shares"]))
            assert site.shown(ticket)["serial"] == 3
            assert "was replaced" in site.redeem(ticket["code"], encoded(site.request)).text
