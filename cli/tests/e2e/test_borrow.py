"""Borrowing, with real loss of the network, another machine id and wrong clocks."""

import json
import os
import shutil
import signal
import subprocess
from pathlib import Path

import pytest
from local_support import at

from conftest import TRINE, eventually

OFFLINE = ["unshare", "--map-root-user", "--net"]


def through(cluster, wrapper, *args):
    command = [*wrapper, TRINE, *args]
    return subprocess.run(command, env=cluster.env, capture_output=True, text=True, timeout=60)


def problem(cluster, wrapper=()):
    (listed,) = json.loads(through(cluster, wrapper, "--json", "borrow").stdout)["borrowed"]
    return listed["reason"]


def refusal(cluster, *args):
    done = cluster.run("--json", *args, code=3)
    return done.stdout + done.stderr


def job(cluster, *args, **options):
    """Starts `trine run` with a program that runs until `finish`."""
    pipes = {"stdin": subprocess.PIPE, "stderr": subprocess.PIPE}
    process = cluster.start("run", *args, "--", "cat", **pipes, **options)
    process.stdin.write("started\n")
    process.stdin.flush()
    assert process.stdout.readline() == "started\n", process.stderr.read()
    return process


def finish(process):
    output, errors = process.communicate("still running\n", timeout=60)
    assert (process.returncode, output) == (0, "still running\n"), errors
    return errors


def leases(cluster, product):
    """Whether each lease is borrowed, oldest first."""
    return [seat["borrowed"] for seat in cluster.json("seats", product)["seats"]]


@pytest.fixture(autouse=True)
def store(cluster, tmp_path):
    cluster.env["TRINE_BORROW_DIR"] = str(tmp_path / "borrowed")
    return tmp_path / "borrowed"


@pytest.mark.failover
def test_a_seat_borrowed_with_one_node_down_works_offline_and_survives_failover(cluster):
    cluster.license("Laptop", "--seats", 3, "--borrow", "7d", "--text", "gold", "--version-max", 3)
    pin = ["--vendor-root", cluster.vendor_root]
    with cluster.frozen("node-2" if cluster.leader() == "node-1" else "node-1"):
        wish = ["--for", "3d", "--count", 2, "--user", "alice", "--version", 3]
        seat = cluster.json("borrow", "laptop", *wish, *pin)
    assert (seat["product"], seat["count"]) == ("Laptop", 2)
    assert round(seat["remaining_seconds"] / 3600) == 72
    assert "ALREADY_BORROWED" in refusal(cluster, "borrow", "laptop", "--for", "1d")

    assert through(cluster, OFFLINE, "return", "laptop").returncode == 4
    for flags in [[], pin]:
        program = ["--", "printenv", "TRINE_FEATURE_TEXT"]
        done = through(cluster, OFFLINE, "run", "laptop:2", *flags, *program)
        assert (done.returncode, done.stdout) == (0, "gold\n"), done.stderr
    assert "does not cover" in refusal(cluster, "run", "laptop", "--version", 4, "--", "true")

    cluster.kill_leader()
    cluster.leader()
    assert "NO_SEAT_FREE" in refusal(cluster, "acquire", "laptop:2")
    assert (
        "in_use"
        in refusal(cluster, "run", "laptop", "--", TRINE, "--json", "return", "laptop").lower()
    )
    cluster.run("return", "laptop")
    assert "NOT_BORROWED" in refusal(cluster, "return", "laptop")
    assert cluster.json("acquire", "laptop:3", *pin)["proof"]["checkout"]["count"] == 3


def test_offline_the_period_ends_the_program_and_returns_the_seat(cluster):
    cluster.license("short", "--seats", 1, "--borrow", "1h")
    cluster.run("borrow", "short", "--for", "6s")
    done = through(cluster, OFFLINE, "run", "short", "--pause-limit=1s", "--", "sleep", "100")
    assert done.returncode == 3 and "period is over" in done.stderr
    eventually(lambda: problem(cluster) == "BORROW_EXPIRED")
    assert "BORROW_EXPIRED" in refusal(cluster, "borrow", "short", "--for", "1h", "--extend")
    cluster.run("run", "short", "--wait", "1m", "--", "true")
    assert cluster.json("borrow", "short", "--for", "1h")["count"] == 1


