"""Copies that outlive a deactivation: the vendor's alerts, and the limit on changes of machine."""

import base64
import json
import re
import shutil
from datetime import UTC, datetime, timedelta

import pytest
from hosts import Machine
from local_support import User, Vendor, at
from portal_fixtures import Portal, unique
from portal_receivers import Receiver, mail_server
from test_portal_roles import sign_in

from conftest import eventually

pytest_plugins = ["portal_fixtures"]

ADMIN = "owner@acme.example"


@pytest.fixture(scope="module")
def inbox():
    with mail_server() as inbox:
        yield inbox


@pytest.fixture(scope="module")
def api(tmp_path_factory, new_database, inbox):
    with Portal(tmp_path_factory.mktemp("portal"), new_database(), inbox.flags) as portal:
        portal.run("import", Vendor(tmp_path_factory.mktemp("vendor")).keys)
        portal.api.user("admin", email=ADMIN)
        yield portal.api


@pytest.fixture
def laptops(api, tmp_path):
    def new(number):
        user = User(tmp_path / str(number), Machine(tmp_path, f"{tmp_path.name}-{number}"))
        user.machine.rename(f"laptop-{number}")
        user.env |= {"TRINE_PORTAL": api.portal.url, "TRINE_AUTO_SYNC": "0"}
        return user

    return lambda count: list(map(new, range(count)))


def sell(api, **terms):
    """The item has no rules, so no seller can change its terms."""
    return api.ticket(api.product(defaults={"hosting": "machine"} | terms, unrestricted=False))


def deactivate_and_keep(user, ticket, code=0):
    copy = shutil.copytree(user.store, user.home / unique("copy"))
    user.run("local", "deactivate", ticket["product"], code=code)
    shutil.rmtree(user.store)
    shutil.copytree(copy, user.store)


def works(user, ticket):
    return user.run("run", ticket["product"], "--", "true", code=None).returncode == 0


def alerts(api, ticket):
    listed = api.get("overview")["alerts"][::-1]
    return [it["kind"] for it in listed if it["ticket_id"] == ticket["id"]]


def machines(api, ticket):
    return api.get(f"tickets/{ticket['id']}/activations")["items"][::-1]


def test_without_a_limit_eight_machines_work_and_the_vendor_is_told(api, laptops, inbox):
    ticket, users = sell(api), laptops(8)
    with Receiver() as receiver:
        hook = api.post("webhooks", url=receiver.url)
        for count, user in enumerate(users, 1):
            user.run("local", "activate", ticket["code"])
            deactivate_and_keep(user, ticket)
            assert alerts(api, ticket) == ["many_changes"] * (count >= 4)
        assert all(works(it, ticket) for it in users)

        # A copy returns by a sync, or by an activation that the portal refuses.
        users[0].run("local", "sync")
        users[0].run("local", "sync")
        assert not works(users[0], ticket)
        users[0].run("local", "activate", ticket["code"])
        users[1].error("local", "activate", ticket["code"])
        assert alerts(api, ticket) == ["many_changes", "copy_returned", "copy_returned"]
        eventually(lambda: receiver.of_type("ticket.many_changes"))
        event = json.loads(eventually(lambda: receiver.of_type("ticket.copy_returned"))[0][0])
        assert event["data"]["detail"]["name"] in [it["name"] for it in machines(api, ticket)[:2]]
        api.call("DELETE", f"webhooks/{hook['id']}")

    sent = api.get("messages", subject=f"ticket/{ticket['id']}")["items"]
    assert [it["recipient"] for it in sent if not it["webhook_id"]] == [ADMIN] * 2
    link = re.compile(rf"/tickets/{ticket['id']}\b")
    eventually(lambda: link.search(inbox.take(ADMIN).get_content()))
    assert ticket["item"] in sign_in(api.portal, api.user("staff")).get(api.portal.url).text
    owner = api.acting_as(api.user("customer-admin", customer_id=ticket["customer_id"]))
    assert alerts(owner, ticket) == []


