"""Public trials, binding strength, lost machines and changes of place."""

import base64
import re
import shutil
from datetime import UTC, datetime, timedelta

import pytest
from hosts import Machine
from local_support import User, Vendor, at, echoes
from test_portal_roles import sign_in

from conftest import eventually

pytest_plugins = ["portal_fixtures"]

TRIAL = {"hosting": "machine", "trial_days": 10}


@pytest.fixture(scope="module")
def api(portal, tmp_path_factory):
    portal.run("import", Vendor(tmp_path_factory.mktemp("vendor")).keys)
    return portal.api


@pytest.fixture
def laptop(api, tmp_path):
    def new(name):
        user = User(tmp_path / name, Machine(tmp_path, f"{tmp_path.name}-{name}"))
        user.env["TRINE_PORTAL"] = api.portal.url
        return user

    yield new
    # This resets the date and the rate limits.
    api.portal.start()


def test_a_trial_outlasts_a_reinstall_and_is_extended(api, laptop):
    item, user = api.product(defaults=TRIAL, public_trial=True), laptop("a")
    trial = "local", "trial", item["name"]
    assert "email" in user.error(*trial, "--email", "ann", code=None)["message"]
    user.run(*trial, "--email", "ann@example.com")
    user.uses(item["name"])
    user.run("local", "sync")
    shutil.rmtree(user.store)
    api.portal.start(at=f"{datetime.now(UTC) + timedelta(30):%F %T}")
    assert user.error(*trial, via=at("+30d"))["code"] == "TRIAL_ENDED"
    (row,) = api.get("trials", q=item["item"])["items"]
    assert (row["customer"], row["state"]) == ("ann@example.com", "ended")
    api.post(f"tickets/{row['id']}/extend", days=5)
    user.run(*trial, via=at("+30d"))
    user.uses(item["name"], via=at("+34d"))
    assert user.refusal(item["name"], via=at("+37d")) == "USAGE_PERIOD_OVER"


@pytest.mark.parametrize("way", ["ticket", "terms"])
def test_buying_upgrades_a_running_program(api, laptop, way):
    item, user = api.product(defaults=TRIAL, public_trial=True), laptop("a")
    user.run("local", "trial", item["name"])
    (row,) = api.get("trials", q=item["item"])["items"]
    bought = {"terms": {"trial_days": None, "text": "full"}}
    with user.job(item["name"], "--ttl", "3s") as job:
        if way == "ticket":
            user.run("local", "activate", api.ticket(item, **bought)["code"])
        else:
            api.call("PATCH", f"tickets/{row['id']}", json=bought)
            user.run("local", "sync")
        eventually(lambda: [it["trial"] for it in user.status() if it["seats_used"]] == [False])
        assert echoes(job)
    assert api.get("trials", q=item["item"])["items"][0]["state"] == "converted"
    if way == "terms":
        shutil.rmtree(user.store)
        assert user.error("local", "trial", item["name"])["code"] == "TRIAL_ENDED"


def test_only_a_public_trial_is_given_and_requests_are_limited(api, laptop):
    item, user = api.product(defaults=TRIAL), laptop("a")
    errors = [user.error("local", "trial", item["name"], code=None) for _ in range(13)]
    assert errors[0]["code"] == "NO_TRIAL"
    assert any("Too many" in it["message"] for it in errors[10:])
    api.product(expect=422, defaults={"hosting": "machine"}, public_trial=True)


@pytest.mark.parametrize(("binding", "survived"), [("tight", 1), ("medium", 2), ("loose", 3)])
def test_binding_strength(api, laptop, binding, survived):
    for changes in (1, 2, 3):
        ticket = api.ticket(terms={"hosting": "machine", "binding": binding})
        user = laptop(str(changes))
        user.run("local", "activate", ticket["code"])
        if changes & 1:
            user.machine.adapter("eth0", "3c:52:82:00:00:01")
        if changes & 2:
            user.machine.disk("nvme0n1", "another-disk")
        user.run("run", ticket["product"], "--", "true", code=0 if changes <= survived else 3)
        if changes > survived:
            assert (
                user.error("local", "activate", ticket["code"])["code"] == "ACTIVATIONS_EXHAUSTED"
            )
            user.run("local", "activate", ticket["code"], "--replace")
            user.uses(ticket["product"])


def test_a_lost_machine_is_named_and_replaced_within_the_moves(api, laptop):
    ticket = api.ticket(terms={"hosting": "machine", "machines": 2})
    activate, users = ("local", "activate", ticket["code"]), list(map(laptop, "abcd"))
    for user in users[:2]:
        user.run(*activate, "--replace")
    name = api.get(f"tickets/{ticket['id']}/activations")["items"][0]["name"]
    assert name in users[2].error(*activate, "--replace")["message"]
    for _ in "ab":
        users[2].run(*activate, f"--replace={name}")
    assert users[3].error(*activate, f"--replace={name}")["code"] == "MOVES_EXHAUSTED"


def test_a_ticket_changes_its_place_as_far_as_allowed(api, laptop):
    ticket = api.ticket(terms={"hosting": "machine", "seats": 1, "places": ["machine", "server"]})
    owner = api.acting_as(api.user("customer-admin", customer_id=ticket["customer_id"]))
    path, user = f"tickets/{ticket['id']}/place", laptop("a")
    user.run("local", "activate", ticket["code"])
    owner.post(path, 422, place="hosted")
    assert "trine local deactivate" in owner.post(path, 409, place="server")["message"]
    user.run("local", "deactivate", ticket["product"])
    owner.post(path, place="server")
    assert user.error("local", "activate", ticket["code"])["code"] == "HOSTING_MISMATCH"
    item = api.product(defaults=ticket["terms"])
    changed = api.post(f"tickets/{ticket['id']}/item", product_id=item["id"])
    assert changed["terms"]["hosting"] == "server"


def test_the_licensee_follows_a_new_name_and_is_erased(api, laptop, tmp_path):
    customer, user = api.customer(name="Zelda Ash"), laptop("a")
    ticket = api.ticket(customer=customer, terms={"hosting": "machine"})
    assert "licensed to Zelda Ash" in user.run("local", "activate", ticket["code"]).stdout
    api.put(f"customers/{customer['id']}", name="Zelda Birch")
    assert user.json("local", "sync")["licenses"][0]["licensee"] == "Zelda Birch"
    api.post(f"customers/{customer['id']}/erase")
    assert user.json("local", "sync")["licenses"][0]["licensee"] == ""
    user.uses(ticket["product"])
    api.portal.run("backup", tmp_path / "backup")
    stored = (tmp_path / "backup").read_bytes()
    files = [base64.b64decode(it) for it in re.findall(rb'"((?:[A-Za-z0-9+/]{4}){40,})', stored)]
    assert files and b"Zelda" not in b"".join([stored, *files])


def test_trials_stay_out_of_the_default_lists_until_they_are_bought(api, laptop):
    item, address = api.product(defaults=TRIAL, public_trial=True), "unlisted@example.com"
    laptop("a").run("local", "trial", item["name"], "--email", address)
    session = sign_in(api.portal, api.user("admin"))

    def listed(query=""):
        pages = (session.get(f"{api.portal.url}/{it}{query}") for it in ("tickets", "customers"))
        return [address in it.text for it in pages]

    assert listed() == [False, False] and listed("?q=unlisted") == [True, True]
    ticket = api.get("tickets")["items"][0]
    full = api.product(name=item["name"], defaults={"hosting": "machine"})
    api.post(f"tickets/{ticket['id']}/item", product_id=full["id"])
    assert listed() == [True, True]
