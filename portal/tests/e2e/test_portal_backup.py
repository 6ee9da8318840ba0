"""`trine-portal backup` and `restore`, also between the two kinds of database."""

import gzip
import json
import sqlite3
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from threading import Event

import pytest
from portal_fixtures import Api, Portal
from test_portal_roles import sign_in

pytest_plugins = ["portal_fixtures"]

FIXTURES = Path(__file__).parents[3] / "cli/tests/fixtures"
BOOKS = Path(__file__).with_name("books")


def released(home, release="0.1.1"):
    """A portal with the SQLite database that a release wrote."""
    portal = Portal(home)
    portal.dir.mkdir(parents=True)
    packed = (FIXTURES / release / "portal/portal.sqlite.gz").read_bytes()
    (portal.dir / "portal.sqlite").write_bytes(gzip.decompress(packed))
    return portal


def contents(portal):
    """Every table of an SQLite portal, without what backups and restores add."""
    with closing(sqlite3.connect(portal.dir / "portal.sqlite")) as db:
        names = db.execute("SELECT name FROM sqlite_master WHERE type = 'table'").fetchall()
        rows = {name: db.execute(f"SELECT * FROM {name}").fetchall() for (name,) in names}
    del rows["_sqlx_migrations"], rows["sqlite_sequence"]
    return {name: [it for it in rows[name] if "portal/0" not in it] for name in rows}


def test_every_row_moves_to_postgresql_and_back(tmp_path, postgres):
    first, second = released(tmp_path / "first"), Portal(tmp_path, postgres())
    third = Portal(tmp_path / "third")
    with first:
        api = first.api
        hook = api.post("webhooks", url=f"{first.url}/unused", disabled=True)
        api.put("branding", name="Acme")
        ticket = api.ticket(customer=api.customer(name="007 '\"\\ $1 ü 🙂"), reference="12")
        api.post(f"tickets/{ticket['id']}/suspend")
    first.sql("""WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 2000)
        INSERT INTO customers (name) SELECT i FROM n""")
    before = contents(first)
    first.sql("CREATE TABLE of_another_program (x REAL)")

    first.run("backup", tmp_path / "one")
    assert (tmp_path / "one").stat().st_mode & 0o077 == 0
    second.run("restore", tmp_path / "one")
    second.run("backup", tmp_path / "two")
    third.run("restore", tmp_path / "two")
    after = contents(third)
    assert len(after["restores"]) == 2
    assert after | {"restores": []} == before

    keys = """SELECT conname, pg_get_constraintdef(oid) FROM pg_constraint
        WHERE contype = 'f' ORDER BY 1"""
    with second, Portal(tmp_path, postgres()) as fresh:
        assert second.sql(keys) == fresh.sql(keys)
        moved = Api(second, api.key)
        assert moved.ticket()["id"] > ticket["id"] + 10_000
        assert moved.get(f"webhooks/{hook['id']}")["pending"]
        actions = [it["action"] for it in moved.get("audit-log", subject="portal/0")["items"]]
        assert actions == ["portal.backup", "portal.restore"]


@pytest.mark.parametrize(
    ("release", "schema"),
    [("0.1.1", 2), ("0.1.2", 9), ("0.1.3", 12), ("0.1.4", 14), ("0.1.5", 17)],
)
def test_a_released_database_migrates(tmp_path, new_database, release, schema):
    old, new = released(tmp_path / "old", release), Portal(tmp_path, new_database())
    before = contents(old)
    assert old.json("backup", tmp_path / "backup")["schema"] == schema
    assert contents(old) == before
    new.run("restore", tmp_path / "backup")
    with new:
        api = Api(new, (FIXTURES / release / "portal.key").read_text().strip())
        [ticket] = api.get("tickets", reference="activated")["items"]
        signed = api.post(f"tickets/{ticket['id']}/license")["license"]
        assert signed == (FIXTURES / release / "portal.license").read_text()
        api.post(f"tickets/{ticket['id']}/revoke")
        assert api.post(f"tickets/{ticket['id']}/license")["license"] != signed
        unconfirmed = new.api.get("overview")["unconfirmed"]
        assert [it["ticket_id"] for it in unconfirmed] == [ticket["id"]]


def test_the_backup_of_0_1_5_keeps_its_addresses_and_alerts(tmp_path):
    portal = Portal(tmp_path)
    portal.run("restore", FIXTURES / "0.1.5/portal.backup")
    rows = contents(portal)
    assert [it[2] for it in rows["addresses"]] == ["tess@example.com"]
    assert [it[3] for it in rows["alerts"]] == ["copy_returned"]