@pytest.mark.parametrize(
    ("product", "terms"),
    [
        ("spare", ["--seats", 2]),
        ("last", ["--seats", 1]),
        ("exclusive", ["--seats", 2, "--counting", "exclusive-per-machine"]),
    ],
)
def test_a_running_program_moves_to_an_ordinary_lease(cluster, product, terms):
    cluster.license(product, *terms, "--borrow", "1h")
    cluster.run("borrow", product, "--for", "8s")
    process = job(cluster, product, "--vendor-root", cluster.vendor_root)
    eventually(lambda: leases(cluster, product) == [False])
    cluster.run("return", product)
    assert finish(process) == ""
    assert leases(cluster, product) == []


def test_a_program_that_slept_past_the_end_goes_on(cluster):
    cluster.license("asleep", "--seats", 1, "--borrow", "1h")
    cluster.run("borrow", "asleep", "--for", "12s")
    process = job(cluster, "asleep")
    process.send_signal(signal.SIGSTOP)
    eventually(lambda: leases(cluster, "asleep") == [])
    process.send_signal(signal.SIGCONT)
    # If the job has ended, `finish` shows why.
    eventually(lambda: leases(cluster, "asleep") == [False] or process.poll() is not None)
    finish(process)


def test_an_earlier_waiter_gets_the_seat_when_the_borrow_ends(cluster):
    cluster.license("fair", "--seats", 1, "--borrow", "1h")
    cluster.run("borrow", "fair", "--for", "12s")
    waiter = cluster.start("--json", "acquire", "fair", "--wait", "1m")
    eventually(lambda: cluster.json("seats", "fair")["waiting"])
    process = job(cluster, "fair")
    seat = json.load(waiter.stdout)
    assert any("the job is paused" in line for line in process.stderr)
    cluster.run("release", seat["lease"], "--token", seat["token"])
    assert "continuing the job" in finish(process)


@pytest.mark.failover
def test_a_borrow_that_ends_in_an_outage_pauses_the_job(cluster):
    cluster.license("away", "--seats", 1, "--borrow", "1h")
    cluster.run("borrow", "away", "--for", "12s")
    process = job(cluster, "away")
    with cluster.frozen("node-1", "node-2", "node-3"):
        assert any("the job is paused" in line for line in process.stderr)
        with pytest.raises(subprocess.TimeoutExpired):
            process.wait(15)
    assert "continuing the job" in finish(process)


@pytest.mark.failover
def test_a_running_program_falls_back_on_a_later_borrow(cluster):
    cluster.license("leaving", "--seats", 2, "--borrow", "1h")
    process = job(cluster, "leaving", "--ttl", "6s", "--reacquire")
    cluster.run("borrow", "leaving", "--for", "1h")
    with cluster.frozen("node-1", "node-2", "node-3"):
        locks = f"FLOCK  ADVISORY  READ {process.pid} "
        eventually(lambda: locks in Path("/proc/locks").read_text())
        finish(process)
    eventually(lambda: cluster.run("return", "leaving", code=None).returncode == 0)


def test_the_last_seat_is_extended_under_a_running_program(cluster, store):
    cluster.license("longer", "--seats", 1, "--borrow", "7d")
    assert "NOT_BORROWED" in refusal(cluster, "borrow", "longer", "--for", "1d", "--extend")
    pin = ["--vendor-root", cluster.vendor_root]
    cluster.run("borrow", "longer", "--for", "20s")
    process = job(cluster, "longer", *pin, "--host", "127.0.0.1:1")
    assert "BORROW_REFUSED" in refusal(cluster, "borrow", "longer", "--for", "8d", "--extend")
    for period in ["3d", "1h"]:
        seat = cluster.json("borrow", "longer", "--for", period, "--extend", *pin)
        assert round(seat["remaining_seconds"] / 3600) == 72
    with pytest.raises(subprocess.TimeoutExpired):
        process.wait(21)
    assert finish(process) == ""
    assert leases(cluster, "longer") == [True]
    assert problem(cluster, at("+2d")) is None

    # An extension belongs to one borrow.
    extension = (store / "longer.supplement").read_bytes()
    cluster.run("return", "longer")
    cluster.run("borrow", "longer", "--for", "1h")
    (store / "longer.supplement").write_bytes(extension)
    assert problem(cluster, at("+2d")) == "BORROW_EXPIRED"


