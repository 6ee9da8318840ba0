"""Suites, suspension and moves between two real clusters, on both databases."""

import subprocess
import time
from copy import copy

import pytest
from test_activation import Site, day, encoded

from conftest import eventually, new_cluster

pytest_plugins = ["portal_fixtures"]


@pytest.fixture(scope="module")
def second_cluster():
    with new_cluster() as cluster:
        yield cluster


@pytest.fixture(scope="module")
def old(cluster, portal):
    return Site(cluster, portal)


@pytest.fixture(scope="module")
def new(old, second_cluster):
    site = copy(old)
    site.cluster, site.request = second_cluster, second_cluster.request["request"]
    return site


def statuses(site, *products):
    licenses = {it["product"]: it["status"] for it in site.run("sync")["licenses"]}
    return [licenses.get(it["name"]) for it in products]


def test_a_suite_is_suspended_and_moved_as_one_and_sold_once(old, new):
    api, solver = old.api, old.api.product(defaults={"seats": 1, "text": "gold"})
    defaults = {"seats": 2, "subscription": "anniversary"}
    suite = api.product(defaults=defaults, includes=[solver["id"]])
    ticket = old.sell(suite)
    path = f"tickets/{ticket['id']}"
    assert [it["product"] for it in ticket["licenses"]] == [suite["name"], solver["name"]]
    shown = old.shown(ticket["licenses"][1])
    assert (shown["seats"], shown["serving"]) == (2, True) and "gold" in str(shown)
    sold = api.get(path)
    assert sold["delivery"] == "confirmed" and sold["last_contact_at"]

    api.post(f"{path}/suspend")
    old.portal.sql("UPDATE activations SET contact_at = NULL")
    assert statuses(old, suite, solver) == ["revoked"] * 2
    assert api.get(path)["last_contact_at"]
    assert "[LICENSE_SUSPENDED]" in old.cluster.run("acquire", solver["name"], code=3).stderr
    assert "suspended by the vendor" in old.cluster.run("products", solver["name"]).stdout
    assert old.activate(ticket, code=3)["code"] == "LICENSE_SUSPENDED"
    api.post(f"{path}/reinstate")
    assert statuses(old, suite, solver) == ["updated"] * 2

    assert "trine license deactivate" in new.activate(ticket, code=3)["message"]
    assert "has not activated" in new.run("deactivate", ticket["code"], "--yes", code=3)["message"]
    stranger = {"ticket": ticket["code"], "cluster": sold["cluster"], "containers": ["130-1"]}
    assert old.post("deactivate", json=stranger).status_code == 409
    assert api.get(path)["delivery"] == "confirmed"
    for _ in "ab":
        old.run("deactivate", ticket["code"], "--yes")
    old.cluster.run("acquire", suite["name"], code=3)
    new.activate(ticket)
    new.cluster.run("acquire", solver["name"])
    moved = api.get(path)
    assert (moved["ends_on"], moved["moves_used"]) == (sold["ends_on"], 1)
    assert "no moves left" in new.run("deactivate", ticket["code"], "--yes", code=3)["message"]

    # The vendor starts the way back, and an ordinary sync sends the receipts.
    api.post(f"{path}/move")
    old.activate(ticket, code=3)
    assert statuses(new, suite, solver) == ["revoked"] * 2
    old.activate(ticket)
    old.cluster.run("acquire", solver["name"])
    states = [it["state"] for it in api.get(f"{path}/activations")["items"]]
    assert states == ["deactivated", "active"]
    rows = api.get("reports/sales", item=suite["item"])["rows"]
    assert [it["quantity"] for it in rows] == [2, 0, 0]
    assert len(api.get("reports/subscriptions", item=suite["item"])["rows"]) == 1


def test_a_destroyed_cluster_passes_on_only_the_units_that_are_left(old, new):
    api, product = old.api, old.api.product(royalty=10, currency="EUR")
    ticket = old.sell(product, terms={"units": 100})
    path = f"tickets/{ticket['id']}"
    old.cluster.run("units", "consume", product["name"], 30)
    old.run("sync", "--send-reports", "usage", "--until-now")
    assert "counts its use" in old.run("deactivate", ticket["code"], "--yes", code=3)["message"]
    (site,) = api.get(f"{path}/activations")["items"]
    free = f"activations/{site['id']}/free"
    api.acting_as(api.user("customer-admin", customer_id=ticket["customer_id"])).post(free, 403)
    assert api.post(free, 422, used={"units": 101})["fields"][0]["field"] == "used.units"
    assert api.post(free, used={"units": 20})["state"] == "freed"

    # The signed report states more than the vendor recorded.
    new.activate(ticket)
    new.cluster.run("units", "consume", product["name"], 71, code=3)
    new.cluster.run("units", "consume", product["name"], 70)
    assert statuses(old, product) == ["revoked"]
    assert api.get(path)["delivery"] == "confirmed"

    # Use stays with the customer of its time, which the portal knows to the second.
    time.sleep(1)
    api.post(f"{path}/customer", customer_id=api.customer()["id"])
    for site in (old, new):
        site.run("sync", "--send-reports", "usage", "--until-now")
    rows = api.get("reports/royalties", item=product["item"])["rows"]
    billed = {it["customer"]: it["amount"] for it in rows if it["amount"]}
    assert billed == {ticket["customer"]: 1000}


