"""Every route by role, and the life of a session."""

import re
from datetime import date, timedelta
from pathlib import Path

import pytest
from console_browser import csrf, http

from conftest import eventually

pytest_plugins = ["portal_fixtures"]

PASSWORD = "a long enough password"
ROUTER = (Path(__file__).parents[2] / "src/pages.rs").read_text().split("fn private")[1]
PAGES = re.findall(r'\.route\("([^"]+)", (get|form)\(', ROUTER)
REPORTS = ("sales", "renewals", "subscriptions", "royalties", "usage")
ADMIN_ONLY = ("/keys", "/audit", "/resellers", "/product-groups", "/products/", "/sales/")
ADMIN_ONLY += ("/webhooks", "/messages", "/branding", "/clusters")
ADMIN_ONLY += ("/security", "/import", "/export")


def sign_in(portal, user):
    session = http()
    link = portal.url + portal.api.post(f"users/{user['id']}/invitation")["path"]
    session.csrf = csrf(session.post(link, {"password": PASSWORD}))
    assert not http().post(link, {"password": PASSWORD}).ok
    return session


@pytest.fixture(scope="module")
def other(portal):
    """Another reseller's customer, with one record of each kind. All names contain `hidden`."""
    api = portal.api
    reseller = api.post("resellers", name="hidden reseller")
    customer = api.customer(name="hidden customer", reseller_id=reseller["id"])
    user = api.user("customer-admin", email="hidden@example.com", customer_id=customer["id"])
    group = api.post("groups", name="hidden group", customer_id=customer["id"])
    api.put(f"groups/{group['id']}/members/{user['id']}")
    product = api.product(defaults={"seats": 1, "units": 1, "subscription": "anniversary"})
    start = str(date.today() - timedelta(days=350))
    ticket = api.ticket(product, customer, reference="hidden order", starts_on=start)
    key = api.post("keys", name="hidden key", scopes=["audit:read"])
    records = {"resellers": reseller, "customers": customer, "users": user, "groups": group}
    records |= {"products": product, "tickets": ticket, "keys": key}
    portal.sql(f"""INSERT INTO activations
        (ticket_id, customer_id, owner_id, cluster, kind, name, state, activated_at) VALUES
        ({ticket["id"]}, {customer["id"]}, {customer["id"]},
        'c', 'machine', 'hidden pc', 'active', '')""")
    (records["activations"],) = api.get(f"tickets/{ticket['id']}/activations")["items"]
    portal.sql(f"""INSERT INTO devices (uid, customer_id, user_id, approved_flag, name, address,
        key_digest, token_digest, signed_in_at) VALUES
        ('u', {customer["id"]}, {user["id"]}, 1, 'hidden laptop', '::1', 'k', '{"0" * 64}', '')""")
    api.ticket(product, customer, terms={"hosted": "personal"})
    for kind in ("devices", "accounts"):
        (records[kind],) = api.get(kind, customer_id=customer["id"])["items"]
    # The portal reports once that no cluster has room.
    eventually(lambda: api.get("audit-log", q="account.fail")["items"])
    records["sales"] = api.get("reports/sales", item=product["item"])["rows"][0]
    return records | {"product-groups": {"id": product["product_group_id"]}}


def addresses(route, other):
    """The route with the other customer's ids, and with filters that would select its records."""
    kind = route.removeprefix("/v1").split("/")[1]
    ids = {"id": other.get(kind, {}).get("id"), "user_id": other["users"]["id"]}
    paths = {route.format(**ids, kind=report, report=report) for report in REPORTS}
    customer, product = other["customers"]["id"], other["products"]["id"]
    queries = [
        "",
        "?q=hidd",
        f"?customer_id={customer}",
        f"?reseller_id={other['resellers']['id']}",
    ]
    queries.append(f"?customer_id={customer}&product_id={product}")
    if kind == "reports":
        since = f"from={date.today() - timedelta(days=100)}"
        queries = ["", f"?{since}", "?format=csv", f"?{since}&format=csv"]
    return [path + query for path in paths for query in ([""] if "{id}" in route else queries)]


