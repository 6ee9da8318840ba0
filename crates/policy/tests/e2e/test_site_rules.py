"""Imported options files, idle time and charge-back on a real cluster with one node down."""

import csv
import io
import json
from datetime import datetime
from zoneinfo import ZoneInfo

import pytest
import requests

from conftest import eventually

FLEXNET = """\
GROUP staff jan ann
INCLUDE cad GROUP staff
MAX 5 cad USER jan
MAX 1 cad USER ALL_USERS
BORROW_LOWWATER cad 8
EXCLUDE cad:VERSION=2.0 USER ann
EXCLUDEALL USER eve
TIMEOUT cad 1
"""
RLM = """\
GROUP Staff bob eve
INCLUDEALL group staff
TIMEOUT 7200 fem
"""
ZONE = "Pacific/Auckland"


@pytest.fixture(scope="module")
def site(cluster):
    license_id = cluster.license("cad", "--seats", 9, "--borrow", "1d")["license"]
    cluster.license("fem", "--seats", 9)
    (cluster.home / "cad.opt").write_text(FLEXNET)
    (cluster.home / "fem.opt").write_text(RLM)
    imported = cluster.run("policy", "import", "cad.opt", "fem.opt", "--allow-wider-access").stdout
    firm = license_id.split(":")[0]
    own = f'[[max_ttl]]\nvendor = {firm}\nttl = "10m"\n'
    (cluster.home / "policy.toml").write_text(f'time_zone = "{ZONE}"\n{imported}\n{own}')
    cluster.run("policy", "apply", "policy.toml", "--yes")
    with cluster.frozen(min({"node-1", "node-2"} - {cluster.leader()})):
        yield cluster


def call(site, method, path, body=None, role="application"):
    host = site.hosts[int(site.leader().removeprefix("node-")) - 1]
    with requests.Session() as session:
        session.trust_env = False
        options = {"verify": site.ca, "cert": getattr(site, role), "timeout": 60}
        return session.request(method, f"https://{host}/v1/{path}", json=body, **options)


def outcome(site, *args):
    done = site.run("--json", *args, code=None)
    return "ok" if done.returncode == 0 else json.loads(done.stderr)["error"]["reason"]


def table(site, *args):
    return list(csv.DictReader(io.StringIO(site.run("usage", "--csv", *args).stdout)))


def test_each_vendors_rules_are_enforced(site):
    def acquire(product, user, *more):
        return outcome(site, "acquire", product, "--user", user, *more)

    assert acquire("cad", "jan", "--count", 2) == "ok"
    assert acquire("cad", "ann", "--count", 2, "--version", 1) == "POLICY_MAXIMUM"
    assert acquire("cad", "ann", "--version", 2) == "POLICY_DENIED"
    assert acquire("cad", "bob") == "POLICY_DENIED"
    assert acquire("fem", "jan") == "POLICY_DENIED"
    assert acquire("fem", "eve") == "ok"
    borrow = ("borrow", "cad", "--for", "1h", "--user", "jan", "--vendor-root", site.vendor_root)
    assert "keeps 8 of the seats" in site.run(*borrow, "--count", 2, code=3).stderr
    site.run(*borrow)

    explained = site.json("policy", "explain", "fem", "--user", "bob")
    assert (explained["idle_timeout_ms"], explained["max_ttl_ms"]) == (7_200_000, 600_000)


def test_a_bad_file_changes_nothing(site):
    before = site.json("policy", "show")
    (site.home / "bad.toml").write_text('[[idle]]\nproducts = ["cad"]\ntimeout = 900\n')
    assert "bad.toml: line 3" in site.run("policy", "apply", "bad.toml", "--yes", code=2).stderr
    (site.home / "cad.lic").write_text("\nSERVER host ANY\n")
    refused = site.run("policy", "import", "cad.opt", "cad.lic", "-o", "new.toml", code=2)
    assert "cad.lic: line 2" in refused.stderr
    site.run("policy", "import", "cad.opt", "fem.opt", "--vendor", 7, "-o", "new.toml", code=2)
    assert not (site.home / "new.toml").exists()
    assert site.json("policy", "show") == before


def test_idle_time_is_listed_and_charged_to_the_project(site):
    body = {"product": "cad", "user": "ann", "machine": "ws7", "project": "=dam", "version": "1"}
    lease = call(site, "POST", "leases", body).json()["id"]
    eventually(lambda: call(site, "POST", f"leases/{lease}/renew", {"idle": 60}).status_code == 409)
    assert call(site, "DELETE", f"leases/{lease}").status_code == 204

    records = table(site, "--details", "--project", "=dam")
    assert [(it["what"], it["user"], it["project"]) for it in records] == [
        (what, "ann", "'=dam") for what in ("granted", "idle", "reclaimed", "released")
    ]
    started = datetime.fromisoformat(records[0]["date"])
    month = started.astimezone(ZoneInfo(ZONE)).strftime("%Y-%m")
    report = site.json("usage", "--by", "month", "--month", month, "--project", "=dam")
    assert report["time_zone"] == ZONE
    for view, name in [("months", month), ("machines", "ws7"), ("projects", "=dam")]:
        [row] = report[view]
        assert (row["name"], row["granted"]) == (name, 1)
        assert row["idle_share"] > 0.9
    assert "idle share" in site.run("usage", "--by", "product").stdout

    def seat_usage(**body):
        return call(site, "POST", "reports/seat-usage", body, role="operator").json()

    reply = seat_usage(by="project", month=month, project="=dam")
    assert (reply["timeZone"], [row["name"] for row in reply["rows"]]) == (ZONE, ["=dam"])
    assert reply["rows"][0]["idleShare"] > 0.9
    for field in ["by", "month", "timeZone", "product"]:
        assert seat_usage(**{"by": "user", field: "?"})["field"] == field
    assert call(site, "POST", "reports/seat-usage", {"by": "user"}).status_code == 403

    site.run("usage", "export", "all.history")
    assert table(site, "--details", "--project", "=dam", "--file", "all.history") == records
