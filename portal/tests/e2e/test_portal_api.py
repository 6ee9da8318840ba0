"""The shop API, on SQLite and on PostgreSQL."""

import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from portal_fixtures import SCOPES, Api, Portal, unique

pytest_plugins = ["portal_fixtures"]


@pytest.fixture
def api(portal):
    return portal.api


def ids(page):
    return [row["id"] for row in page["items"]]


def fields(problem):
    return {error["field"] for error in problem["fields"]}


def change(api, ticket, expect=None, **terms):
    return api.call("PATCH", f"tickets/{ticket['id']}", expect, json={"terms": terms})


def test_a_trial_follows_the_catalog_and_converts_to_a_subscription(api):
    allowed = {"trial_days": "5, 30, 60, 90, none", "seats": "1..10"}
    product = api.product(defaults={"seats": 1, "trial_days": 30}, allowed=allowed)
    refused = api.ticket(product, terms={"trial_days": 31, "seats": 11}, expect=422)
    assert fields(refused) == {"terms.trial_days", "terms.seats"}
    ticket = api.ticket(product, terms={"trial_days": 60})
    assert ticket["terms"] == {"seats": 1, "trial_days": 60}
    api.post(f"tickets/{ticket['id']}/cancel", 409)

    assert fields(change(api, ticket, 422, seats=11)) == {"terms.seats"}
    paid = change(api, ticket, trial_days=None, subscription="anniversary")
    assert paid["starts_on"] < paid["cancel_by"] < paid["ends_on"]
    assert api.get(f"tickets/{ticket['id']}") == paid
    assert fields(change(api, ticket, 422, subscription=None)) == {"terms.subscription"}
    log = api.get("audit-log", subject=f"ticket/{ticket['id']}")["items"]
    assert [entry["action"] for entry in log] == ["ticket.change", "ticket.create"]
    assert log[0]["actor"] == "admin@localhost (key tests)"
    assert ticket["code"] not in str(log)


def test_a_sold_product_keeps_its_name_and_code(api):
    product = api.product()
    assert api.product(name=product["name"].upper())["code"] == product["code"]
    assert fields(api.product(code=product["code"], expect=422)) == {"code"}
    api.ticket(product)
    path = f"products/{product['id']}"
    same = {name: product[name] for name in ("product_group_id", "item", "name", "defaults")}
    assert fields(api.put(path, 422, **same | {"name": "other"})) == {"name"}
    assert api.put(path, **same, archived=True) == product | {"archived": True}
    assert fields(api.ticket(product, expect=422)) == {"product_id"}


def test_bad_input_names_its_field_and_changes_nothing(api):
    sale = {"product_id": api.product()["id"], "customer_id": api.customer()["id"]}
    stranger = api.user("customer-user", customer_id=api.customer()["id"])
    before = api.get("audit-log"), api.get("tickets")
    terms = [("seats", 0), ("seats", "5"), ("seats", None), ("seat", 1), ("borrow", "2y")]
    terms += [("expiration", "2001-01-01"), ("notice_days", 0), ("version_max", "x")]
    for term, value in terms:
        assert fields(api.post("tickets", 422, **sale, terms={term: value})) == {f"terms.{term}"}
    for field, value in [
        ("customer_id", 10**9),
        ("user_id", stranger["id"]),
        ("admins_only", True),
        ("reference", "a\0b"),
        ("reference", "x" * 201),
        ("starts_on", "2027-02-30"),
        ("starts_on", "9999-12-31"),
    ]:
        assert fields(api.post("tickets", 422, **sale | {field: value})) == {field}
    assert fields(api.post("customers", 422)) == {"name"}
    twin = {"email": stranger["email"].upper(), "customer_id": stranger["customer_id"]}
    assert fields(api.user("customer-admin", expect=422, **twin)) == {"email"}
    assert fields(api.put("users/1", 422, email="admin@localhost", role="staff")) == {"role"}
    for body in ("", "{", '["x"]', '{"name": "x"}' + " " * 65536):
        assert fields(api.call("POST", "customers", 422, data=body)) == {"body"}
    for name, value in [("limit", 0), ("after", "x"), ("status", "x"), ("customer", 1)]:
        assert fields(api.get("tickets", 422, **{name: value})) == {name}
    api.put("resellers/999999", 404, name="nobody")
    assert (api.get("audit-log"), api.get("tickets")) == before


