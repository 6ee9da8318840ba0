"""The portal's count of machines, moves and trials, on both databases."""

import base64
import shutil
from datetime import UTC, datetime, timedelta

import pytest
from hosts import Machine
from local_support import User, Vendor, at
from portal_fixtures import Portal

pytest_plugins = ["portal_fixtures"]


@pytest.fixture(scope="module")
def vendor(tmp_path_factory):
    return Vendor(tmp_path_factory.mktemp("vendor"))


@pytest.fixture(scope="module")
def api(portal, vendor):
    portal.run("import", vendor.keys)
    return portal.api


@pytest.fixture
def laptop(tmp_path):
    return lambda name: User(tmp_path / name, Machine(tmp_path, f"{tmp_path.name}-{name}"))


def activate(api, ticket):
    return "local", "activate", ticket["code"], "--portal", api.portal.url


def machines(api, ticket):
    return api.get(f"tickets/{ticket['id']}/activations")["items"][::-1]


def upload(api, ticket, file, expect=None, **flags):
    request = base64.b64encode(file.read_bytes()).decode()
    return api.post(f"tickets/{ticket['id']}/activate", expect, request=request, **flags)


def test_a_customer_frees_lost_machines_within_the_moves(api, laptop):
    ticket = api.ticket(terms={"hosting": "machine", "machines": 2, "moves": 1})
    owner = api.acting_as(api.user("customer-admin", customer_id=ticket["customer_id"]))
    first, second, third = map(laptop, "abc")
    for user in (first, second):
        user.run(*activate(api, ticket))
    assert "(2)" in third.error(*activate(api, ticket))["message"]
    patch = api.call("PATCH", f"tickets/{ticket['id']}", 422, json={"terms": {"machines": 1}})
    assert patch["fields"][0]["field"] == "terms.machines"

    # A new system has another machine id and none of the files.
    shutil.rmtree(first.store)
    (first.machine.dir / "machine-id").write_text("7" * 32 + "\n")
    first.run(*activate(api, ticket))
    kept, lost = machines(owner, ticket)
    assert lost["name"] and lost["contact_at"]

    for _ in "ab":
        owner.post(f"activations/{lost['id']}/free")
    third.run(*activate(api, ticket))
    assert "no moves left" in owner.post(f"activations/{kept['id']}/free", 409)["message"]
    second.run("local", "sync")
    second.refusal(ticket["product"])
    second.error(*activate(api, ticket))
    api.post(f"activations/{kept['id']}/free")
    second.run(*activate(api, ticket))
    second.uses(ticket["product"])
    assert [it["state"] for it in machines(api, ticket)] == ["freed", "active", "active"]
    assert api.get(f"tickets/{ticket['id']}")["moves_used"] == 1


def test_a_place_stays_taken_while_any_installation_has_it(api, laptop):
    ticket, first = api.ticket(terms={"hosting": "machine", "moves": 0}), laptop("a")
    users = [first, User(first.home / "colleague", first.machine)]
    for user in users:
        user.run(*activate(api, ticket))
    for user, state in zip(users, ["active", "deactivated"], strict=True):
        user.run("local", "deactivate", ticket["product"])
        assert [it["state"] for it in machines(api, ticket)] == [state]


def test_used_units_pass_to_one_machine_and_reinstalls_restore_them_within_the_moves(api, laptop):
    ticket = api.ticket(terms={"hosting": "machine", "machines": 3, "units": 100})
    first, *later = map(laptop, "abc")
    first.run(*activate(api, ticket))
    first.run("units", "consume", ticket["product"], 90)
    first.run("local", "deactivate", ticket["product"])
    licenses = [user.json(*activate(api, ticket))["licenses"][0] for user in later]
    assert [it["units_left"] for it in licenses] == [10, 100]
    for code in (0, 3):
        shutil.rmtree(later[0].store)
        later[0].run(*activate(api, ticket), code=code)


def test_a_second_ticket_starts_no_second_trial(api, laptop):
    product = api.product(defaults={"hosting": "machine", "trial_days": 10})
    user = laptop("a")
    user.run(*activate(api, api.ticket(product)))
    # A first use that is dated in the future counts from its report.
    user.uses(product["name"], via=at("+5d"))
    user.run("local", "sync", via=at("+5d"))
    shutil.rmtree(user.store)
    api.portal.start(at=(datetime.now(UTC) + timedelta(11)).date())
    try:
        second = api.ticket(product)
        assert "trial" in user.error(*activate(api, second))["message"]
        assert machines(api, second) == []
    finally:
        api.portal.start()
    laptop("b").run(*activate(api, second))
    user.run(*activate(api, api.ticket(product, terms={"trial_days": None})))
    user.uses(product["name"])


