"""The portal's count of machines, moves and trials, on both databases."""

import base64
import shutil
from datetime import UTC, datetime, timedelta

import pytest
from hosts import Machine
from local_support import User, Vendor, at
from portal_fixtures import Portal
from portal_receivers import OldAddress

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


def causes(user, product):
    error = user.error("run", product, "--", "true")
    # Applications show the message, so only the hint names a command.
    assert "`trine" not in error["message"] and "`trine local" in error["next"]
    return error["reason"], error["code"]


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
    ticket, first = api.ticket(terms={"hosting": "machine", "moves": 0, "seats": 1}), laptop("a")
    users = [first, User(first.home / "colleague", first.machine)]
    for user in users:
        user.run(*activate(api, ticket))
    assert users[1].error("local", "deactivate", ticket["product"])["code"] == "MOVES_EXHAUSTED"
    # Both go on after a sync, and share the machine's seats.
    for user in users:
        user.run("local", "sync")
        user.uses(ticket["product"])
    with users[0].job(ticket["product"]):
        assert users[1].refusal(ticket["product"]) == "NO_SEAT_FREE"
    for user, state in zip(users, ["active", "deactivated"], strict=True):
        user.run("local", "deactivate", ticket["product"])
        assert [it["state"] for it in machines(api, ticket)] == [state]


@pytest.mark.parametrize("binding", ["medium", "tight"])
def test_boards_from_one_image_are_three_machines(api, laptop, binding):
    item = api.product(defaults={"hosting": "machine", "machines": 3, "binding": binding})
    ticket, boards = api.ticket(item), list(map(laptop, "abc"))
    # The first was activated by a release that reads no processor id.
    for number, board in enumerate(boards):
        board.machine.set_id("one image")
        board.machine.make_board(f"240f31d4e1fdfca{number}" if number else "")
        board.run(*activate(api, ticket))
        board.machine.make_board(f"240f31d4e1fdfca{number}")
        board.run("local", "sync")
    assert len(machines(api, ticket)) == 3
    boards[1].run("local", "deactivate", ticket["product"])
    for board in boards[::2]:
        board.machine.set_id("the next image")
        board.run("local", "sync")
        board.uses(ticket["product"])
    assert [it["state"] for it in machines(api, ticket)] == ["active", "deactivated", "active"]
    assert api.get(f"tickets/{ticket['id']}")["moves_used"] == 0


def test_used_units_pass_to_one_machine_and_reinstalls_restore_them_within_the_moves(api, laptop):
    ticket = api.ticket(terms={"hosting": "machine", "machines": 2, "units": 100})
    first, *later = map(laptop, "abc")
    first.run(*activate(api, ticket))
    first.run("units", "consume", ticket["product"], 90)
    first.run("local", "deactivate", ticket["product"])
    licenses = [user.json(*activate(api, ticket))["licenses"][0] for user in later]
    assert [it["units_left"] for it in licenses] == [100, 10]
    for code in (0, 3):
        shutil.rmtree(later[0].store)
        done = later[0].run(*activate(api, ticket), code=code)
    assert "MOVES_EXHAUSTED" in done.stderr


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
        assert user.error(*activate(api, second))["code"] == "TRIAL_ENDED"
        assert machines(api, second) == []
    finally:
        api.portal.start()
    laptop("b").run(*activate(api, second))
    user.run(*activate(api, api.ticket(product, terms={"trial_days": None})))
    user.uses(product["name"])


@pytest.mark.parametrize("use", [("run", "{}", "--", "true"), ("units", "consume", "{}", "1")])
def test_short_runs_and_units_sync_when_it_is_due(api, laptop, use):
    ticket = api.ticket(terms={"hosting": "machine", "units": 100})
    user, command = laptop("a"), [word.format(ticket["product"]) for word in use]
    user.run(*activate(api, ticket))
    api.post(f"tickets/{ticket['id']}/suspend")
    user.run(*command)
    user.run(*command, via=at("+2d"), code=None)
    assert [it["code"] for it in user.status(via=at("+2d"))] == ["LICENSE_SUSPENDED"]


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
    assert causes(user, solver["name"]) == ("LICENSE_EXPIRED", "LICENSE_SUSPENDED")
    assert {it["code"] for it in user.status()} == {"LICENSE_SUSPENDED"}
    assert "suspended by the vendor" in user.run("products").stdout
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
        portal.url = "http://127.0.0.1:0"
        portal.start()
        assert len(user.json("local", "sync", "--portal", portal.url)["licenses"]) == 1
        user.run("local", "deactivate", ticket["product"])
        user.run(*activate(api, ticket))
        user.uses(ticket["product"], "--vendor-root", tmp_path / "new/keys/vendor.root")