@pytest.mark.parametrize("source", ["0.1.1", "0.1.2", "0.1.3", "0.1.4", "history"])
def test_past_reports_read_as_they_did_in_0_1_4(tmp_path, new_database, source):
    """`history` has 170 random changes of 14 tickets. Some of its lines were then edited to be
    those of a public trial, a recovery or 0.1.3. The code of 0.1.4 wrote it, and all the reports.
    """
    portal, backup = Portal(tmp_path, new_database()), tmp_path / "backup"
    if source == "history":
        backup.write_bytes(gzip.decompress((BOOKS / "history.backup.gz").read_bytes()))
    else:
        released(tmp_path / "old", source).run("backup", backup)
    portal.run("restore", backup)
    recorded = json.loads(gzip.decompress((BOOKS / "reports.json.gz").read_bytes()))[source]
    with portal:
        for query, rows in recorded.items():
            present = portal.api.get(f"reports/{query}")["rows"]
            assert [{k: v for k, v in it.items() if k != "line_id"} for it in present] == rows, (
                query
            )


def test_a_backup_during_sales_is_one_snapshot(portal, tmp_path):
    product, customer, done = portal.api.product(), portal.api.customer(), Event()
    portal.api.ticket(product, customer)

    def sell():
        while not done.is_set():
            portal.api.ticket(product, customer)

    with ThreadPoolExecutor() as pool:
        selling = [pool.submit(sell) for _ in "ab"]
        try:
            portal.run("backup", tmp_path / "backup")
        finally:
            done.set()
        assert [it.result() for it in selling] == [None, None]
    copy = Portal(tmp_path)
    copy.run("restore", tmp_path / "backup")
    rows = contents(copy)
    created = [it for it in rows["audit_log"] if "ticket.create" in it]
    assert len(created) == len(rows["tickets"]) == len(rows["sales"]) > 0


def test_a_damaged_file_or_a_used_target_is_refused(portal, tmp_path, new_database):
    portal.api.customer(name="Example")
    good, bad = tmp_path / "good", tmp_path / "bad"
    portal.run("backup", good)
    whole = good.read_bytes()
    assert "--force" in portal.run("backup", good, code=2).stderr and good.read_bytes() == whole
    portal.run("backup", good, "--force")

    target, lines = Portal(tmp_path, new_database()), whole.splitlines(keepends=True)
    for content, message in [
        (b"", "not a portal backup"),
        (gzip.compress(whole), "not a portal backup"),
        (whole[: len(whole) // 2], "damaged"),
        (b"".join(lines[:-1]), "damaged"),
        (whole.replace(b"Example", b"Exbmple"), "damaged"),
        (whole + whole, "damaged"),
    ]:
        bad.write_bytes(content)
        assert message in json.loads(target.run("restore", bad, code=2).stderr)["error"]["message"]
    assert not target.dir.exists()
    assert "no portal" in target.run("backup", tmp_path / "none", code=2).stderr

    before = portal.api.get("audit-log")
    assert "not empty" in portal.run("restore", good, code=2).stderr
    assert portal.api.get("audit-log") == before
    target.run("restore", good)


def test_a_restore_names_and_suspends_access_that_may_have_been_removed(tmp_path, new_database):
    with Portal(tmp_path / "old") as old:
        staff = old.api.user("staff")
        buyer = old.api.user("customer-admin", customer_id=old.api.customer()["id"])
        key = old.api.post("keys", name="shop", scopes=["tickets:read"])
        old.run("backup", tmp_path / "backup")
        old.api.call("DELETE", f"keys/{key['id']}")
    new = Portal(tmp_path, new_database())
    access = new.json("restore", tmp_path / "backup", "--suspend-access")["access"]
    assert [it["name"] for it in access["keys"] if it["suspended"]] == ["tests", "shop"]
    users = {it["email"]: it["suspended"] for it in access["users"]}
    assert users == {"admin@localhost": True, staff["email"]: True, buyer["email"]: False}
    new.run("admin", "admin@localhost")
    with new:
        shop = Api(new, key["secret"])
        assert "suspended" in shop.get("tickets", 401)["message"]
        assert new.api.get(f"users/{staff['id']}")["disabled"]
        session = sign_in(new, new.api.user("admin"))
        assert session.post(f"{new.url}/keys/{key['id']}/reinstate", {"csrf": session.csrf}).ok
        shop.get("tickets")


def test_a_database_that_its_provider_restored_repeats_no_id(tmp_path, new_database):
    portal = Portal(tmp_path, new_database())
    assert "no portal" in portal.run("restore", "--in-place", code=2).stderr
    with portal:
        ticket = portal.api.ticket()
        portal.stop()
        assert portal.json("restore", "--in-place")["access"]["keys"][0]["name"] == "tests"
        portal.start()
        assert portal.api.ticket()["id"] > ticket["id"] + 10_000
        (entry,) = portal.api.get("audit-log", subject="portal/0")["items"]
        assert entry["action"] == "portal.restore"
