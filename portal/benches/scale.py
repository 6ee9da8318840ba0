"""Compares lists and activation at 1,000 and 100,000 tickets, on both databases.

cargo build --release -p trine -p trine-portal
TRINE_BIN=target/release/trine pytest -qs portal/benches/scale.py
"""

import base64
import os
import statistics
import tempfile
import time
from collections import defaultdict
from contextlib import ExitStack
from pathlib import Path

import pytest
import requests
from portal_fixtures import Portal

from conftest import Cluster

pytest_plugins = ["portal_fixtures"]
SIZES = (1_000, 100_000)
ROUNDS = int(os.environ.get("ROUNDS", "50"))


@pytest.fixture(scope="module")
def site():
    """A vendor directory and a cluster's request. The cluster stops before the measurement."""
    with tempfile.TemporaryDirectory(prefix="trine-") as home:
        with ExitStack() as stack:
            cluster = Cluster(Path(home), stack)
        request = Path(cluster.request["request"]).read_bytes()
        yield cluster.dir / "vendor", base64.b64encode(request).decode()


def fill(portal, sample, size):
    """Copies an activated ticket with SQL: 100 to a customer, each on a cluster of its own."""
    numbers = f"""WITH RECURSIVE numbers (n) AS
        (SELECT 100 UNION ALL SELECT n + 1 FROM numbers WHERE n < {size + 99})"""
    ticket = """product_id, admins_only_flag, terms_json, delivery, created_at, starts_on,
        ends_on, cancel_by, due_on"""
    revision = "serial, line_json, firm_key_id"
    for statement in (
        f"""INSERT INTO customers (id, name) {numbers}
        SELECT n, 'Customer ' || n FROM numbers WHERE n % 100 = 0""",
        f"""INSERT INTO tickets (code, reference, cluster, customer_id, {ticket}) {numbers}
        SELECT 'code' || n, 'order-' || n, 'cluster' || n, 100 + n % {size // 100} * 100, {ticket}
        FROM numbers, tickets WHERE id = {sample}""",
        f"""INSERT INTO revisions (ticket_id, license, {revision})
        SELECT t.id, '1:2:' || t.id, {revision} FROM tickets t, revisions
        WHERE ticket_id = {sample} AND t.id > {sample}""",
        """INSERT INTO audit_log (created_at, actor, action, subject, detail_json)
        SELECT created_at, 'shop', 'ticket.create', 'ticket/' || id, terms_json FROM tickets""",
    ):
        portal.sql(statement)
    if portal.database:
        portal.sql("VACUUM ANALYZE")  # As autovacuum would.


def operations(portal, size, request):
    def activate(ticket):
        body = {"ticket": ticket["code"], "request": request}
        requests.post(f"{portal.url}/site/v1/activate", json=body, timeout=60).raise_for_status()

    api = portal.api
    product = api.product(defaults={"seats": 5, "subscription": "anniversary"})
    sample = api.ticket(product)
    activate(sample)
    fill(portal, sample["id"], size)
    reseller_id = api.post("resellers", name="Reseller")["id"]
    customer = api.put("customers/100", name="Acme", reseller_id=reseller_id)
    reseller = api.acting_as(api.user("reseller", reseller_id=reseller_id))
    manager = api.acting_as(api.user("customer-admin", customer_id=100))
    user = api.user("customer-user", customer_id=100)
    member = api.acting_as(user)
    api.ticket(product, customer, user_id=user["id"])
    unused = [api.ticket(product, {"id": 200}) for _ in range(ROUNDS)]
    return {
        "first page": lambda: api.get("tickets"),
        "late page": lambda: api.get("tickets", after=100),
        "rare status": lambda: api.get("tickets", status="revoked"),
        "search for an order": lambda: api.get("tickets", q="order-500"),
        "search for a customer": lambda: api.get("tickets", q="acme"),
        "search that matches all": lambda: api.get("tickets", q="customer"),
        "a reseller's list": lambda: reseller.get("tickets"),
        "a customer's list": lambda: manager.get("tickets"),
        "a customer's active list": lambda: manager.get("tickets", status="active"),
        "a user's list": lambda: member.get("tickets"),
        "audit log": lambda: api.get("audit-log"),
        "activation": lambda: activate(unused.pop()),
    }


def test_a_hundred_times_the_tickets_take_at_most_twice_as_long(site, new_database):
    vendor, request = site
    times, suites = defaultdict(list), {}
    with ExitStack() as stack:
        for size in SIZES:
            portal = Portal(stack.enter_context(tempfile.TemporaryDirectory()), new_database())
            portal.run("import", vendor)
            suites[size] = operations(stack.enter_context(portal), size, request)
        names = list(suites[SIZES[0]])
        for name in names * ROUNDS:
            for size in SIZES:
                started = time.perf_counter()
                suites[size][name]()
                times[name, size].append((time.perf_counter() - started) * 1000)
    title = "PostgreSQL" if portal.database else "SQLite"
    print(f"\n{title + ', median ms':26}{SIZES[0]:9,}{SIZES[1]:9,}    ratio")
    ratios = []
    for name in names:
        small, large = (statistics.median(times[name, size]) for size in SIZES)
        ratios.append(large / small)
        print(f"{name:26}{small:9.2f}{large:9.2f}{ratios[-1]:9.2f}")
    assert max(ratios) <= 2
