"""Runs `trine-portal` on SQLite or PostgreSQL.

A test file gets the fixtures with `pytest_plugins = ["portal_fixtures"]`.
That imports this module too late for rewriting assertions: PYTEST_DONT_REWRITE.
"""

import json
import os
import shutil
import signal
import sqlite3
import subprocess
import tempfile
import uuid
from contextlib import closing, contextmanager
from pathlib import Path

import pytest
import requests

from conftest import TRINE, eventually, read_json

PORTAL = TRINE.with_name("trine-portal")
AREAS = ("catalog", "customers", "tickets", "reports")
SCOPES = [f"{area}:{verb}" for area in AREAS for verb in ("read", "write")]
SCOPES += ["audit:read", "access"]


def unique(prefix):
    return f"{prefix}-{uuid.uuid4().hex[:10]}"


def psql(url, sql):
    command = ["psql", "-XqAt", "-v", "ON_ERROR_STOP=1", url]
    return subprocess.check_output(command, input=sql, text=True)


@contextmanager
def postgres_server(port=None):
    """Runs PostgreSQL on a Unix socket and any `port`. Yields a function that adds a database."""
    initdb = shutil.which("initdb") or max(Path("/usr/lib/postgresql").glob("*/bin/initdb"))
    tools = Path(initdb).resolve().parent
    with tempfile.TemporaryDirectory(prefix="trine-pg-") as home:
        options = {"cwd": home, "stdout": subprocess.DEVNULL}
        if os.getuid() == 0:  # PostgreSQL refuses to run as root.
            options["user"] = "nobody"
            shutil.chown(home, "nobody")
        flags = ["-U", "portal", "-A", "trust", "--locale", "C.UTF-8", "--no-sync"]
        subprocess.run([initdb, *flags, "data"], check=True, **options)
        url = f"postgres:///{{}}?user=portal&host={home}{f'&port={port}' if port else ''}".format

        def create():
            name = unique("portal")
            psql(url("postgres"), f'CREATE DATABASE "{name}"')
            return url(name)

        command = [tools / "postgres", "-D", "data", "-k", home, "-h", ""]
        command += ["-h", "127.0.0.1", "-p", str(port)] if port else []
        with subprocess.Popen([*command, "--log_min_messages=fatal"], **options) as server:
            try:
                ready = [tools / "pg_isready", "-qd", url("postgres")]
                eventually(lambda: subprocess.call(ready) == 0)
                yield create
            finally:
                server.send_signal(signal.SIGQUIT)  # Skips the final checkpoint.


class Api:
    """Calls the API with one key. Paths are relative to /v1/."""

    def __init__(self, portal, key):
        self.portal, self.key = portal, key

    def request(self, method, path, headers=None, **options):
        headers = {"Authorization": f"Bearer {self.key}"} | (headers or {})
        url = f"{self.portal.url}/v1/{path}"
        return requests.request(method, url, headers=headers, timeout=60, **options)

    def call(self, method, path, expect=None, **options):
        """Checks for success or the status `expect`, and returns the JSON."""
        reply = self.request(method, path, **options)
        assert reply.status_code == expect if expect else reply.ok, (method, path, reply.text)
        return reply.json() if reply.content else None

    def get(self, path, expect=None, **params):
        return self.call("GET", path, expect, params=params)

    def post(self, path, expect=None, **body):
        return self.call("POST", path, expect, json=body)

    def put(self, path, expect=None, **body):
        return self.call("PUT", path, expect, json=body)

    def product(self, **fields):
        """Creates a product in a new group, by default with five seats."""
        group, name = self.post("product-groups", name=unique("group")), unique("cad")
        usual = {"item": name, "name": name, "defaults": {"seats": 5}, "unrestricted": True}
        return self.post("products", product_group_id=group["id"], **usual | fields)

    def customer(self, **fields):
        return self.post("customers", **{"name": unique("customer")} | fields)

    def user(self, role, **fields):
        return self.post("users", role=role, **{"email": unique(role) + "@example.com"} | fields)

    def ticket(self, product=None, customer=None, **fields):
        product, customer = product or self.product(), customer or self.customer()
        return self.post("tickets", product_id=product["id"], customer_id=customer["id"], **fields)

    def acting_as(self, user, scopes=SCOPES):
        key = self.post("keys", name="test", user_id=user["id"], scopes=scopes)
        return Api(self.portal, key["secret"])


class Portal:
    """A portal that serves within a `with` block. `api` acts as its administrator.

    It trusts X-Forwarded-For, so a test can exhaust the rate limit of an address of its own.
    """

    def __init__(self, home, database=None, flags=()):
        self.dir, self.database, self.flags = Path(home) / "portal data", database, flags
        self.env = {name: it for name, it in os.environ.items() if not name.startswith("TRINE_")}
        self.env["TRINE_VENDOR_PASSPHRASE"] = "development"
        self.command = [PORTAL, "--json", "--dir", self.dir]
        self.command += ["--database", database] if database else []
        self.url, self.process, self.api = "http://127.0.0.1:0", None, None

    def __enter__(self):
        try:
            self.start()
            self.api = Api(self, self.json("key", "tests", "--scope", ",".join(SCOPES))["secret"])
        except BaseException:
            self.stop()
            raise
        return self

    def __exit__(self, *_):
        self.stop()

    def start(self, *flags, at=None):
        """Starts or restarts on the same port, with the clock at `at` (UTC) if given."""
        self.stop()
        env = self.env
        if at:
            env = env | {
                "LD_PRELOAD": str(next(Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"))),
                "FAKETIME": f"@{at}" if " " in str(at) else f"@{at} 12:00:00",
                "FAKETIME_DONT_FAKE_MONOTONIC": "1",
                "TZ": "UTC",
            }
        flags = ["--listen", self.url.split("//")[1], "--trusted-proxy", "127.0.0.1", *flags]
        command = [*self.command, "serve", *self.flags, *flags]
        self.process = subprocess.Popen(command, env=env, stdout=subprocess.PIPE, text=True)
        ready = read_json(self.process.stdout)
        self.url, self.setup_link = ready["url"], ready["setup_link"]

    def stop(self):
        if self.process:
            with self.process:
                self.process.terminate()

    def run(self, *args, code=0):
        options = {"env": self.env, "text": True, "timeout": 120, "capture_output": True}
        done = subprocess.run([*self.command, *args], check=False, **options)
        assert done.returncode == code, (args, done.stdout, done.stderr)
        return done

    def json(self, *args):
        return json.loads(self.run(*args).stdout)

    def sql(self, statement):
        """Runs one statement on the database, and returns its rows as text."""
        if self.database:
            return psql(self.database, statement)
        with closing(sqlite3.connect(self.dir / "portal.sqlite", timeout=60)) as db, db:
            return str(db.execute(statement).fetchall())


@pytest.fixture(scope="session")
def postgres():
    with postgres_server() as create:
        yield create


@pytest.fixture(scope="module", params=["sqlite", "postgres"])
def new_database(request):
    """A function that returns the `database` of a new Portal. Runs a test on both kinds."""
    return request.getfixturevalue("postgres") if request.param == "postgres" else lambda: None


@pytest.fixture(scope="module")
def portal(tmp_path_factory, new_database):
    """One portal for each test file and kind of database."""
    with Portal(tmp_path_factory.mktemp("portal"), new_database()) as running:
        yield running
