"""The portal's process: first start, recovery, its schema, and subscriptions over the years."""

import sqlite3
import subprocess
from contextlib import closing

import requests
from portal_fixtures import Api, Portal

from conftest import eventually

pytest_plugins = ["portal_fixtures"]


def test_subscriptions_renew_unless_canceled_in_time(tmp_path, new_database):
    with Portal(tmp_path, new_database()) as portal:
        api = portal.api

        def state(path):
            ticket = api.get(path)
            return ticket["status"], ticket["ends_on"]

        def sell(**terms):
            return f"tickets/{api.ticket(terms=terms)['id']}"

        portal.start(at="2031-03-15")
        kept, timely, late, resumed, revoked = (
            sell(subscription="calendar-year") for _ in range(5)
        )
        fiscal = sell(subscription="fiscal-year", fiscal_start_month=4, notice_days=7)
        fixed = sell(expiration="2031-12-02")
        assert state(fiscal) == ("active", "2031-03-31")
        assert api.get(kept)["cancel_by"] == "2031-12-01"

        portal.start(at="2031-12-01")
        api.post(f"{timely}/cancel")
        api.post(f"{resumed}/cancel")
        api.post(f"{revoked}/revoke")
        assert (state(kept), state(fixed)) == (("active", "2031-12-31"), ("active", None))

        portal.start(at="2031-12-01 23:59:57")
        eventually(lambda: state(kept) == ("active", "2032-12-31"))
        assert api.post(f"{late}/cancel")["ends_on"] == "2032-12-31"
        assert (state(timely), state(fixed)) == (("canceled", "2031-12-31"), ("expired", None))
        api.post(f"{resumed}/resume")

        portal.start(at="2034-01-01")
        assert state(kept) == state(resumed) == ("active", "2034-12-31")
        assert state(fiscal) == ("active", "2034-03-31")
        assert state(timely) == ("expired", "2031-12-31")
        assert state(late) == ("expired", "2032-12-31")
        assert state(revoked) == ("revoked", "2031-12-31")
        assert [
            (it["starts_on"], it["renewed_on"]) for it in api.get(f"{kept}/periods")["items"]
        ] == [
            ("2034-01-01", "2033-12-02"),
            ("2033-01-01", "2032-12-02"),
            ("2032-01-01", "2031-12-02"),
            ("2031-03-15", None),
        ]
        api.post(f"{timely}/resume", 409)
        api.post(f"{revoked}/resume", 409)
        assert api.call("PATCH", fixed, json={"terms": {"expiration": None}})["status"] == "active"
        backdated = api.ticket(starts_on="2032-02-29", terms={"subscription": "anniversary"})
        assert backdated["ends_on"] == "2034-02-28"


def test_a_newer_schema_is_refused(tmp_path, new_database):
    with Portal(tmp_path, new_database()) as portal:
        portal.sql("""INSERT INTO _sqlx_migrations SELECT 999, description, installed_on,
            success, checksum, execution_time FROM _sqlx_migrations WHERE version = 1""")
    assert "a newer trine-portal" in portal.run("serve", "--listen", "127.0.0.1:0", code=2).stderr


def test_the_command_line_recovers_an_administrator(tmp_path):
    assert "found no portal" in Portal(tmp_path).run("admin", "a@example.com", code=2).stderr
    with Portal(tmp_path) as portal:
        assert portal.setup_link.startswith(f"{portal.url}/invite?token=")
        assert all(path.stat().st_mode & 0o077 == 0 for path in portal.dir.iterdir())
        email = portal.api.user("admin", disabled=True)["email"]
        key = portal.json("key", "erp", "--user", email, "--scope", "audit:read")["secret"]
        Api(portal, key).get("audit-log", 401)
        portal.run("admin", email.upper())
        last = Api(portal, key).get("audit-log")["items"][0]
        assert (last["actor"], last["action"]) == ("command line", "user.invite")
        unknown = portal.run("key", "erp", "--user", "no@example.com", "--scope", "access", code=2)
        assert "no user no@example.com" in unknown.stderr


def test_an_online_backup_restores(tmp_path):
    restored = Portal(tmp_path / "restored")
    restored.dir.mkdir(parents=True)
    with Portal(tmp_path) as portal, closing(sqlite3.connect(portal.dir / "portal.sqlite")) as db:
        ticket = portal.api.ticket()
        db.execute("VACUUM INTO ?", [str(restored.dir / "portal.sqlite")])
    with restored:
        assert Api(restored, portal.api.key).get("tickets")["items"] == [ticket]


def test_a_public_url_needs_https(tmp_path):
    cert, key = tmp_path / "cert.pem", tmp_path / "key.pem"
    command = ["openssl", "req", "-x509", "-newkey", "ed25519", "-nodes", "-subj", "/CN=portal"]
    command += ["-addext", "subjectAltName=IP:127.0.0.1", "-out", cert, "-keyout", key]
    subprocess.run(command, check=True)
    with Portal(tmp_path) as portal:
        plain = portal.run("serve", "--listen", "127.0.0.1:0", "--url", "http://a.example", code=2)
        assert "must be https" in plain.stderr
        portal.start("--tls-cert", cert, "--tls-key", key)
        assert portal.url.startswith("https://")
        assert requests.get(f"{portal.url}/healthz", verify=cert, timeout=60).text == "ok\n"