def test_borrowed_and_online_seats_combine(cluster):
    cluster.license("own", "--seats", 1, "--borrow", "1h")
    cluster.license("cores", "--seats", 3, "--borrow", "1h")
    cluster.run("borrow", "own", "--for", "1h")
    cluster.run("borrow", "cores", "--for", "1h", "--count", 2)
    names = ["TRINE_PRODUCT", "TRINE_PRODUCT_2", "TRINE_PRODUCT_3", "TRINE_COUNT_3"]
    for first, second in [("own", "demo"), ("demo", "own")]:
        done = cluster.run("run", first, second, "cores:3", "--", "printenv", *names)
        assert done.stdout.split() == [first, second, "cores", "3"]
    assert "NO_SEAT_FREE" in refusal(cluster, "run", "demo", "cores:4", "--", "true")
    assert (leases(cluster, "demo"), leases(cluster, "cores")) == ([], [True])


def test_a_count_needs_both_of_its_parts(cluster):
    cluster.license("halves", "--seats", 2, "--borrow", "1h")
    cluster.run("borrow", "halves", "--for", "8s")
    process = job(cluster, "halves:2", "--ttl", "9s")
    eventually(lambda: leases(cluster, "halves") == [False, False])
    cluster.run("seats", "revoke", cluster.json("seats", "halves")["seats"][1]["seat"])
    assert process.wait(60) == 3
    eventually(lambda: leases(cluster, "halves") == [])


def test_seats_with_other_features_do_not_combine(cluster):
    cluster.license("tiers", "--seats", 1, "--borrow", "1h", "--text", "basic")
    cluster.run("borrow", "tiers", "--for", "1h")
    cluster.license("tiers", "--seats", 1, "--tmr-id", 2, "--text", "gold")
    refusal(cluster, "run", "tiers:2", "--", "true")
    assert leases(cluster, "tiers") == [True]


def test_the_leases_of_one_machine_do_not_add_up(cluster):
    cluster.license("station", "--seats", 4, "--counting", "per-machine", "--borrow", "1h")
    cluster.run("borrow", "station", "--for", "1h", "--count", 3)
    cluster.run("run", "station:4", "--", "true")
    assert "COUNT_TOO_HIGH" in refusal(cluster, "run", "station:6", "--", "true")


def test_a_program_does_not_move_to_a_lease_with_other_features(cluster):
    cluster.license("plans", "--seats", 1, "--text", "basic")
    cluster.license("plans", "--seats", 1, "--tmr-id", 2, "--text", "gold", "--borrow", "1h")
    revision = cluster.issue("plans", "--seats", 1, "--tmr-id", 2, "--text", "silver")
    cluster.run("borrow", "plans", "--for", "8s")
    # Otherwise the program could rightly move to the seat that its own borrow frees.
    cluster.run("license", "install", revision)
    run = ("run", "plans", "--pause-limit", "5s", "--", "sleep", 100)
    assert "other features" in refusal(cluster, *run)
    eventually(lambda: leases(cluster, "plans") == [])


def test_a_clock_that_stepped_back_does_not_keep_an_ended_borrow(cluster):
    cluster.license("stepped", "--seats", 1, "--borrow", "1h")
    assert through(cluster, at("+4m"), "borrow", "stepped", "--for", "4s").returncode == 0
    wish = ["stepped", "--reacquire", "--wait", "1s"]
    assert "period is over" in through(cluster, OFFLINE, "run", *wish, "--", "sleep", "100").stderr
    assert problem(cluster) == "BORROW_EXPIRED"


def test_credentials_are_needed_only_when_the_borrow_ends(cluster, tmp_path):
    cluster.license("roaming", "--seats", 1, "--borrow", "1h")
    file = tmp_path / "credentials"
    env = cluster.env | {"TRINE_CREDENTIALS": str(file)}
    cluster.run("run", "roaming", "--", "true", env=env, code=2)
    cluster.run("borrow", "roaming", "--for", "10s")
    cluster.run("run", "roaming", "demo", "--", "true", env=env, code=2)
    process = job(cluster, "roaming", env=env)
    parts = [Path(path).read_text() for path in [*cluster.application, cluster.ca]]
    file.write_text(f"Trine-Hosts: {','.join(cluster.hosts)}\n{''.join(parts)}")
    eventually(lambda: leases(cluster, "roaming") == [False])
    finish(process)