def test_a_ticket_is_visible_to_its_assignees_only(api):
    customer, product = api.customer(), api.product()
    own = {"customer_id": customer["id"]}
    manager = api.acting_as(api.user("customer-admin", **own))
    lead, member, other = (manager.user("customer-user", **own) for _ in range(3))
    group = manager.post("groups", name="Design", **own)["id"]
    manager.put(f"groups/{group}/members/{lead['id']}", admin=True)
    manager.put(f"groups/{group}/members/{member['id']}")
    assert len(ids(manager.get(f"groups/{group}/members"))) == 2
    shared = api.ticket(product, customer, group_id=group)["id"]
    hidden = api.ticket(product, customer, group_id=group, admins_only=True)["id"]
    personal = api.ticket(product, customer)["id"]
    manager.put(f"tickets/{personal}/assignment", user_id=other["id"])

    assert ids(manager.get("tickets")) == [personal, hidden, shared]
    for user, visible in [(lead, [hidden, shared]), (member, [shared]), (other, [personal])]:
        caller = api.acting_as(user)
        assert ids(caller.get("tickets")) == visible
        assert ids(caller.get("users")) == [user["id"]]
        caller.put(f"groups/{group}/members/{user['id']}", 403, admin=True)
    manager.call("DELETE", f"groups/{group}/members/{member['id']}")
    api.acting_as(member).get(f"tickets/{shared}", 404)
    manager.call("DELETE", f"groups/{group}", 409)
    for ticket in (shared, hidden):
        manager.put(f"tickets/{ticket}/assignment")
    manager.call("DELETE", f"groups/{group}", 204)


def test_no_route_reveals_or_changes_another_customers_data(api):
    product, victim = api.product(), api.customer(name=unique("secret"))
    theirs = {"customer_id": victim["id"]}
    user = api.user("customer-user", **theirs)
    ticket = api.ticket(product, victim, terms={"subscription": "anniversary", "units": 1})
    rows = {"customers": victim, "users": user, "tickets": ticket}
    rows["groups"] = api.post("groups", name="x", **theirs)
    bodies = {
        "CustomerInput": {"name": "x"},
        "UserInput": {"email": "x@example.com", "role": "customer-user"} | theirs,
        "GroupInput": {"name": "y"} | theirs,
        "TicketInput": {"product_id": product["id"]} | theirs,
        "TermsInput": {"terms": {"seats": 1}},
        "ActivationInput": {"request": ""},
    }
    rights = {f"may_{it}": [product["product_group_id"]] for it in ("create", "cancel", "revoke")}
    own = {"customer_id": api.customer()["id"]}
    reseller = {"reseller_id": api.post("resellers", name=unique("reseller"))["id"]}
    roles = {"reseller": reseller, "customer-admin": own, "customer-user": own}
    callers = [api.acting_as(api.user(role, **of, **rights)) for role, of in roles.items()]
    before = api.get("audit-log")
    for method, path, operation in operations(api):
        row = rows.get(path.split("/")[0])
        schema = str(operation.get("requestBody"))
        body = next((body for name, body in bodies.items() if name in schema), {})
        if (method, path) == ("post", "customers"):
            continue
        for caller in callers:
            target = path.format(
                id=row["id"] if row else 1, user_id=user["id"], report="subscriptions"
            )
            reply = caller.request(method, target, json=body)
            assert victim["name"] not in reply.text and ticket["code"] not in reply.text, target
            assert not (row and "{id}" in path and reply.ok), (method, target)
    assert api.get("audit-log") == before


