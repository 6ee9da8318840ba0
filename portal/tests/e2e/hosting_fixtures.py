"""A portal that hosts tickets on real clusters. PYTEST_DONT_REWRITE

A test file gets the fixture with `pytest_plugins = ["portal_fixtures", "hosting_fixtures"]`.
"""

import base64
import json
import shutil
import tempfile
from dataclasses import dataclass
from pathlib import Path

import pytest
from portal_fixtures import Portal, unique

from conftest import Cluster, eventually


def credentials(cluster, pair=None):
    """The file that registers a cluster: a certificate, its key and the CA."""
    return b"".join(Path(part).read_bytes() for part in (*(pair or cluster.operator), cluster.ca))


@dataclass
class Sale:
    ticket: dict
    product: str
    customer: dict
    user: dict | None
    group: dict | None
    account: dict | None = None


class Device:
    """A computer that knows no cluster."""

    def __init__(self, hosting, name="laptop"):
        self.hosting, self.cluster = hosting, hosting.cluster
        home = self.cluster.home / unique("device")
        home.mkdir()
        self.env = self.cluster.bare_env | {"HOME": str(home), "TRINE_MACHINE": name}

    def run(self, *args, **options):
        return self.cluster.run(*args, env=self.env, **options)

    def json(self, *args):
        return json.loads(self.run("--json", *args).stdout)

    def sign_in(self, sale):
        self.run("login", "--portal", self.hosting.url, "--ticket", sale.ticket["code"])
        return self

    def try_seat(self, sale, *flags):
        """Asks for proven seats that end after a second, and returns whether it got them."""
        flags = ["--ttl", "1s", "--vendor-root", self.cluster.vendor_root, *flags]
        return self.run("acquire", sale.product, *flags, code=None).returncode == 0


class Hosting:
    """Imports the cluster's vendor into a running portal, and registers the cluster."""

    def __init__(self, cluster, portal):
        self.cluster, self.portal, self.api, self.url = cluster, portal, portal.api, portal.url
        portal.run("import", cluster.dir / "vendor")
        self.registered = self.register(cluster)

    def register(self, cluster, pair=None, **fields):
        """Returns the portal's record, once the portal has reached the cluster."""
        encoded = base64.b64encode(credentials(cluster, pair)).decode()
        usual = {"name": unique("cluster"), "address": ",".join(cluster.hosts)}
        record = self.api.post("clusters", credentials=encoded, **usual | fields)
        return self.awaited(f"clusters/{record['id']}")

    def add_cluster(self, stack):
        """Starts and registers one with room for an account. Returns it and its record."""
        home = stack.enter_context(tempfile.TemporaryDirectory(prefix="trine-"))
        cluster = Cluster(Path(home), stack)
        # Every development cluster has a vendor of its own, with the same firm code.
        cluster.run("trust", "rotate", self.cluster.vendor_root, code=None)
        return cluster, self.register(cluster, accounts_max=1)

    def awaited(self, path, status="active"):
        """Waits for the status of a cluster or an account, and returns its record."""
        record = {}
        try:
            eventually(lambda: record.update(self.api.get(path)) or record["status"] == status)
        except AssertionError:
            pytest.fail(f"not {status}: {record}")
        return record

    def offer(self, kind="enterprise", product=None, customer=None, assigned=True, **terms):
        """Creates a hosted ticket: for a new user, for a group of one, or for nobody."""
        api, user, group, owner = self.api, None, None, {}
        if not isinstance(product, dict):
            name = product or unique("cad")
            product = api.product(name=name, defaults={})
        customer = customer or api.customer()
        if assigned:
            user = api.user("customer-user", customer_id=customer["id"])
            owner = {"user_id": user["id"]}
        if assigned and kind == "enterprise":
            group = api.post("groups", name=unique("group"), customer_id=customer["id"])
            api.put(f"groups/{group['id']}/members/{user['id']}")
            owner = {"group_id": group["id"]}
        terms = {"hosted": kind} | ({"seats": 5} if kind == "enterprise" else {}) | terms
        ticket = api.ticket(product, customer, terms=terms, **owner)
        (account,) = api.get("accounts", customer_id=customer["id"])["items"]
        return Sale(ticket, product["name"], customer, user, group, account)

    def sell(self, *args, **options):
        """Like `offer`, and returns when the license serves."""
        sale = self.offer(*args, **options)
        if self.synced(sale)["cluster_id"] == self.registered["id"]:
            eventually(lambda: self.shown(sale)["serving"])
        return sale

    def synced(self, sale, status="active"):
        sale.account = self.awaited(f"accounts/{sale.account['id']}", status)
        return sale.account

    def shown(self, sale, cluster=None):
        """The sale's license, as its cluster lists it."""
        flags = ["--account", sale.account["name"]]
        licenses = (cluster or self.cluster).json("license", "list", *flags)["licenses"]
        return next(it for it in licenses if it["product"].endswith(sale.product))

    def remove_device(self, sale, name):
        (record,) = self.api.get("devices", q=name, customer_id=sale.customer["id"])["items"]
        self.api.call("DELETE", f"devices/{record['id']}")

    def device_names(self, sale):
        devices = self.api.get("devices", customer_id=sale.customer["id"])["items"]
        return sorted(it["name"] for it in devices)

    def restore(self, backup):
        """Leaves the portal stopped."""
        self.portal.stop()
        shutil.rmtree(self.portal.dir)
        self.portal.run("restore", backup)

    def move(self, sale, cluster, expect=None, **fields):
        """Starts a move to the cluster with this record."""
        path = f"accounts/{sale.account['id']}/move"
        return self.api.post(path, expect, cluster_id=cluster["id"], **fields)


@pytest.fixture(scope="module")
def hosting(cluster, tmp_path_factory):
    with Portal(tmp_path_factory.mktemp("portal")) as portal:
        yield Hosting(cluster, portal)


@pytest.fixture
def own_hosting(own_cluster, tmp_path):
    """For a test that restores the portal, replaces a node or leaves a failed account."""
    with Portal(tmp_path) as portal:
        yield Hosting(own_cluster, portal)
