"""The vendor's home page, product form, invoice and ticket page."""

import re
from datetime import UTC, datetime, timedelta

import pytest
from console_browser import new_tab, press
from local_support import Vendor
from playwright.sync_api import expect
from portal_fixtures import Portal, unique
from test_console_daily import inspect
from test_portal_browser import accept, submit
from test_portal_buyer_pages import Reader, laptop, page

pytest_plugins = ["portal_fixtures", "console_browser"]

MACHINE, SERVER = "A machine", "The customer's server"


@pytest.fixture(scope="module")
def vendor(tmp_path_factory):
    return Vendor(tmp_path_factory.mktemp("vendor"))


@pytest.fixture
def shop(vendor, tmp_path, new_database):
    with Portal(tmp_path, new_database()) as portal:
        portal.run("import", vendor.keys)
        yield portal


@pytest.fixture(scope="module")
def catalog(tmp_path_factory):
    with Portal(tmp_path_factory.mktemp("portal")) as portal:
        portal.api.post("product-groups", name="Design")
        yield portal


@pytest.fixture
def form(catalog, chromium):
    """The form for a new product, in a browser without JavaScript."""
    with chromium.new_context(base_url=catalog.url, java_script_enabled=False) as context:
        tab = context.new_page()
        accept(tab, catalog.json("admin", unique("admin") + "@example.com")["path"])
        tab.goto("/products/new")
        yield tab


def shown(tab):
    fields = tab.locator("main :is(input, select, textarea):visible").all()
    return [it.get_attribute("name") for it in fields]


def names():
    name = unique("cad")
    return {"Item": name, "License name": name, "Product group": "Design"}


def saved(catalog, tab, fields):
    expect(tab.get_by_role("status")).to_have_text("Saved the product.")
    return catalog.api.get("products", q=fields["Item"])["items"][0]


@pytest.mark.parametrize(
    ("runs_on", "sold_as", "terms", "defaults", "absent"),
    [
        (MACHINE, "One-time purchase", {}, {"hosting": "machine", "machine_changes": 3}, "borrow"),
        (
            "A removable drive",
            "Trial",
            {"Trial days": "30"},
            {"hosting": "drive", "machine_changes": 3, "trial_days": 30},
            "notice_days",
        ),
        (
            SERVER,
            "Subscription",
            {"Seats": "5", "Subscription": "yearly"},
            {"hosting": "server", "seats": 5, "subscription": "anniversary"}
            | {"outage_tolerance": "15m"},
            "machines",
        ),
        (
            "The customer's cluster",
            "Device quota",
            {"Devices": "100"},
            {"hosting": "cluster", "devices": 100},
            "binding",
        ),
        (
            "Your cluster, for one person",
            "Pay per use",
            {"Units": "50"},
            {"hosted": "personal", "units": 50, "outage_tolerance": "15m"},
            "seats",
        ),
    ],
)
def test_the_product_form_shows_what_applies(
    catalog, form, runs_on, sold_as, terms, defaults, absent
):
    assert shown(form) == ["runs_on", "sold_as"]
    submit(form, "Continue", {"Runs on": runs_on, "Sold as": sold_as})
    assert len(shown(form)) <= 14
    assert not form.locator(f"[name$='.{absent}']").count()
    fields = names()
    submit(form, "Save", fields | terms)
    assert saved(catalog, form, fields)["defaults"] == defaults