def shows(reply, other):
    return bool(re.search(r"hidden[ @][a-z]", reply.text)) or other["tickets"]["code"] in reply.text


def valid_input(route, other):
    """Input that would change the other customer's records if the route allowed it."""
    customer = {"customer_id": other["customers"]["id"]}
    inputs = {
        "members/": {},
        "members": {"user_id": other["users"]["id"]},
        "metadata": {"metadata": {}},
        "refill": {"units": 1},
        "assign": {},
        "extend": {"days": 1},
        "place": {"place": "server"},
        "/item": {"product_id": other["products"]["id"]},
        "}/customer": customer,
        "renew": {},
        "accounts/": {"cluster_id": 1},
        "move": {},
        "free": {},
        "sales/": {"quantity": 1, "note": "x"},
        "tickets/{id}": {"terms": {"seats": 2}},
        "tickets": customer | {"product_id": other["products"]["id"]},
        "users": customer | {"email": "new@example.com", "role": "customer-admin"},
        "/groups": customer | {"name": "new"},
        "customers": {"name": "new", "reseller_id": other["resellers"]["id"]},
        "keys": {"name": "new", "scopes": ["access"]},
    }
    return next((it for part, it in inputs.items() if part in route), {"name": "new"})


@pytest.mark.parametrize("role", ["reseller", "customer-admin", "customer-user"])
def test_no_route_shows_or_changes_another_customer(portal, other, role):
    reseller = {"reseller_id": portal.api.post("resellers", name=role)["id"]}
    customer = {"customer_id": portal.api.customer(**reseller)["id"]}
    # With all rights in the product group, only the separation of customers stands in the way.
    rights = {f"may_{it}": [other["product-groups"]["id"]] for it in ("create", "cancel", "revoke")}
    user = portal.api.user(role, **rights, **(reseller if role == "reseller" else customer))
    session, api = sign_in(portal, user), portal.api.acting_as(user)
    before = portal.api.get("audit-log")

    for route, kind in PAGES:
        for path in addresses(route, other):
            replies = [session.get(portal.url + path)]
            targets_other = "{id}" in route or ("product_id" in path and route != "/customers/new")
            if kind == "form" and targets_other:
                form = valid_input(route, other) | {"csrf": session.csrf}
                replies.append(session.post(portal.url + path, form))
            for reply in replies:
                assert reply.status_code < 500 and not shows(reply, other), path
                if "{id}" in route or route.startswith(ADMIN_ONLY):
                    assert reply.status_code in (403, 404), path

    for route, methods in portal.api.get("openapi.json")["paths"].items():
        for method in methods if route.startswith("/v1/") else ():
            for path in addresses(route, other):
                reply = api.request(method, path[4:], json=valid_input(route, other))
                assert reply.status_code < 500 and not shows(reply, other), (method, path)
                assert method == "get" or not reply.ok, (method, path)
    assert portal.api.get("audit-log") == before


@pytest.mark.parametrize("role", ["admin", "staff"])
def test_the_vendor_sees_all_customers(portal, other, role):
    session = sign_in(portal, portal.api.user(role))
    for route, _ in PAGES:
        replies = [session.get(portal.url + path) for path in addresses(route, other)]
        if route.startswith(("/webhooks", "/messages", "/branding", "/clusters")):
            assert role == "admin" or {reply.status_code for reply in replies} <= {403, 404}, route
        elif role == "staff" and (
            route.startswith(ADMIN_ONLY)
            or route.endswith(
                ("/terms", "/item", "/customer", "accounts/{id}/move", "/root", "/erase")
            )
        ):
            assert {reply.status_code for reply in replies} == {403}, route
        elif not re.search(
            "product|upload|(account|device)$|keys/new|resellers/new|license|overview|mail"
            "|^/(security|trials|import|account/)",
            route,
        ):
            assert any(reply.ok and shows(reply, other) for reply in replies), route