def operations(api):
    paths = api.get("openapi.json")["paths"]
    return [(method, path[4:], it) for path in paths for method, it in paths[path].items()]


def test_rights_are_given_by_product_group(api):
    sold, watched = (
        api.product(defaults={"seats": 1, "subscription": "anniversary"}) for _ in "ab"
    )
    reseller = api.post("resellers", name=unique("reseller"))["id"]
    rights = {"may_create": [sold["product_group_id"]], "may_cancel": [watched["product_group_id"]]}
    seller = api.acting_as(api.user("reseller", reseller_id=reseller, **rights))
    assert ids(seller.get("products")) == [watched["id"], sold["id"]]
    customer = seller.customer()
    own, other = seller.ticket(sold, customer), api.ticket(watched, customer)
    seller.ticket(watched, customer, expect=403)
    change(seller, other, 403, seats=2)
    seller.post(f"tickets/{own['id']}/cancel", 403)
    seller.post(f"tickets/{other['id']}/revoke", 403)
    assert seller.post(f"tickets/{other['id']}/cancel")["status"] == "canceled"
    api.put(f"customers/{customer['id']}", name="Now direct")
    assert ids(seller.get("tickets")) == []


def test_billing_periods_follow_changes_of_seats_and_reseller(api):
    customer, reseller = api.customer(), api.post("resellers", name=unique("reseller"))
    start = str(datetime.now(UTC).date() - timedelta(days=720))
    ticket = api.ticket(customer=customer, starts_on=start, terms={"subscription": "anniversary"})
    change(api, ticket, seats=100)
    change(api, ticket, seats=20)
    periods = api.get(f"tickets/{ticket['id']}/periods")["items"]
    assert [it["seats"] for it in periods] == [20, 100, 5]
    api.put(f"customers/{customer['id']}", name=customer["name"], reseller_id=reseller["id"])
    for period, name in [(periods[1], None), (periods[0], reseller["name"])]:
        day = period["ends_on"]
        (row,) = api.get("reports/subscriptions", customer=customer["name"], day=day)["rows"]
        assert (row["reseller"], row["seats"]) == (name, period["seats"])


def test_a_customer_with_rights_sees_no_prices(api):
    product = api.product(royalty=150, currency="eur")
    assert (product["royalty"], product["currency"]) == (150, "EUR")
    groups = [product["product_group_id"]]
    user = api.user("customer-admin", customer_id=api.customer()["id"], may_cancel=groups)
    seen = api.acting_as(user).get("products")["items"]
    assert seen == [product | {"royalty": None, "currency": None}]


def test_managing_users_gains_no_rights(api):
    own, group = {"customer_id": api.customer()["id"]}, api.product()["product_group_id"]
    buyer = api.user("customer-user", may_create=[group], **own)
    for caller in (
        api.acting_as(api.user("staff")),
        api.acting_as(api.user("customer-admin", **own)),
        api.acting_as({"id": 1}, ["customers:write"]),
    ):
        caller.user("admin", expect=403)
        caller.user("customer-user", may_revoke=[group], expect=403, **own)
        caller.post(f"users/{buyer['id']}/invitation", 403)
        caller.post("keys", 403, name="mine", scopes=["access"])
        caller.post(f"users/{caller.user('customer-user', **own)['id']}/invitation", 201)


def test_every_route_needs_a_key_with_its_scope(api):
    without = {it: api.acting_as({"id": 1}, list(set(SCOPES) - {it})) for it in SCOPES}
    for method, path, operation in operations(api):
        path = path.format(id=1, user_id=1, report="usage")
        Api(api.portal, "wrong").call(method, path, 401)
        scopes = operation["security"][0]["key"]
        assert scopes
        for scope in scopes:
            assert scope in without[scope].call(method, path, 403, json={})["message"]


