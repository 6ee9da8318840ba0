"""`trine device report`, and what `trine vendor verify-report` finds in a series."""

import os
import re
import shutil
import signal

import requests

from conftest import eventually


def issue(cluster, product, device, *flags):
    cluster.run("device", "issue", product, "--id", device, "-o", "out.lic", "--force", *flags)
    return (cluster.home / "out.lic").read_bytes()


def report(cluster, product, file, *flags):
    """Granted, issued, invoiced and remaining, for each report in the file."""
    rows = cluster.json("device", "report", product, "-o", file, *flags)["reports"]
    return [(row["granted"], row["issued"], row["invoiced"], row["remaining"]) for row in rows]


def verify(cluster, *args, code=9):
    root = ("--vendor-root", cluster.vendor_root)
    done = cluster.run("vendor", "verify-report", *root, *args, code=code)
    return done.stdout + done.stderr


def is_running(node):
    try:
        return requests.get(f"http://{node['health']}/metrics", timeout=10).ok
    except requests.RequestException:
        return False


def test_edits_gaps_and_truncation_are_detected(own_cluster):
    cluster = own_cluster
    cluster.run("device", "report", code=3)
    cluster.license("pump", "--devices", 10)
    issue(cluster, "pump", "1")
    assert report(cluster, "pump", "1.report") == [(10, 1, 1, 9)]
    cluster.license("pump", "--devices", 5)
    cluster.run("device", "station", "draw", "pump", "--count", 4, "--station", "bench")
    assert report(cluster, "pump", "2.report", "--armor") == [(5, 0, 0, 10)]
    issue(cluster, "pump", "2", "--station", "bench", "--offline")
    cluster.run("device", "station", "return", "--station", "bench")
    follower = "node-2" if cluster.leader() == "node-1" else "node-1"
    with cluster.frozen(follower):
        assert report(cluster, "pump", "3.report") == [(0, 1, 1, 13)]

    assert "1 reported, 3 returned" in verify(cluster, "3.report", "1.report", "2.report", code=0)
    assert "missing:" in verify(cluster, "1.report", "3.report")
    assert "broken chain:" in verify(cluster, "2.report", "3.report")
    assert "missing:" in verify(cluster, "1.report", "--to", "2099-01-01")

    cluster.run("device", "report", "--number", 4, code=2)
    assert len(report(cluster, "pump", "all.report", "--number", "1-3")) == 3
    verify(cluster, "all.report", code=0)
    whole = (cluster.home / "all.report").read_bytes()
    edited = bytearray(whole)
    edited[-70] ^= 1  # The number of devices that the station reported.
    for changed, finding in [
        (edited, "signature does not match"),
        (whole[:-1], "damaged"),
        (whole[: whole.rindex(b"TRINEU")], "truncated:"),
    ]:
        (cluster.home / "changed.report").write_bytes(changed)
        assert finding in verify(cluster, "changed.report")


def test_development_devices_are_not_invoiced_and_cannot_hide_another_quota(cluster):
    cluster.license("fan", "--devices", 3, "--development")
    issue(cluster, "fan", "1")
    cluster.license("fan", "--devices", 7, "--tmr-id", 2)
    assert report(cluster, "fan", "fan.report") == [(3, 1, 0, 2), (7, 0, 0, 7)]
    verify(cluster, "fan.report", code=0)
    whole = (cluster.home / "fan.report").read_bytes()
    (cluster.home / "fan.report").write_bytes(whole[: whole.rindex(b"TRINEU")])
    assert "missing quota:" in verify(cluster, "fan.report")


def test_a_credit_applies_once_and_is_subtracted_in_one_report(cluster):
    def credit(devices, code=0):
        request = ("--request", cluster.request["request"], "--dir", cluster.dir / "vendor")
        flags = ("--ca-fingerprint", cluster.request["ca_fingerprint"], "-o", "credit.license")
        flags += ("--product", "lamp", "--credit-devices", devices, "--force")
        return cluster.run("vendor", "issue", *request, *flags, code=code)

    assert "was sold 0" in credit(1, code=2).stderr
    license_id = cluster.license("lamp", "--devices", 3)["license"]
    for device in "123":
        issue(cluster, "lamp", device)
    assert report(cluster, "lamp", "lamp-1.report") == [(3, 3, 3, 0)]
    assert "was sold 3" in credit(4, code=2).stderr
    assert "none -> 2" in credit(2).stdout
    cluster.run("license", "install", "credit.license")
    cluster.run("license", "install", "credit.license")
    cluster.run("license", "remove", license_id, "--yes")
    cluster.run("license", "install", "credit.license")
    issue(cluster, "lamp", "4")
    cluster.license("lamp", "--devices", 10, "--from-scratch")
    cluster.run("license", "install", "credit.license", code=3)
    assert report(cluster, "lamp", "lamp-2.report") == [(12, 1, -1, 11)]

    # This credit's own file is never installed.
    credit(1)
    cluster.license("lamp")
    assert report(cluster, "lamp", "lamp-3.report") == [(1, 0, -1, 12)]
    assert report(cluster, "lamp", "lamp-4.report") == [(0, 0, 0, 12)]
    report(cluster, "lamp", "lamp.report", "--number", "1-4")
    rows = cluster.json("vendor", "verify-report", "--dir", cluster.dir / "vendor", "lamp.report")
    figures = [(row["credited"], row["invoiced"]) for row in rows["reports"]]
    assert figures == [(0, 3), (2, -1), (1, -1), (0, 0)]
    assert re.search(r"credited +2\s+to invoice +-1", verify(cluster, "lamp.report", code=0))


def test_a_restore_keeps_backed_up_licenses_and_shows_in_the_reports(cluster):
    cluster.license("valve", "--devices", 10)
    first = issue(cluster, "valve", "1")
    cluster.license("tap", "--devices", 10)
    cluster.license("tap", "--credit-devices", 1)
    recipient = cluster.run("cluster", "backup-key", "-o", "backup.key").stdout
    (cluster.home / "backup.pub").write_text(recipient)
    cluster.run("cluster", "backup", "old.backup", "--recipient=backup.pub", "--without-containers")
    issue(cluster, "valve", "2")
    cluster.license("tap", "--credit-devices", 2)
    assert report(cluster, "valve", "before.report") == [(10, 2, 2, 8)]

    nodes = [it for it in cluster.ready["servers"] if it["server"].startswith("node")]
    for node in nodes:
        os.kill(cluster.pid(node["server"]), signal.SIGKILL)
        home = cluster.dir / node["server"]
        shutil.move(home / "data", home / "old-data")
        (home / "data").mkdir(mode=0o700)
        shutil.copy(home / "old-data/container", home / "data")
    restore = ("--host", ",".join(node["client"] for node in nodes), "cluster", "restore")
    restore += ("old.backup", "--identity", "backup.key", "--quiet", "1s")
    eventually(lambda: all(is_running(node) for node in nodes))
    cluster.run(*restore)

    assert issue(cluster, "valve", "1") == first
    assert report(cluster, "valve", "after.report") == [(10, 1, 1, 9)]
    assert "restored:" in verify(cluster, "after.report", code=0)
    assert "broken chain:" in verify(cluster, "before.report", "after.report")
    # One credit is in the backup. The other needs its file again.
    assert report(cluster, "tap", "tap-1.report") == [(11, 0, -1, 11)]
    cluster.run("license", "install", "tap.license")
    assert report(cluster, "tap", "tap-2.report") == [(2, 0, -2, 13)]
