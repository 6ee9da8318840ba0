"""The portal behind PgBouncer, and over a network that loses PostgreSQL's replies."""

import os
import shutil
import socket
import socketserver
import subprocess
import tempfile
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path
from threading import Event, Thread
from urllib.parse import parse_qs, urlsplit

import pytest
import requests
from portal_fixtures import Portal, psql

from conftest import eventually, free_port

pytest_plugins = ["portal_fixtures"]


def parts(url):
    """The socket directory and the name of a test database."""
    return parse_qs(urlsplit(url).query)["host"][0], urlsplit(url).path[1:]


def health(portal):
    return requests.get(f"{portal.url}/healthz", timeout=60).status_code


@contextmanager
def pgbouncer(database, mode):
    """Yields the URL of `database` through PgBouncer with default settings."""
    (host, name), port = parts(database), free_port()
    with tempfile.TemporaryDirectory(prefix="trine-pgbouncer-") as home:
        Path(home, "users").write_text('"portal" ""\n')
        Path(home, "config").write_text(
            f"[databases]\n{name} = host={host}\n"
            f"[pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {port}\nunix_socket_dir =\n"
            f"auth_type = trust\nauth_file = users\npool_mode = {mode}\nserver_round_robin = 1\n"
        )
        options = {"cwd": home}
        if os.getuid() == 0:  # PgBouncer refuses to run as root.
            options["user"] = "nobody"
            shutil.chown(home, "nobody")
        url = f"postgres://portal@127.0.0.1:{port}/{name}"
        program = shutil.which("pgbouncer") or "/usr/sbin/pgbouncer"
        with subprocess.Popen([program, "-q", "config"], **options) as process:
            try:
                eventually(lambda: subprocess.call(["pg_isready", "-qd", url]) == 0)
                yield url
            finally:
                process.kill()


@pytest.mark.parametrize("mode", ["session", "transaction"])
def test_two_portals_share_pgbouncer(tmp_path, postgres, mode):
    database = postgres()
    with (
        pgbouncer(database, mode) as url,
        Portal(tmp_path, url) as first,
        Portal(tmp_path, url) as second,
    ):
        path = f"tickets/{first.api.ticket(terms={'units': 1})['id']}"

        def refill(portal):
            portal.api.post(f"{path}/refill", units=1)
            portal.api.post(f"{path}/refill", 422)
            portal.api.get("tickets")

        with ThreadPoolExecutor(6) as pool:
            list(pool.map(refill, [first, second] * 12))
        assert second.api.get(path)["terms"]["units"] == 25
        assert health(first) == 200
        # Each import gives its prepared statements the same names.
        first.api.product(item="OLD")
        for key in ("first-key", "second-key"):
            (tmp_path / "sales.csv").write_text(f"key,customer,item\n{key},Buyer,OLD\n")
            first.run("import-sales", tmp_path / "sales.csv")
        assert psql(url, "SELECT COUNT(*) FROM pg_prepared_statements").strip() == "0"
        # Other users of the pooled sessions inherit nothing.
        assert psql(url, "SHOW lock_timeout").strip() == "0"
        locks = "SELECT COUNT(*) FROM pg_locks WHERE locktype = 'advisory'"
        eventually(lambda: psql(database, locks).strip() == "0")


@contextmanager
def lossy_network(database):
    """Yields a URL and `lose`. After `lose(text)`, the next writer that sends `text` gets no
    further replies, and stays open. `lose` returns an event that is set when that happens."""
    (host, name), armed = parts(database), {}

    def lose(text):
        return armed.setdefault(text, Event())

    class Handler(socketserver.BaseRequestHandler):
        deaf = writes = False

        def handle(self):
            with socket.socket(socket.AF_UNIX) as server, suppress(OSError):
                server.connect(f"{host}/.s.PGSQL.5432")
                self.request.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                Thread(target=self.reply, args=[server], daemon=True).start()
                while data := self.request.recv(65536):
                    self.writes |= b"pg_advisory_xact_lock" in data
                    for text in [it for it in list(armed) if self.writes and it in data]:
                        self.deaf = True
                        armed.pop(text).set()
                    server.sendall(data)
                server.shutdown(socket.SHUT_RDWR)

        def reply(self, server):
            with suppress(OSError):
                while data := server.recv(65536):
                    if not self.deaf:
                        self.request.sendall(data)

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Handler) as proxy:
        proxy.daemon_threads = True
        Thread(target=proxy.serve_forever).start()
        try:
            yield f"postgres://portal@127.0.0.1:{proxy.server_address[1]}/{name}", lose
        finally:
            proxy.shutdown()


@pytest.mark.parametrize("statement", [b"WHERE due_on <=", b"COMMIT\0"])
def test_renewals_resume_after_a_lost_reply(tmp_path, postgres, statement):
    with lossy_network(postgres()) as (url, lose), Portal(tmp_path, url) as portal:
        ticket = portal.api.ticket(terms={"subscription": "anniversary"})
        assert lose(statement).wait(60)
        eventually(lambda: health(portal) == 503)
        portal.sql(f"UPDATE tickets SET due_on = starts_on WHERE id = {ticket['id']}")
        eventually(lambda: portal.api.get(f"tickets/{ticket['id']}")["ends_on"] > ticket["ends_on"])
        eventually(lambda: health(portal) == 200)
        portal.api.customer()


def test_a_lost_reply_to_a_rollback_frees_the_writer(tmp_path, postgres):
    with lossy_network(postgres()) as (url, lose), Portal(tmp_path, url) as portal:
        lost = lose(b"ROLLBACK\0")
        portal.api.post("customers", 422, name="")
        assert lost.wait(60)
        portal.api.customer()


def test_a_database_that_refuses_writes_is_unhealthy_until_the_failover_ends(tmp_path, postgres):
    with Portal(tmp_path, postgres()) as portal:
        name = parts(portal.database)[1]
        portal.sql(f"""ALTER DATABASE "{name}" SET default_transaction_read_only = on;
            SELECT pg_terminate_backend(pid) FROM pg_stat_activity
            WHERE datname = '{name}' AND pid <> pg_backend_pid()""")
        eventually(lambda: health(portal) == 503)
        portal.api.get("tickets")
        # Sessions keep their setting, as a connection to a standby keeps its server.
        reset = f'ALTER DATABASE "{name}" RESET default_transaction_read_only'
        portal.sql(f"SET default_transaction_read_only = off; {reset}")
        eventually(lambda: health(portal) == 200)
        portal.api.ticket()
