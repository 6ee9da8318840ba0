"""Importing and exporting sales as CSV."""

import base64
import re
import subprocess
import uuid
from datetime import date, timedelta

import pytest
from portal_fixtures import Portal

from conftest import eventually, free_port

pytest_plugins = ["portal_fixtures"]

KEY = "7KQ2-M9XD-4TVB-R8WC"


def day(ahead):
    return str(date.today() + timedelta(days=ahead))


SALES = f"""key,customer,customer_reference,user,item,seats,subscription,\
renew_on_payment,paid_through,status,ticket.Old ID
{KEY},Müller GmbH,007,it@example.com,CAD,12,,,{day(200)},,=1+1
ACME-2019-PRO-000101,Müller GmbH,007,it@example.com,CAD,,none,,,,
ACME-2019-PRO-000102,Beta,,,CAD,,,yes,{day(5)},,
{{3F2504E0-4F89-41D3-9A0C-0305E82C3301}},Beta,,,CAD,,,,{day(-400)},expired,
4711,Beta,,,CAD,,none,,{day(9)},revoked,
"""


def add_item(portal):
    portal.api.product(item="CAD", defaults={"seats": 1, "subscription": "anniversary"})


def upload(portal, content, expect=None, **options):
    content = content if isinstance(content, bytes) else content.encode()
    return portal.api.post("import", expect, file=base64.b64encode(content).decode(), **options)


def export(portal):
    return portal.api.request("GET", "export").content


@pytest.fixture
def shop(tmp_path, new_database):
    flags = ["--smtp", f"smtp://127.0.0.1:{free_port()}?tls=none", "--mail-from", "a@example.com"]
    with Portal(tmp_path, new_database(), flags) as portal:
        add_item(portal)
        yield portal


def test_a_number_that_another_customer_has_is_refused(shop):
    shop.api.customer(name="Alpha", reference="007")
    assert "Alpha has this number" in upload(shop, SALES, 422)["fields"][0]["message"]


def test_an_import_sells_nothing_and_its_tickets_go_on(shop, tmp_path):
    api, file = shop.api, tmp_path / "sales.csv"
    file.write_text(SALES)
    api.post("webhooks", url=f"http://127.0.0.1:{free_port()}/")
    checked = shop.json("import-sales", file, "--dry-run")
    assert [checked[it] for it in ("tickets", "customers", "guessable_lines")] == [5, 2, [3, 4, 6]]
    assert not api.get("customers")["items"]
    assert shop.json("import-sales", file) == checked | {"dry_run": False}
    tickets = api.get("tickets")["items"][::-1]
    assert [(it["status"], it["ends_on"]) for it in tickets] == [
        ("active", day(200)),
        ("active", None),
        ("active", day(5)),
        ("expired", day(-400)),
        ("revoked", None),
    ]
    assert tickets[4]["terms"] == {"seats": 1, "expiration": day(10)}
    assert {it["kind"] for it in api.get("reports/sales")["rows"]} == {"import"}
    assert [it["title"] for it in api.get("messages")["items"]] == [
        "portal.import_sales",
        "webhook.create",
    ]
    for typed in (KEY, KEY.lower().replace("-", " "), f"License key: {KEY}"):
        assert api.get("tickets", q=typed)["items"] == tickets[:1]

    api.post(f"tickets/{tickets[0]['id']}/code")
    log = api.get("audit-log")
    assert upload(shop, SALES)["skipped"] == upload(shop, export(shop))["skipped"] == 5
    assert api.get("audit-log") == log and not api.get("tickets", q=KEY)["items"]
    assert "another customer" in upload(shop, f"key,customer,item\n{KEY},Gamma,CAD", 422)["message"]

    api.post(f"tickets/{tickets[2]['id']}/renew", paid_through=day(370))
    shop.start(at=day(180))
    renewals = api.get("reports/renewals")["rows"]
    assert [(it["starts_on"], it["seats"]) for it in renewals] == [(day(6), 1), (day(201), 12)]