def test_a_move_does_not_restart_a_trial(old, new):
    api, ticket, began = old.api, old.sell(terms={"trial_days": 10}), f"{day(-20)}T00:00:00Z"
    assert not old.shown(ticket)["expiration"]
    (site,) = api.get(f"tickets/{ticket['id']}/activations")["items"]
    old.portal.sql(f"UPDATE activations SET activated_at = '{began}' WHERE id = {site['id']}")
    api.post(f"activations/{site['id']}/free")
    assert "trial has ended" in new.activate(ticket, code=3)["message"]
    old.change(ticket, trial_days=30)
    assert new.shown(new.activate(ticket))["expiration"].startswith(day(10))


def test_a_suite_is_confirmed_license_by_license(old):
    api, viewer = old.api, old.api.product()
    suite = api.product(includes=[viewer["id"]])
    ticket = api.ticket(suite)
    old.cluster.run("trust", "add", old.vendor / "vendor.root")
    old.install(old.redeem(ticket["code"], encoded(old.request), params={"bundle": "true"}).json())
    for product in (suite, viewer):
        assert old.delivery(ticket) != "confirmed"
        old.post("upload", data=old.write("license", "receipt", product["name"]).read_bytes())
    assert old.delivery(ticket) == "confirmed"

    # Another item ends what it lacks and keeps the rest, also by file.
    solver = api.product()
    other = api.product(name=viewer["name"], includes=[solver["id"]])
    api.post(f"tickets/{ticket['id']}/item", product_id=other["id"])
    old.install(api.post(f"tickets/{ticket['id']}/license"))
    assert statuses(old, suite, viewer, solver) == ["revoked", "current", "current"]
    assert old.delivery(ticket) == "confirmed"


def test_a_sync_installs_the_new_item_and_lets_a_job_on_the_old_one_finish(old):
    standard, pro = old.api.product(), old.api.product()
    ticket = old.sell(standard)
    job = old.cluster.start("run", standard["name"], "--", "cat", stdin=subprocess.PIPE)
    eventually(lambda: old.cluster.json("seats", standard["name"])["seats"])
    old.api.post(f"tickets/{ticket['id']}/item", product_id=pro["id"])
    assert statuses(old, standard, pro) == ["pending", "updated"]
    old.cluster.run("run", pro["name"], "--vendor-root", old.vendor / "vendor.root", "--", "true")
    assert old.shown(ticket)["serving"] and old.delivery(ticket) == "issued"
    assert job.communicate("done\n", timeout=60)[0] == "done\n" and job.returncode == 0
    assert statuses(old, standard, pro) == ["revoked", "current"]
    assert old.delivery(ticket) == "confirmed"


@pytest.mark.parametrize("cause", ["revoked", "overdue"])
def test_a_job_delays_the_end_of_a_replaced_license_only_within_bounds(old, cause):
    standard, pro = old.api.product(), old.api.product()
    path = f"tickets/{old.sell(standard)['id']}"
    try:
        old.portal.start(at=day(-8 if cause == "overdue" else -6))
        old.api.post(f"{path}/item", product_id=pro["id"])
        old.api.post(f"{path}/license")
    finally:
        old.portal.start()
    old.cluster.run("acquire", standard["name"], "--ttl", "10m")
    if cause == "revoked":
        assert statuses(old, standard) == ["pending"]
        old.api.post(f"{path}/revoke")
    assert statuses(old, standard) == ["revoked"]


def test_devices_in_a_station_are_not_given_again_after_a_move(old, new, tmp_path):
    ticket = old.sell(old.api.product(defaults={"devices": 10}))
    product, station = ticket["product"], ("--station", tmp_path / "station")
    for device in ("a1", "a2"):
        old.write("device", "issue", product, "--id", device)
    old.cluster.run("device", "station", "draw", product, "--count", 6, *station)
    old.api.post(f"tickets/{ticket['id']}/move", used={"devices": 2})
    old.run("sync", "--send-reports", "production", "--until-now")
    new.activate(ticket)
    for device in ("b1", "b2"):
        new.write("device", "issue", product, "--id", device)
    new.cluster.run("device", "issue", product, "--id", "b3", "-o", tmp_path / "b3", code=3)
    new.run("sync", "--send-reports", "production", "--until-now")

    def billed():
        (row,) = old.api.get("reports/royalties", item=ticket["item"])["rows"]
        return row["devices"], row["held_by_stations"]

    assert billed() == (4, 6)
    for number in range(6):
        old.write("device", "issue", product, "--id", f"c{number}", "--offline", *station)
    old.cluster.run("device", "station", "sync", *station)
    old.run("sync", "--send-reports", "production", "--until-now")
    assert billed() == (10, 0)


def test_usage_is_filtered_by_a_tickets_id_or_license_number(old):
    first, second = (old.sell(terms={"units": 9}) for _ in "ab")
    for ticket in (first, second):
        old.cluster.run("run", ticket["product"], "--", "true")
    old.run("sync", "--send-reports", "usage", "--until-now")
    for number in (first["id"], int(first["license"].split(":")[2])):
        rows = old.api.post("reports/product-usage", filter={"ticketId": number})
        assert [it["customer"] for it in rows["productUsageList"]] == [first["customer"]]