def test_protected_content_opens_offline_if_the_vendor_allows_it(cluster, store, tmp_path):
    def offline():
        return through(
            cluster, OFFLINE, "run", "secret", "--protected", "--", f"{echo}.protected", "hi"
        )

    echo = shutil.copy("/bin/echo", tmp_path)
    cluster.run("vendor", "protect", echo, "--dir", cluster.dir / "vendor", "--product", "secret")
    cluster.license("secret", "--seats", 1, "--borrow", "7d")
    cluster.run("borrow", "secret", "--for", "1d")
    assert "--borrow-content" in offline().stderr

    cluster.license("secret", "--borrow-content", "yes")
    cluster.run("borrow", "secret", "--for", "2d", "--extend")
    assert offline().stdout == "hi\n"
    cluster.run("return", "secret")
    assert [path.name for path in store.iterdir()] == ["secret.lock"]

    # An update keeps the term.
    cluster.license("secret", "--seats", 2)
    cluster.run("borrow", "secret", "--for", "1d")
    assert offline().stdout == "hi\n"


def test_the_license_limits_borrowing(cluster):
    cluster.license("limited", "--seats", 1, "--borrow", "1h")
    for product in ["demo", "limited"]:
        assert "BORROW_REFUSED" in refusal(cluster, "borrow", product, "--for", "2h")
    assert cluster.json("borrow") == {"borrowed": []}


def test_wrong_clocks_gain_no_time(cluster):
    cluster.license("clock", "--seats", 1, "--borrow", "7d")
    ahead = through(cluster, at("+9d"), "borrow", "clock", "--for", "3d")
    assert "more than a day" in ahead.stderr
    cluster.run("borrow", "clock", "--for", "3d")
    for offset, reason in [
        ("-25h", "CLOCK_SET_BACK"),
        ("-2h", None),
        ("+2d", None),
        ("+23h", "CLOCK_SET_BACK"),
        ("+4d", "BORROW_EXPIRED"),
        ("+2d", "BORROW_EXPIRED"),
    ]:
        assert problem(cluster, at(offset)) == reason, offset
    cluster.run("return", "clock")
    cluster.run("acquire", "clock")


def test_a_seat_is_bound_to_its_machine_product_and_vendor(cluster, store, tmp_path):
    cluster.license("bound", "--seats", 1, "--borrow", "7d")
    cluster.run("borrow", "bound", "--for", "3d")
    (tmp_path / "id").write_text("0" * 32)
    ids = filter(os.path.exists, ["/var/lib/dbus/machine-id", "/etc/machine-id"])
    script = "".join(f'mount --bind "$0" {path} && ' for path in ids) + 'hostname other && "$@"'
    other = ["unshare", "--map-root-user", "--mount", "--uts", "sh", "-c", script, tmp_path / "id"]
    for words in [["run", "bound", "--", "true"], ["return", "bound"]]:
        done = through(cluster, other, *words)
        assert done.returncode == 3 and "another machine" in done.stderr
    assert "TRINE_BORROW_DIR" in through(cluster, other, "borrow", "bound", "--for", "1d").stderr
    assert problem(cluster) is None

    root = cluster.json("vendor", "init", "--dir", tmp_path / "v", "--name", "V", "--firm", 7)[
        "root"
    ]
    assert "pinned root" in refusal(cluster, "run", "bound", "--vendor-root", root, "--", "true")
    record = (store / "bound.borrowed").rename(store / "other.borrowed")
    assert "another product" in cluster.run("borrow").stdout
    record.write_bytes(record.read_bytes()[:-1])
    assert "damaged" in cluster.run("borrow").stdout


def test_a_proof_counts_seats_across_licenses_overdraft_and_emergency(cluster):
    pin = ["--vendor-root", cluster.vendor_root]
    first = cluster.license("split", "--seats", 2, "--overdraft", 1, "--allow-emergency")
    cluster.license("split", "--seats", 2, "--tmr-id", 2)

    def signed(count):
        checkout = cluster.json("acquire", f"split:{count}", *pin)["proof"]["checkout"]
        return checkout["count"], checkout["overdraft"], checkout["emergency"]

    assert signed(4) == (4, False, False)
    assert signed(1) == (1, True, False)
    assert "NO_SEAT_FREE" in refusal(cluster, "acquire", "split", *pin)
    cluster.run("license", "emergency", first["license"], "--yes")
    assert signed(9)[::2] == (9, True)