def test_spreadsheet_files_and_the_export_give_the_same_tickets(tmp_path):
    def through_portal(name, content):
        with Portal(tmp_path / name) as portal:
            add_item(portal)
            upload(portal, content)
            return export(portal)

    expected = through_portal("plain", SALES)
    assert "Müller GmbH" in expected.decode() and b",'=1+1" in expected
    german = re.sub(r"(\d{4})-(\d\d)-(\d\d)", r"\3.\2.\1", SALES).replace(",", ";")
    for name, content in {
        "export": expected,
        "german": f"Sales;;\n\n{german};;\n".replace("\n", "\r\n").encode("cp1252"),
        "marked": f"sep=;\n{german};;\n;;\n".replace("\n", "\r\n").encode("utf-8-sig"),
        "unicode": SALES.replace(",", "\t")
        .replace("paid_through", "Paid Through")
        .encode("utf-16"),
    }.items():
        assert through_portal(name, content) == expected, name


def test_all_bad_rows_are_named_and_nothing_is_imported(shop):
    bad = [
        ("key", f"1.23457E+15,a,CAD,1,{day(9)}"),
        ("key", f"{KEY.lower()},a,CAD,1,{day(9)}"),
        ("item", f"k1,a,CAM,1,{day(9)}"),
        ("seats", f"k2,a,CAD,1.000,{day(9)}"),
        ("paid_through", f"k3,a,CAD,1,3/4/{date.today().year + 1}"),
        ("paid_through", f"k4,a,CAD,1,{day(-9)}"),
        ("row", f"k5,Beta, Inc.,CAD,1,{day(9)}"),
        ("customer", f"k6,,CAD,1,{day(9)}"),
    ]
    good = f"key,customer,item,seats,paid_through\n{KEY},a,CAD,1,{day(9)}\n"
    errors = upload(shop, good + "\n".join(row for _, row in bad), 422)["fields"]
    assert [it["field"] for it in errors] == [f"line {n}, {it[0]}" for n, it in enumerate(bad, 3)]
    assert (
        "column seat: Did you mean seats?"
        in upload(shop, good.replace("seats", "seat"), 422)["message"]
    )
    czech = good.replace(",a,", ",Jiří Dvořák,").encode("cp1250")
    assert '"Jiří" in windows-1250' in upload(shop, czech, 422)["message"]
    assert not shop.api.get("customers")["items"]


def test_an_extra_column_is_ignored_and_named(shop, tmp_path):
    file = tmp_path / "sales.csv"
    file.write_text(f"key,customer,item,Remarks,seats,paid_through\n{KEY},a,CAD,Call,7,{day(9)}\n")
    assert upload(shop, file.read_text(), dry_run=True)["ignored_columns"] == ["remarks"]
    command = [*(it for it in shop.command if it != "--json"), "import-sales", file]
    assert b"Ignored columns: remarks." in subprocess.check_output(command, env=shop.env)
    assert b",7," in export(shop) and b"Call" not in export(shop)


def test_a_killed_import_is_completed_by_repeating_it(tmp_path):
    rows = [f"{uuid.uuid4()},Customer {n % 7},CAD,none" for n in range(800)]
    (tmp_path / "sales.csv").write_text("\n".join(["key,customer,item,subscription", *rows]))
    with Portal(tmp_path) as portal:
        add_item(portal)
        with subprocess.Popen([*portal.command, "import-sales", tmp_path / "sales.csv"]) as process:
            eventually(lambda: portal.api.get("customers")["items"])
            process.kill()
        outcome = portal.json("import-sales", tmp_path / "sales.csv")
        assert outcome["skipped"] >= 250 and not outcome["guessable_lines"]
        assert export(portal).count(b"Customer") == 800
        assert len(portal.api.get("customers")["items"]) == 7


def test_buyers_with_one_name_and_different_addresses_are_reported(shop):
    def namesakes(*rows):
        lines = [f"{uuid.uuid4()},J. Smith,CAD,none,{row}" for row in rows]
        header = "key,customer,item,subscription,user,customer_reference"
        return upload(shop, "\n".join([header, *lines]))["namesake_lines"]

    assert namesakes("a@example.com", "A@example.com", "b@example.com", "c@example.com,7") == [4]
    assert namesakes("d@example.com") == [2]
    assert namesakes("a@example.com") == []