def test_another_answer_loses_no_input_and_hides_no_value(catalog, form):
    submit(form, "Continue", {"Runs on": MACHINE})
    expect(form.get_by_label("Sold as")).to_have_attribute("aria-invalid", "true")
    submit(form, "Continue", {"Sold as": "Device quota"})
    expect(form.get_by_label("Sold as")).to_have_accessible_description(re.compile("server"))
    submit(form, "Continue", {"Sold as": "Subscription"})
    fields = names() | {"Activation instructions": "One\n<Two>"}
    submit(form, "Save", fields | {"Machines": "4"})
    expect(form.get_by_label("Subscription", exact=True)).to_have_attribute("aria-invalid", "true")

    # Save shows the fields of new answers before it saves anything.
    submit(
        form, "Save", {"Subscription": "monthly", "Runs on": SERVER, "Sold as": "One-time purchase"}
    )
    expect(form.get_by_role("status")).to_contain_text("Nothing is saved yet")
    assert {"defaults.machines", "defaults.subscription", "defaults.seats"} < set(shown(form))
    assert "defaults.machine_changes" not in shown(form)
    submit(form, "Save", {"Seats": "2"})
    expect(form.locator("[aria-invalid]")).to_have_attribute("name", "defaults.subscription")
    submit(form, "Save", {"Subscription": ""})
    expect(form.locator("[aria-invalid]")).to_have_attribute("name", "defaults.machines")
    submit(form, "Update fields", {"Machines": "", "Outage tolerance": ""})
    assert not form.locator("[name='defaults.machines']").count()
    assert not catalog.api.get("products", q=fields["Item"])["items"]
    form.get_by_label("Seats", exact=True).press("Enter")
    product = saved(catalog, form, fields)
    assert product["defaults"] == {"hosting": "server", "seats": 2}
    assert product["activation_instructions"] == "One\n<Two>"

    form.goto(f"/products/{product['id']}")
    submit(form, "Save", {"Activation instructions": ""})
    assert saved(catalog, form, fields) == product | {"activation_instructions": ""}


def test_a_server_product_that_also_allows_machines_can_be_sold_for_one(catalog, form):
    fields = names()
    submit(form, "Continue", {"Runs on": SERVER, "Sold as": "One-time purchase"})
    form.get_by_text("Allowed values", exact=True).click()
    submit(form, "Save", fields | {"Seats": "1", "Runs on: allowed": "server, machine"})
    product = saved(catalog, form, fields)
    assert product["defaults"] == {"hosting": "server", "seats": 1}
    assert catalog.api.ticket(product, terms={"hosting": "machine"})


def test_a_suite_that_becomes_a_device_quota_can_be_emptied(catalog, form):
    part = catalog.api.product()
    suite = catalog.api.product(includes=[part["id"]])
    form.goto(f"/products/{suite['id']}")
    form.locator("[name=includes]:checked").uncheck()
    submit(form, "Update fields", {"Sold as": "Device quota", "Seats": ""})
    submit(form, "Save", {"Devices": "9"})
    assert saved(catalog, form, {"Item": suite["item"]})["includes"] == []


def test_an_error_opens_its_folded_field(catalog, form):
    fields = names()
    submit(form, "Continue", {"Runs on": SERVER, "Sold as": "Subscription"})
    submit(form, "Save", fields | {"Subscription": "fiscal-year"})
    expect(form.get_by_label("First fiscal month", exact=True)).to_be_focused()
    submit(form, "Save", {"First fiscal month": "10"})
    assert saved(catalog, form, fields)["defaults"]["fiscal_start_month"] == 10


@pytest.mark.parametrize(
    "fields",
    [
        {"defaults": {"seats": 5}, "royalty": 5, "currency": "JPY", "archived": True},
        {"defaults": {"hosting": "machine", "subscription": "monthly", "units": 9}},
        {"defaults": {"hosting": "machine", "trial_days": 5}, "public_trial": True},
        {
            "defaults": {"outage_tolerance": "15m"},
            "allowed": {"hosting": "any", "machines": "1..9"},
        },
        {"defaults": {"devices": 9, "offline_stations": False}, "unrestricted_keys": True},
        {
            "defaults": {"hosted": "enterprise", "hosting": "server", "seats": 2}
            | {"places": ["hosted", "machine"], "contact_every": "7d"},
            "activation_instructions": "One\nTwo",
        },
    ],
)
def test_saving_an_unusual_product_changes_nothing(catalog, form, fields):
    product = catalog.api.product(**fields)
    form.goto(f"/products/{product['id']}")
    press(form, "Save")
    assert saved(catalog, form, {"Item": product["item"]}) == product


