"""Reports, the reporting API, signed reports and the record of changes, on a real cluster."""

import base64
import csv
import io
import json
from datetime import datetime, timedelta

import pytest
import requests

from conftest import eventually

POLICY = """
[groups.design]
users = ["ana", "=bo"]

[[deny]]
users = ["eve"]
"""


def take(cluster, product, user, *more, code=0):
    done = cluster.run(
        "--json", "acquire", product, "--ttl", "1h", "--user", user, *more, code=code
    )
    return json.loads(done.stdout) if code == 0 else None


def release(cluster, seat):
    cluster.run("release", seat["lease"], "--token", seat["token"])


def table(cluster, *args):
    return list(csv.DictReader(io.StringIO(cluster.run("usage", "--csv", *args).stdout)))


def pick(rows, *keys):
    return [tuple(row[key] for key in keys) for row in rows]


def post(cluster, path, body, **options):
    with requests.Session() as session:
        session.trust_env = False
        options = {"verify": cluster.ca, "cert": cluster.operator, "timeout": 60} | options
        return session.post(f"https://{cluster.hosts[0]}{path}", json=body, **options)


def follower(cluster):
    return min({"node-1", "node-2"} - {cluster.leader()})


@pytest.fixture(scope="module")
def site(cluster):
    """Five seats of cad were in use, one of them overdraft. Two requests were denied."""
    cluster.license("CAD", "--seats", 4, "--overdraft", 1, "--units", 100)
    (cluster.home / "policy.toml").write_text(POLICY)
    cluster.run("policy", "apply", "policy.toml", "--yes")
    first = take(cluster, "cad", "ana", "--count", 3)
    take(cluster, "cad", "=bo", "--count", 2)
    take(cluster, "cad", "cy", code=3)
    take(cluster, "cad", "eve", code=3)
    release(cluster, first)
    cluster.run("units", "consume", "cad", 30, "--user", "ana")
    return cluster


def test_views_as_json_csv_and_tables(site):
    cad = ("--product", "cad")
    report = site.json("usage", "--summary", *cad)
    figures = "capacity peak peak_seats overdraft_peak peak_demand true_denials units".split()
    assert pick(report["products"], *figures) == [(4, 2, 5, 1, 6, 2, 30)]
    assert pick(table(site, "--by", "product", *cad), *figures) == [(*"425162", "30")]
    assert pick(table(site, "--by", "group", *cad), "group", "peak_seats") == [("design", "5")]
    assert pick(table(site, "--by", "user", "--user", "=BO"), "user") == [("'=bo",)]
    reasons = pick(table(site, "--by", "denial", *cad), "reason")
    assert reasons == [("no_seat_free",), ("policy_denied",)]
    steps = table(site, "--by", "time", "--points", 3, "--time-zone", "-05:00", *cad)
    assert len(steps) <= 3
    assert steps[0]["time"].endswith("-05:00")
    assert max(step["peak"] for step in steps) == "5"
    for view, word in [("product", "for 95%"), ("hour", "Sun"), ("user", "ana")]:
        assert word in site.run("usage", "--by", view).stdout
    assert "Europe/Berlin" in site.run("usage", "--time-zone", "Mars/Base", code=2).stderr


def test_license_models_are_listed_verified_and_exported(site):
    terms = ("--named-users", 2, "--linger", "5m", "--trial", "--allow-emergency")
    license_id = site.license("lab", "--seats", 2, "--borrow", "1d", *terms)["license"]
    release(site, take(site, "lab", "di", "--machine", "ws7"))
    site.run("borrow", "lab", "--for", "1h", "--vendor-root", site.vendor_root)
    site.run("license", "users", "remove", license_id, "di", "--yes")
    site.run("license", "emergency", license_id, "--yes")
    rows = table(site, "--details")
    assert {
        ("named-user-added", "lab", "di", ""),
        ("named-user-removed", "lab", "di", ""),
        ("usage-period-started", "lab", "", ""),
        ("granted", "lab", "di", "trial"),
        ("lingering", "lab", "di", ""),
        ("emergency-started", "lab", "", ""),
        ("granted", "cad", "'=bo", "overdraft"),
        ("consumed", "cad", "ana", ""),
        ("policy-applied", "", "", ""),
        ("change", "", "", ""),
    } <= set(pick(rows, "what", "product", "user", "flags"))
    assert any("borrowed" in row["flags"] for row in rows)
    assert "policy line 5" in site.run("usage", "--user", "eve").stdout

    site.run("usage", "verify", "--every-node")
    site.run("usage", "export", "all.history")
    assert table(site, "--details", "--file", "all.history")[: len(rows)] == rows
    products = site.json("usage", "--by", "product", "--file", "all.history")["products"]
    found = pick(products, "product", "peak_seats", "borrowed")
    assert found == [("cad", 5, 0), ("demo", 0, 0), ("lab", 2, 1)]