def test_each_refusal_of_an_activation_has_a_code(api, laptop):
    first, second = map(laptop, "ab")

    def code(ticket):
        error = second.error(*activate(api, ticket))
        assert error["reason"] == "PORTAL_REFUSED" and "`trine" not in error["message"]
        return error["code"]

    ticket = api.ticket(terms={"hosting": "machine"})
    first.run(*activate(api, ticket))
    assert code({"code": ticket["code"][:-1]}) == "TICKET_UNKNOWN"
    assert code(ticket) == "ACTIVATIONS_EXHAUSTED"
    assert "`trine local deactivate`" in second.error(*activate(api, ticket))["next"]
    assert code(api.ticket()) == "HOSTING_MISMATCH"
    for action, cause in [("suspend", "LICENSE_SUSPENDED"), ("revoke", "LICENSE_REVOKED")]:
        api.post(f"tickets/{ticket['id']}/{action}")
        assert code(ticket) == cause
        first.run("local", "sync")
        assert causes(first, ticket["product"]) == ("LICENSE_EXPIRED", cause)

    monthly = {"hosting": "machine", "subscription": "monthly", "renew_on_payment": True}
    unpaid = api.ticket(terms=monthly)
    api.portal.start(at=(datetime.now(UTC) + timedelta(100)).date())
    try:
        assert code(unpaid) == "LICENSE_EXPIRED"
    finally:
        api.portal.start()


def test_a_pasted_code_is_accepted(api, laptop):
    ticket, user = api.ticket(terms={"hosting": "machine"}), laptop("a")
    code = ticket["code"]
    for pasted in (
        f"Code: {code}",
        f"Code:\u00a0\u201c{code.lower().replace('-', ' ')}\u201d",
        "Your ticket is " + "\u200b".join(code.replace("-", "\u2013")) + ". Thank you.",
    ):
        assert len(user.json(*activate(api, {"code": pasted}))["licenses"]) == 1
        assert [it["id"] for it in api.get("tickets", q=pasted)["items"]] == [ticket["id"]]


@pytest.mark.parametrize("status", [301, 302, 307, 308])
def test_only_a_permanent_redirect_replaces_the_saved_address(api, laptop, status):
    ticket, user = api.ticket(terms={"hosting": "machine"}), laptop("a")
    with OldAddress(api.portal.url) as old:
        user.run("local", "activate", ticket["code"], "--portal", old.url)
        old.status = status
        user.run("local", "sync")
        old.to = old.url
        done = user.run("local", "sync", code=0 if status in (301, 308) else 4)
    assert done.returncode == 0 or "redirects more than 5 times" in done.stderr


def test_a_machine_with_a_new_tpm_takes_over_its_place_with_a_move(api, laptop):
    ticket, user = api.ticket(terms={"hosting": "machine", "moves": 1}), laptop("a")
    clone = laptop("clone")
    shutil.copy(user.machine.dir / "machine-id", clone.machine.dir)
    clone.machine.disk("nvme0n1", (user.machine.sys / "block/nvme0n1/device/serial").read_text())
    with user.machine.tpm("first"):
        user.run(*activate(api, ticket))
    with clone.machine.tpm():
        assert clone.error(*activate(api, ticket))["code"] == "ACTIVATIONS_EXHAUSTED"
    with user.machine.tpm("second"):
        assert causes(user, ticket["product"]) == ("OTHER_MACHINE", "OTHER_MACHINE")
        user.run(*activate(api, ticket))
        user.uses(ticket["product"])
        user.run("local", "sync")
    assert [it["state"] for it in machines(api, ticket)] == ["freed", "active"]
    with user.machine.tpm("third"):
        assert user.error(*activate(api, ticket))["code"] == "MOVES_EXHAUSTED"
        api.post(f"activations/{machines(api, ticket)[1]['id']}/free")
        user.run(*activate(api, ticket))
        user.uses(ticket["product"])


def test_a_reinstalled_laptop_is_known_by_its_permanent_wifi_address(api, laptop):
    ticket, user = api.ticket(terms={"hosting": "machine"}), laptop("a")

    def connect(address):
        files = {"device/vendor": "0x8086", "phy80211/macaddress": "3c:52:82:00:00:09"}
        user.machine.device("class/net/wlan0", "wifi/wlan0", files | {"address": address})

    user.machine.remove("class/net/eth0")
    connect("d6:11:22:33:44:55")
    user.run(*activate(api, ticket))
    # The portal remembers an adapter that is switched off during a sync.
    user.machine.remove("class/net/wlan0")
    user.run("local", "sync")
    shutil.rmtree(user.store)
    (user.machine.dir / "machine-id").write_text("7" * 32 + "\n")
    connect("da:66:77:88:99:aa")
    user.run(*activate(api, ticket))
    assert len(machines(api, ticket)) == 1


@pytest.mark.parametrize("is_erased", [True, False])
def test_a_former_holder_cannot_replace_the_successors_machine(api, laptop, is_erased):
    customer = api.customer()
    holder = api.user("customer-user", customer_id=customer["id"])
    ticket = api.ticket(customer=customer, user_id=holder["id"], terms={"hosting": "machine"})
    if is_erased:
        api.post(f"users/{holder['id']}/erase")
    else:
        api.put(f"tickets/{ticket['id']}/assignment")
    laptop("successor").run(*activate(api, api.get(f"tickets/{ticket['id']}")))
    refusal = laptop("former").error(*activate(api, ticket), "--replace", code=None)
    assert refusal["code"] == "TICKET_UNKNOWN"
    assert [it["state"] for it in machines(api, ticket)] == ["active"]