def test_renewal_and_suspension_reach_every_product_of_a_suite(api, laptop):
    solver, user = api.product(), laptop("a")
    terms = {"hosting": "machine", "subscription": "monthly", "renew_on_payment": True}
    ticket = api.ticket(api.product(defaults=terms, includes=[solver["id"]]))
    path = f"tickets/{ticket['id']}"
    before = user.json(*activate(api, ticket))["licenses"]
    api.post(f"{path}/renew")
    after = user.json("local", "sync")["licenses"]
    assert [old["ends"] < new["ends"] for old, new in zip(before, after, strict=True)] == [True] * 2
    api.post(f"{path}/suspend")
    for _ in "ab":
        user.run("local", "sync")
    user.refusal(solver["name"])
    assert api.get(path)["delivery"] == "confirmed"
    api.post(f"{path}/reinstate")
    user.run("local", "sync")
    user.uses(solver["name"])

    for name, state in [(solver["name"], "active"), (ticket["product"], "deactivated")]:
        user.run("local", "deactivate", name, "--receipt", name)
        upload(api, ticket, user.home / name)
        assert [it["state"] for it in machines(api, ticket)] == [state]


def test_an_old_receipt_and_a_request_of_the_wrong_kind_change_nothing(api, vendor, laptop):
    ticket, user = api.ticket(terms={"hosting": "machine"}), laptop("a")
    user.run(*activate(api, ticket))
    user.run("local", "deactivate", ticket["product"], "--receipt", "receipt")
    for flags, state in [
        ({}, "deactivated"),
        ({}, "deactivated"),
        ({"reactivate": True}, "active"),
    ]:
        upload(api, ticket, user.home / "receipt", **flags)
        assert [it["state"] for it in machines(api, ticket)] == [state]
    user.run(*activate(api, ticket))
    upload(api, ticket, user.home / "receipt")
    assert [it["state"] for it in machines(api, ticket)] == ["active"]
    user.uses(ticket["product"])

    floating = api.ticket()
    assert "runs on a cluster" in upload(api, floating, user.home / "receipt", 409)["message"]
    stick = user.home / "stick"
    user.machine.plug(stick, "4C530001")
    assert "removable drive" in user.error(*activate(api, ticket), "--drive", stick)["message"]
    portable = api.ticket(terms={"hosting": "drive"})
    user.run(*activate(api, portable), "--drive", stick)
    assert [it["kind"] for it in machines(api, portable)] == ["drive"]
    assert machines(api, floating) == []


def test_a_license_issued_by_hand_is_imported_and_updated(api, vendor, laptop):
    user = laptop("a")
    name = f"by-hand-{'pg' if api.portal.database else 'sqlite'}"
    vendor.license(user, name, "--contact-every", "30d")
    api.portal.run("import", vendor.keys)
    (ticket,) = api.get("tickets", product_id=api.get("products", q=name)["items"][0]["id"])[
        "items"
    ]
    api.call("PATCH", f"tickets/{ticket['id']}", json={"terms": {"text": "gold"}})
    user.run("local", "sync", "--portal", api.portal.url)
    assert user.uses(name) == "gold"


def test_a_machine_changes_over_to_a_new_root(vendor, laptop, tmp_path):
    with Portal(tmp_path) as portal:
        portal.run("import", vendor.keys)
        api, user = portal.api, laptop("a")
        ticket = api.ticket(terms={"hosting": "machine"})
        user.run(*activate(api, ticket))
        portal.run("import", Vendor(tmp_path / "new").keys, "--replace-key")
        api.call("PATCH", f"tickets/{ticket['id']}", json={"terms": {"text": "gold"}})
        user.run("local", "sync")
        assert user.uses(ticket["product"]) == "gold"
        user.run("local", "deactivate", ticket["product"])
        user.run(*activate(api, ticket))
        user.uses(ticket["product"], "--vendor-root", tmp_path / "new/keys/vendor.root")