def test_the_reporting_api_with_a_node_down(site):
    def rows(view, **more):
        body = {"session": {"id": 1}, "filter": {"itemIdentification": "cad"} | more}
        reply = post(site, f"/v1/reports/{view}-usage", body).json()
        assert reply["errorCode"] == 0
        return reply[f"{view}UsageList"]

    with site.frozen(follower(site)):
        accesses, products = rows("license"), rows("product")
    assert pick(accesses, "userIdentification", "success", "fail", "invalid") == [
        ("ana", 1, 0, 0),
        ("=bo", 1, 0, 0),
        ("cy", 0, 1, 0),
        ("eve", 0, 0, 1),
    ]
    assert ["releaseTime" in row for row in accesses] == [True, False, False, False]
    assert pick(products, "item", "name", "success") == [("cad", "CAD", 2)]
    assert products[0]["seconds"] >= sum(row["seconds"] for row in accesses)
    denied = accesses[2]
    second = denied["accessTime"]
    assert denied in rows("license", to=second, firmCode=denied["firmCode"], **{"from": second})
    before = (datetime.fromisoformat(second) - timedelta(seconds=1)).isoformat()
    assert denied not in rows("license", to=before)
    for other in ["firmCode", "productCode", "ticketLicenseId", "featureCode"]:
        assert rows("license", **{other: 1 << 30}) == []
    assert rows("license", customerIdentification="another") == []


def test_the_reporting_api_refuses_applications_and_names_bad_fields(site):
    path = "/v1/reports/license-usage"
    assert post(site, path, {}, cert=site.application).status_code == 403
    assert post(site, path, {}, cert=None).status_code == 401
    for field, value, status in [("from", "soon", 422), ("firmCode", -1, 400), ("form", 1, 400)]:
        reply = post(site, path, {"filter": {field: value}})
        assert (reply.status_code, reply.json()["field"]) == (status, f"filter.{field}")


def test_signed_reports_with_a_node_down(site):
    def write(name, start, *more, code=0):
        return site.run("--json", "usage", "report", "--from", start, "-o", name, *more, code=code)

    def verify(*args, code):
        root = ("--vendor-root", site.vendor_root)
        return site.run("--json", "vendor", "verify-report", *root, *args, code=code)

    def issues(*args):
        return {
            finding["issue"] for finding in json.loads(verify(*args, code=9).stdout)["findings"]
        }

    first = write("first", "2020-01-01", "--to", "2020-02-01")
    firm = json.loads(first.stdout)["reports"][0]["license"].split(":")[0]
    write("second", "2020-02-01", "--to", "2020-03-01", "--armor", "--firm", firm)
    with site.frozen(follower(site)):
        write("third", "2020-03-01")
    reports = json.loads(verify("third", "first", "second", code=0).stdout)["reports"]
    cad = [report["usage"] for report in reports if report["product"] == "cad"]
    assert pick(cad, "peak_seats", "overdraft_peak", "units") == [(0, 0, 0), (0, 0, 0), (5, 1, 30)]
    assert issues("first", "third") == issues("second", "--from", "2020-01-01") == {"missing"}
    assert issues("first", "--to", "2020-03-01") == {"missing"}
    assert issues("first", "first") == {"overlap"}

    write("third", "2020-03-01", code=2)
    write("third", "2020-03-01", "--product", "cad", "--force")
    file = bytearray((site.home / "third").read_bytes())
    file[file.rindex(bytes([30, 0, 1]), 0, -65)] = 3  # the units
    (site.home / "edited").write_bytes(file)
    assert "was changed" in verify("edited", code=9).stderr
    site.run("vendor", "init", "--dir", "other", "--name", "Other", "--firm", 7)
    refused = site.run("vendor", "verify-report", "--dir", "other", "first", code=9)
    assert "another vendor root" in refused.stderr
    assert "has not ended" in write("no", "2020-01-01", "--to", "2999-01-01", code=2).stderr
    write("no", "2020-01-01", "--product", "unknown", code=3)


@pytest.mark.failover
def test_changes_name_the_person_and_survive_the_leader(site):
    person = {"trine-person-bin": base64.b64encode("Zoë\n<z>".encode())}
    path = "/trine.v1.Cluster/"
    issued = post(
        site, path + "IssueToken", {"subject": "ci", "lifetimeMs": 600_000}, headers=person
    )
    assert not post(site, path + "Revoke", {"seat": 999_999}).ok
    site.run("cluster", "upgrade", "--check")
    site.run("token", "revoke", "ci")
    site.kill_leader()
    eventually(lambda: site.run("usage", "changes", code=None).returncode == 0)
    changes = site.json("usage", "changes", "--last", 100)["changes"]
    assert pick(changes[:2], "action", "person", "detail") == [
        ("revoke-token", None, "subject ci"),
        ("issue-token", "Zoë <z>", "subject ci"),
    ]
    assert "developer" in changes[0]["subject"]
    assert {("install-license",), ("apply-policy",)} <= set(pick(changes, "action"))
    assert issued.json()["secret"] not in site.run("usage", "--csv").stdout