def test_every_route_needs_a_login_and_every_form_its_token(portal, other):
    assert len(PAGES) == ROUTER.count(".route(")
    session = sign_in(portal, portal.api.user("admin"))
    for route, _ in PAGES:
        url = portal.url + addresses(route, other)[0]
        assert (http().get(url).status_code, session.post(url).status_code) == (401, 403), route
    for route, methods in portal.api.get("openapi.json")["paths"].items():
        for method in methods if route.startswith("/v1/") else ():
            url = portal.url + addresses(route, other)[0]
            assert session.request(method, url).status_code == 401, (method, route)


def test_sessions_end_with_a_new_password_or_a_disabled_account(portal):
    user = portal.api.user("staff")
    first, second = sign_in(portal, user), http()
    login = {"email": user["email"], "password": PASSWORD, "next": "//localhost/"}
    reply = second.post(f"{portal.url}/login", login, allow_redirects=False)
    assert reply.headers["location"] == "/"
    change = {"csrf": first.csrf, "current": "wrong", "password": "another long password"}
    assert first.post(f"{portal.url}/account", change).status_code == 422
    assert second.get(portal.url).ok
    assert first.post(f"{portal.url}/account", change | {"current": PASSWORD}).ok
    assert second.get(portal.url).status_code == 401
    portal.api.put(f"users/{user['id']}", email=user["email"], role="staff", disabled=True)
    assert first.get(portal.url).status_code == 401


def test_logins_are_rate_limited(portal):
    user = portal.api.user("staff")
    sign_in(portal, user)

    def log_in(password, **headers):
        form = {"email": user["email"], "password": password}
        headers["X-Forwarded-For"] = "192.0.2.1"
        return http().post(f"{portal.url}/login", form, headers=headers).status_code

    assert log_in(PASSWORD, Origin="http://localhost:1") == 403
    assert {log_in("wrong") for _ in range(15)} == {401, 429}
    assert log_in(PASSWORD) == 429


def test_one_address_belongs_to_two_customers_and_one_cannot_guess_for_the_other(portal):
    ours, theirs = (portal.api.customer() for _ in "ab")
    first = portal.api.user("customer-user", customer_id=ours["id"])
    second = portal.api.user("customer-user", customer_id=theirs["id"], email=first["email"])
    portal.api.post(
        "users", 422, role="customer-user", customer_id=ours["id"], email=first["email"]
    )
    for user in (first, second):
        sign_in(portal, user)

    def log_in(password=PASSWORD, **fields):
        form = {"email": first["email"], "password": password} | fields
        return http().post(f"{portal.url}/login", form, allow_redirects=False)

    def entries(user):
        log = portal.api.get("audit-log", subject=f"user/{user['id']}", q="log_in")
        return len(log["items"])

    choice = log_in()
    assert ours["name"] in choice.text and theirs["name"] in choice.text
    assert PASSWORD not in choice.text and not choice.cookies
    assert log_in(user=second["id"]).is_redirect
    assert (entries(first), entries(second)) == (0, 1)

    # The second customer's administrator sets guesses as the password of their own user.
    def guess(password):
        link = portal.api.post(f"users/{second['id']}/invitation")["path"]
        http().post(portal.url + link, {"password": password})
        return log_in(password)

    assert all(guess(f"a wrong guess {number}").is_redirect for number in range(12))
    assert guess(PASSWORD).is_redirect and entries(first) == 0


def test_a_new_password_can_sign_out_the_users_devices(portal):
    customer = portal.api.customer()
    user = portal.api.user("customer-user", customer_id=customer["id"])
    sign_in(portal, user)
    portal.sql(f"""INSERT INTO devices (uid, customer_id, user_id, approved_flag, name, address,
        key_digest, token_digest, signed_in_at) VALUES
        ('t', {customer["id"]}, {user["id"]}, 1, 'of a thief', '::1', 'k', '{"1" * 64}', '')""")
    for choice, devices in [({}, 1), ({"remove_devices": "true"}, 0)]:
        link = portal.url + portal.api.post(f"users/{user['id']}/invitation")["path"]
        assert "sign out all my devices" in http().get(link).text
        assert http().post(link, {"password": PASSWORD} | choice).ok
        assert len(portal.api.get("devices", customer_id=customer["id"])["items"]) == devices