def test_a_form_without_the_answers_saves_nothing(catalog):
    product, admin = catalog.api.product(), Reader(catalog, "admin")
    fields = {it: product[it] for it in ("item", "name", "product_group_id")}
    fields |= {"defaults.seats": 7, "defaults.hosting": "machine", "csrf": admin.session.csrf}
    reply = admin.session.post(f"{catalog.url}/products/{product['id']}", fields)
    assert "Choose where the license runs." in reply.text
    assert catalog.api.get(f"products/{product['id']}")["defaults"] == product["defaults"]


def test_the_home_page_searches_and_shows_problems_and_activity(shop):
    api, today = shop.api, datetime.now(UTC).date()
    staff = Reader(shop, "staff")
    assert "Nothing needs your attention." in staff.text("/")
    dealer = api.post("resellers", name="Dealer")["id"]
    ours, idle = api.customer(name="Nord <AG>", reseller_id=dealer), api.customer(name="Nordlicht")
    product = api.product(item="Nordic CAD")
    renewing = api.ticket(product, ours, reference="PO-1", terms={"subscription": "anniversary"})
    ending = [api.ticket(terms={"expiration": str(today + timedelta(9 + it))}) for it in range(6)]
    api.post(f"tickets/{renewing['id']}/cancel")

    problems = staff.rows("/", "Needs attention")
    assert [it[0] for it in problems] == [it["item"] for it in ending[:5]]
    assert str(today + timedelta(8)) in problems[0][3]
    assert 'href="/overview"' in staff.html("/") and len(staff.rows("/overview")) == 6
    assert "Nothing needs" not in staff.text("/")
    activity = staff.rows("/", "Recent activity")
    assert activity[0] == ["Nordic CAD", "Nord <AG>", "Canceled", "PO-1", str(today)]
    assert activity[-1][2] == f"Bought 5 seats through {renewing['ends_on']}"
    assert len(activity) == 8

    assert [it[0] for it in staff.rows("/?q=nord")] == [
        "Nordlicht",
        "Nord <AG>",
        *["Nordic CAD"] * 2,
    ]
    assert f'href="/customers/{idle["id"]}"' in staff.html("/?q=nord")
    for text in ("PO-1", renewing["code"]):
        assert page(renewing) in staff.html(f"/?q={text}")
    assert not staff.rows("/?q=%25") and not staff.rows("/?q='")
    reseller = Reader(shop, "reseller", reseller_id=dealer)
    assert {it[1] for it in reseller.rows("/")} == {"Nord <AG>"}
    assert "Nordlicht" not in reseller.text("/?q=nord")


def test_public_trials_stay_out_of_the_recent_activity(shop, tmp_path):
    sold = shop.api.ticket(terms={"hosting": "machine"})
    trial = shop.api.product(defaults={"hosting": "machine", "trial_days": 9}, public_trial=True)
    laptop(shop, sold, tmp_path, "pc").run("local", "trial", trial["name"], "--portal", shop.url)
    assert [it[0] for it in Reader(shop, "staff").rows("/")] == [sold["item"]]


def test_the_invoice_groups_by_customer_and_says_what_it_adds_up(shop, tmp_path):
    api, today = shop.api, str(datetime.now(UTC).date())
    staff, path = Reader(shop, "staff"), "/reports/invoice"
    assert "nothing to invoice" in staff.text(path)
    first, namesake = (api.customer(name="Beta", reference=it) for it in ("C-1", "C-2"))
    yearly = {"hosting": "machine", "subscription": "anniversary", "machines": 27}
    machines = api.ticket(api.product(defaults=yearly), first, reference="PO-27")
    assert "1 row. The portal knows only royalties" in staff.text(path)
    for customer, royalty, currency in [(first, 5, "EUR"), (namesake, 10, "JPY")]:
        terms = {"hosting": "machine", "units": 100}
        product = api.product(defaults=terms, royalty=royalty, currency=currency)
        ticket = api.ticket(product, customer, reference=f"PO-{currency}")
        user = laptop(shop, ticket, tmp_path, currency.lower())
        user.run("units", "consume", product["name"], 33)
        user.run("local", "sync")

    text, markup = staff.text(path), staff.html(path)
    assert "Royalties only: 1.65 EUR and 330 JPY. This leaves out 3 rows of 5" in text
    _, own, other = text.split("Customer number")
    assert "Royalties only: 1.65 EUR. This leaves out 2 rows of 3" in own
    assert "Royalties only: 330 JPY. This leaves out 1 row of 2" in other
    rows = staff.rows(path)
    period = [today, machines["ends_on"]]
    assert rows[0][:8] == [machines["item"], today, "sale", "PO-27", "27 machines", *period, ""]
    assert rows[2][2:5] == ["use", "PO-EUR", "33 units"] and rows[2][7] == "1.65 EUR"
    for link in (page(machines), f"/customers/{first['id']}", f"/customers/{namesake['id']}"):
        assert f'href="{link}"' in markup
    header = staff.html(f"{path}?format=csv").splitlines()[0]
    assert header.endswith(",note,line_id") and "customer_id" not in api.get(path[1:])["rows"][0]

    # The sums also cover the rows that do not fit the page.
    line = "booked_on, kind, ticket_id, product_id, item, customer_id, customer, quantity, unit"
    shop.sql(f"""INSERT INTO sales ({line}, billed, terms_json)
        WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 600)
        SELECT {line}, billed, terms_json FROM n, sales WHERE id = 1""")
    text = staff.text(path)
    assert "1.65 EUR and 330 JPY. This leaves out 603 rows of 605" in text
    assert "shows 500 of 605 rows" in text and len(staff.rows(path)) == 500