def test_a_key_is_not_stored_and_ends_with_its_user_or_deletion(api, portal):
    user = api.user("staff")
    body = {"name": "erp", "user_id": user["id"], "scopes": SCOPES}
    request = {"json": body, "headers": {"Idempotency-Key": "erp"}}
    key = api.call("POST", "keys", **request)
    api.call("POST", "keys", 409, **request)
    for table in ("api_keys", "idempotency_keys", "audit_log"):
        assert key["secret"] not in portal.sql(f"SELECT * FROM {table}")
    for disabled, status in [(True, 401), (False, 200)]:
        api.put(f"users/{user['id']}", email=user["email"], role="staff", disabled=disabled)
        Api(portal, key["secret"]).get("tickets", status)
    api.call("DELETE", f"keys/{key['id']}")
    Api(portal, key["secret"]).get("tickets", 401)


def test_racing_retries_count_once_across_processes_and_a_crash(api, portal):
    ticket = api.ticket(api.product(defaults={"devices": 100}))
    path = f"tickets/{ticket['id']}"

    def refill(caller, order, devices=10, expect=200):
        request = {"json": {"devices": devices}, "headers": {"Idempotency-Key": f"order-{order}"}}
        return caller.call("POST", f"{path}/refill", expect, **request)

    refill(api, 0, devices=0, expect=422)
    with Portal(portal.dir.parent, portal.database) as second, ThreadPoolExecutor(8) as pool:
        replies = list(pool.map(refill, [api, second.api] * 12, sorted(list(range(6)) * 4)))
    assert {it["terms"]["devices"] for it in replies} == set(range(110, 170, 10))
    portal.process.kill()
    portal.start()
    assert refill(api, 0) == replies[0]
    assert fields(refill(api, 0, devices=11, expect=422)) == {"Idempotency-Key"}
    assert fields(change(api, ticket, 422, devices=1)) == {"terms.devices"}
    assert api.get(path)["terms"]["devices"] == 160


def test_paging_is_stable_and_search_is_literal(api):
    product, customer = api.product(), api.customer(name="O'Brien 100% Müller")
    tickets = [api.ticket(product, customer, reference=f"000{n}") for n in range(4)][::-1]
    first = api.get("tickets", customer_id=customer["id"], limit=2)
    api.ticket(product, customer)
    second = api.get("tickets", customer_id=customer["id"], limit=2, after=first["next"])
    assert (first["items"] + second["items"], second["next"]) == (tickets, None)
    for text in ("0003", tickets[0]["code"].lower().replace("-", " ")):
        assert api.get("tickets", q=text)["items"] == tickets[:1]
    assert len(ids(api.get("tickets", q="o'brien"))) == 5
    assert ids(api.get("customers", q="%")) == [customer["id"]]
    assert ids(api.get("customers", q="\0")) == []


def test_replies_match_the_openapi_document(tmp_path, postgres):
    with Portal(tmp_path, postgres()) as portal:
        portal.api.ticket(terms={"subscription": "anniversary", "units": 5})
        kinds = ("status_code", "content_type", "response_schema")
        checks = ",".join(["not_a_server_error", *(f"{it}_conformance" for it in kinds)])
        command = [Path(sys.executable).with_name("schemathesis"), "run"]
        command += [f"{portal.url}/v1/openapi.json", "--url", portal.url, "--checks", checks]
        command += ["-H", f"Authorization: Bearer {portal.api.key}"]
        command += ["--exclude-operation-id", "delete_key", "--phases", "fuzzing", "-n", "3"]
        # The portal must never call an address that was generated.
        for operation in ("create_webhook", "replace_webhook", "create_cluster", "replace_cluster"):
            command += ["--exclude-operation-id", operation]
        command += ["--generation-deterministic", "--suppress-health-check", "all"]
        subprocess.run(command, cwd=tmp_path, check=True, timeout=300)