def test_a_limit_bounds_the_copies_and_the_vendor_can_help(api, laptops):
    ticket, users = sell(api, machine_changes=2, moves=0), laptops(4)
    for user, code in zip(users, [0, 0, 3], strict=False):
        user.run("local", "activate", ticket["code"])
        deactivate_and_keep(user, ticket, code)
    error = users[2].error("local", "deactivate", ticket["product"])
    assert error["code"] == "MOVES_EXHAUSTED"
    assert f"after {datetime.now(UTC) + timedelta(365):%Y}" in error["message"]
    error = users[3].error("local", "activate", ticket["code"])
    assert error["code"] == "ACTIVATIONS_EXHAUSTED" and "Ask the vendor" in error["message"]
    users[2].run("local", "sync")
    assert [works(it, ticket) for it in users] == [True, True, True, False]
    assert alerts(api, ticket) == ["many_changes"]

    api.post(f"activations/{machines(api, ticket)[2]['id']}/free")
    users[3].run("local", "activate", ticket["code"])
    assert works(users[3], ticket)
    try:
        api.portal.start(at=f"{datetime.now(UTC) + timedelta(366):%F %T}")
        users[3].run("local", "deactivate", ticket["product"], via=at("+366d"))
        assert alerts(api, ticket) == []
    finally:
        api.portal.start()


def test_moving_between_two_machines_counts_once_and_alerts_nobody(api, laptops):
    ticket = sell(api, machine_changes=3)
    for user in laptops(2) * 3:
        user.run("local", "activate", ticket["code"])
        user.run("local", "deactivate", ticket["product"])
    assert alerts(api, ticket) == []


def test_each_sold_machine_has_its_changes_and_a_suspended_license_can_go(api, laptops):
    ticket, users = sell(api, machine_changes=1, machines=2), laptops(3)
    for user, code in zip(users, [0, 0, 3], strict=True):
        user.run("local", "activate", ticket["code"])
        user.run("local", "deactivate", ticket["product"], code=code)
    api.post(f"tickets/{ticket['id']}/suspend")
    users[2].run("local", "deactivate", ticket["product"])
    assert {it["state"] for it in machines(api, ticket)} == {"deactivated"}


def test_a_receipt_beyond_the_limit_frees_no_place_and_brings_the_license_back(api, laptops):
    ticket, (user, other) = sell(api, machine_changes=0), laptops(2)
    user.run("local", "activate", ticket["code"])
    user.run("local", "deactivate", ticket["product"], "--receipt", "receipt")
    request = base64.b64encode((user.home / "receipt").read_bytes()).decode()
    path = f"tickets/{ticket['id']}/activate"
    assert "activated again" in api.post(path, 409, request=request)["message"]
    answer = api.post(path, request=request, reactivate=True)["license"]
    (user.home / "answer").write_bytes(base64.b64decode(answer))
    user.run("local", "install", "answer")
    assert works(user, ticket)

    # Nor does a deactivation that only a later sync reports.
    user.run("local", "deactivate", ticket["product"], "--receipt", "second")
    user.run("local", "sync")
    other.error("local", "activate", ticket["code"])
    other.run("local", "activate", ticket["code"], "--replace")
    assert works(other, ticket)


@pytest.mark.parametrize(("hosting", "limit"), [("machine", 3), ("drive", 3), ("server", None)])
def test_the_form_proposes_a_limit_and_the_api_has_none(api, hosting, limit):
    earlier, name = api.product(defaults={"hosting": hosting}), unique("cad")
    # A new administrator would also get the alerts of other tests.
    [admin] = api.get("users", q=ADMIN)["items"]
    session, url = sign_in(api.portal, admin), f"{api.portal.url}/products"
    field = r'name="defaults\.machine_changes"[^>]*value="(\d+)"'
    assert "machine_changes" not in earlier["defaults"]
    assert not re.search(field, session.get(f"{url}/{earlier['id']}").text)
    form = {"item": name, "name": name, "product_group_id": earlier["product_group_id"]}
    answers = {"runs_on": hosting, "sold_as": "once", "csrf": session.csrf}
    proposed = re.search(field, session.post(f"{url}/new", answers).text)
    form |= answers | {"answers": f"{hosting} once"}
    form["defaults.machine_changes"] = proposed[1] if proposed else ""
    assert session.post(f"{url}/new", form).ok
    assert api.get("products", q=name)["items"][0]["defaults"].get("machine_changes") == limit
    api.product(expect=422, defaults={"hosting": hosting, "machine_changes": 1001})