def test_a_ticket_shows_its_customer_units_and_history(shop, tmp_path):
    api = shop.api
    ticket = api.ticket(api.product(defaults={"hosting": "machine", "units": 100}))
    staff, path = Reader(shop, "staff"), f"tickets/{ticket['id']}"
    assert f'href="/customers/{ticket["customer_id"]}"' in staff.html(page(ticket))
    assert staff.facts(page(ticket))["Units left"] == "100 of 100; no use reported"
    user = laptop(shop, ticket, tmp_path, "anna-pc")
    user.run("units", "consume", ticket["product"], 30)
    user.run("local", "deactivate", ticket["product"])
    assert staff.facts(page(ticket))["Units left"] == "70 of 100 at the last report"
    api.post(f"{path}/refill", units=50)
    laptop(shop, ticket, tmp_path, "bert-pc")
    assert staff.facts(page(ticket))["Units left"] == "120 of 150 at the last report"
    api.call("PATCH", path, json={"terms": {"moves": 3}})
    dealer = api.post("resellers", name="Dealer")["id"]
    api.post(f"{path}/customer", customer_id=api.customer(name="<i>", reseller_id=dealer)["id"])
    assert [it[1] for it in staff.rows(page(ticket), "History")] == [
        f"Transferred from {ticket['customer']} to <i>",
        "Moves: none → 3",
        f"Activated {ticket['product']} on bert-pc",
        "Added 50 units",
        "Deactivated on anna-pc",
        f"Activated {ticket['product']} on anna-pc",
        "Created the ticket",
    ]
    reseller = Reader(shop, "reseller", reseller_id=dealer)
    for address in (page(ticket), f"{page(ticket)}/history"):
        text = reseller.text(address)
        assert "Transferred in 1 machine" in text
        assert not any(it in text for it in (ticket["customer"], "-pc", "admin@localhost"))
    for _ in range(5):
        api.post(f"{path}/code")
    assert len(staff.rows(page(ticket), "History")) == 10
    assert len(staff.rows(f"{page(ticket)}/history")) == 12


def test_the_vendors_pages_fit_a_phone(catalog, chromium):
    end = datetime.now(UTC).date() + timedelta(9)
    ticket = catalog.api.ticket(terms={"expiration": str(end), "units": 5}, reference="PO-1")
    with new_tab(chromium, catalog.url) as tab:
        accept(tab, catalog.json("admin", "phone@example.com")["path"])
        pages = {"home": "/", "search": "/?q=c", "invoice": "/reports/invoice"}
        for name, path in (pages | {"ticket": page(ticket), "questions": "/products/new"}).items():
            tab.goto(path)
            inspect(tab, f"vendor-{name}")
        submit(tab, "Continue", {"Runs on": SERVER, "Sold as": "Subscription"})
        inspect(tab, "vendor-product")
