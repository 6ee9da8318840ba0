"""Node-locked licenses that sync by themselves."""

import time
from datetime import UTC, datetime, timedelta

import pytest
from local_support import User, Vendor, at, echoes
from portal_fixtures import Portal


@pytest.fixture(scope="module")
def portal(tmp_path_factory):
    vendor = Vendor(tmp_path_factory.mktemp("vendor"))
    with Portal(vendor.home) as portal:
        portal.run("import", vendor.keys)
        yield portal


def activated(portal, home, **terms):
    product = portal.api.product(defaults={"hosting": "machine"} | terms)
    ticket, user = portal.api.ticket(product), User(home)
    user.run("local", "activate", ticket["code"], "--portal", portal.url)
    return user, product["name"], f"tickets/{ticket['id']}"


def test_a_renewal_arrives_before_the_license_refuses(portal, tmp_path):
    user, product, ticket = activated(
        portal, tmp_path, subscription="monthly", renew_on_payment=True
    )
    ends = datetime.fromisoformat(user.status()[0]["ends"])
    days = (ends - datetime.now(UTC)).days + 4
    later = {"via": at(f"+{days}d")}
    portal.api.post(f"{ticket}/renew")
    portal.start(at=f"{datetime.now(UTC) + timedelta(days):%F %T}")
    try:
        quiet = {"via": ["env", "TRINE_AUTO_SYNC=0", *later["via"]]}
        assert user.refusal(product, **quiet) == "LICENSE_EXPIRED"
        user.uses(product, **later)
        user.uses(product, **quiet)
    finally:
        portal.start()


def test_a_running_job_keeps_contact_and_hears_of_a_revocation(portal, tmp_path):
    user, product, ticket = activated(portal, tmp_path, contact_every="15s")
    with user.job(product, "--ttl", "3s") as job:
        time.sleep(25)
        assert job.poll() is None and echoes(job)
        portal.api.post(f"{ticket}/revoke")
        assert job.wait(60) == 3 and "revoked" in job.stderr.read()


def test_a_job_pauses_while_the_portal_is_down_beyond_its_contact_interval(portal, tmp_path):
    user, product, _ = activated(portal, tmp_path, contact_every="8s")
    with user.job(product, "--ttl", "3s") as job:
        portal.stop()
        try:
            assert "portal can be reached again" in next(it for it in job.stderr if "paused" in it)
        finally:
            portal.start()
        assert echoes(job)


def test_a_refill_arrives_before_units_are_refused(portal, tmp_path):
    user, product, ticket = activated(portal, tmp_path, units=5)
    consume = ["units", "consume", product, 4]
    user.run(*consume)
    portal.api.post(f"{ticket}/refill", units=5)
    assert user.json(*consume)["remaining"] == 2


def test_a_license_serves_and_refuses_as_usual_while_the_portal_is_down(portal, tmp_path):
    user, product, _ = activated(portal, tmp_path, contact_every="30d")
    portal.stop()
    try:
        user.uses(product, via=at("+29d"))
        assert user.refusal(product, via=at("+31d")) == "CONTACT_OVERDUE"
    finally:
        portal.start()


def test_emergency_starts_are_sold_and_do_not_return_with_each_activation(portal, tmp_path):
    user, product, ticket = activated(portal, tmp_path, emergencies=1, moves=0)
    user.run("local", "emergency", product, "--yes")
    [license] = user.json("local", "sync")["licenses"]
    assert license["emergency_end"] and license["emergencies_left"] == 0
    portal.api.post(f"{ticket}/refill", emergencies=1)
    assert user.json("local", "sync")["licenses"][0]["emergencies_left"] == 1
    user.run("local", "deactivate", product)
    successor, code = User(tmp_path / "successor"), portal.api.get(ticket)["code"]
    [license] = successor.json("local", "activate", code, "--portal", portal.url)["licenses"]
    assert license["emergencies_left"] == 0
    portal.api.post(f"{ticket}/refill", emergencies=1)
    assert successor.json("local", "sync")["licenses"][0]["emergencies_left"] == 1
