"""Device quotas on a running cluster: counting, permissions, failover and reports."""

import itertools
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
import requests

from conftest import eventually


def call(cluster, method, cert=None, **body):
    """Makes a JSON call, and repeats it while the cluster is unavailable."""
    service = "DeviceAdmin" if method in ("AllowLine", "DenyDevices", "ListDevices") else "Devices"
    url = f"https://{cluster.hosts[0]}/trine.v2.{service}/{method}"
    options = {"cert": cert or cluster.operator, "verify": cluster.ca, "timeout": 10}

    def attempt():
        try:
            reply = requests.post(url, json=body, **options)
        except requests.RequestException:
            return None
        is_outage = reply.status_code >= 500 or reply.json().get("reason") == "SHARES_MISSING"
        return None if is_outage else [reply.json()]

    return eventually(attempt)[0]


def issue(cluster, product, *ids, **options):
    """The licenses, or the reason for the refusal."""
    reply = call(cluster, "IssueDevices", product=product, ids=ids, **options)
    return reply.get("reason") or [device["license"] for device in reply["licenses"]]


def issued(cluster, product):
    quotas = call(cluster, "ListDeviceQuotas", product=product)["quotas"]
    return [quota.get("issued", 0) for quota in quotas]


def test_a_refill_counts_once_and_known_ids_keep_their_license(cluster):
    cluster.license("meter", "--devices", 2, "--offline-stations", "no")
    first = issue(cluster, "meter", "a1", "0x00A1", "b2")
    assert first[0] == first[1] != first[2]
    assert issue(cluster, "meter", "c3") == "DEVICES_EXHAUSTED"
    for ids in ([], ["c3", "xyz"], ["c3"] * 257):
        assert issue(cluster, "meter", *ids) == "INVALID"
    health = next(it["health"] for it in cluster.ready["servers"] if it["server"] == "node-1")
    low = 'trine_devices_low{product="meter",kind="invoiced"} 1'
    eventually(lambda: low in requests.get(f"http://{health}/metrics", timeout=10).text)

    with pytest.raises(AssertionError, match="another --tmr-id"):
        cluster.issue("meter", "--devices", 1, "--development")
    refill = cluster.issue("meter", "--devices", 1)
    for _ in range(2):
        cluster.run("license", "install", refill)
    assert issue(cluster, "meter", "c3", "d4") == "DEVICES_EXHAUSTED"
    assert issue(cluster, "meter", "c3", "00:b2")[1] == first[2]
    assert issued(cluster, "meter") == [3]


def test_an_application_needs_permission_and_a_denied_id_gets_nothing(cluster):
    cluster.license("lock", "--devices", 5)
    app = cluster.application
    name = app[0].rpartition("application-")[2].removesuffix(".pem")
    assert issue(cluster, "lock", "1", cert=app) == "LINE_NOT_ALLOWED"
    assert not call(cluster, "ListDeviceQuotas", app).get("quotas")
    assert call(cluster, "AllowLine", app, product="lock", line=name)["reason"] == "WRONG_ROLE"
    call(cluster, "AllowLine", product="lock", line=name)
    first = issue(cluster, "lock", "1", cert=app)

    call(cluster, "DenyDevices", product="lock", ids=["01"])
    assert issue(cluster, "lock", "2", "1") == "DEVICE_DENIED"
    call(cluster, "DenyDevices", product="lock", ids=["1"], remove=True)
    assert issue(cluster, "lock", "1") == first
    call(cluster, "AllowLine", product="lock", line=name, remove=True)
    assert issue(cluster, "lock", "1", cert=app) == "LINE_NOT_ALLOWED"
    assert issued(cluster, "lock") == [1]


@pytest.mark.failover
def test_racing_lines_get_one_license_per_id_across_a_leader_kill(cluster):
    cluster.license("tag", "--devices", 100_000)
    stop, seen = threading.Event(), [[], [], []]

    def line(licenses):
        for number in itertools.takewhile(lambda _: not stop.is_set(), itertools.count(1)):
            [device] = issue(cluster, "tag", f"{number:x}")
            licenses.append(device)

    with ThreadPoolExecutor() as pool:
        lines = [pool.submit(line, licenses) for licenses in seen]
        try:
            eventually(lambda: len(seen[0]) >= 3)
            killed = cluster.kill_leader()
            goal = len(seen[0]) + 5
            eventually(lambda: len(seen[0]) >= goal)
        finally:
            stop.set()
    for finished in lines:
        finished.result()

    count = max(map(len, seen))
    assert issued(cluster, "tag") == [count]
    with cluster.frozen(killed):
        again = [issue(cluster, "tag", f"{number:x}")[0] for number in range(1, count + 2)]
        assert issued(cluster, "tag") == [count + 1]
    assert all(licenses == again[: len(licenses)] for licenses in seen)
