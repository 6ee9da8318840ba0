"""Node-locked licenses from a file, with real processes, kills and wrong clocks."""

import hashlib
import itertools
import os
import shutil
import signal
import subprocess
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from hosts import Machine
from local_support import User, Vendor, at, echoes

from conftest import TRINE, eventually


@pytest.fixture(scope="module")
def vendor(cluster):
    return Vendor(cluster.home / "acme", cluster.dir / "vendor")


@pytest.fixture
def user(tmp_path):
    return User(tmp_path / "home")


def day(offset):
    return str(datetime.now(UTC).date() + timedelta(offset))


def test_a_pinned_program_gets_its_terms_with_no_server(vendor, user):
    terms = ["--seats", 2, "--text", "gold", "--version-max", 3, "--units", 10, "--armor"]
    vendor.license(user, "Cad", *terms, "--maintenance-until", "2020-01-01")
    assert user.uses("cad@3.0.7:2", *vendor.pin) == "gold"
    assert user.refusal("cad", "--features", "0x2") == "FEATURE_MISSING"
    assert user.refusal("cad@3.1", *vendor.pin) == "VERSION_TOO_HIGH"
    assert user.refusal("cad", "--release-date", "2021-01-01") == "MAINTENANCE_EXPIRED"
    assert user.refusal("cad:3") == "COUNT_TOO_HIGH"
    assert user.refusal("cad", "other") == "UNKNOWN_PRODUCT"

    script = user.home / "solver"
    script.write_text("#!/bin/sh\necho solved\n")
    vendor.run("vendor", "protect", script, "--dir", vendor.keys, "--product", "cad")
    done = user.run("run", "cad", *vendor.pin, "--protected", "--", f"{script}.protected")
    assert done.stdout == "solved\n"

    consume = ["units", "consume", "cad"]
    assert [user.json(*consume, 7, "--id", "job")["remaining"] for _ in range(2)] == [3, 3]
    assert user.error(*consume, 1, "--id", "job")["reason"] == "ID_REUSED"
    assert user.error(*consume, 4)["reason"] == "UNITS_EXHAUSTED"
    top_up = vendor.license(user, "cad", "--units", 5)
    user.run("local", "install", top_up)
    [product] = user.json("products")["products"]
    assert (product["free"], product["units_left"]) == (2, 8)
    assert "8 units left" in user.run("local", "status").stdout


def test_instances_are_counted_across_processes_and_freed_by_a_kill(vendor, user, tmp_path):
    vendor.license(user, "counted", "--seats", 3)
    copy = User(shutil.copytree(user.home, tmp_path / "copy"))
    with user.job("counted:2") as killed, copy.job("counted"):
        assert user.refusal("counted") == user.refusal("counted", "--wait", "1s") == "NO_SEAT_FREE"
        assert user.status()[0]["seats_used"] == 3
        assert user.error("local", "deactivate", "counted", "--receipt", "r")["reason"] == (
            "LOCAL_IN_USE"
        )
        with ThreadPoolExecutor() as pool:
            waiting = pool.submit(user.uses, "counted:2", "--wait", "1m")
            killed.kill()
            waiting.result()
    assert user.status()[0]["seats_used"] == 0


def test_racing_processes_get_each_seat_and_unit_once(vendor, user):
    vendor.license(user, "raced", "--units", 6)
    alone = ["sh", "-c", "mkdir inside && sleep 0.05 && rmdir inside"]

    def work(_):
        user.run("run", "raced", "--wait", "1m", "--", *alone)
        return user.run("units", "consume", "raced", 1, code=None).returncode

    with ThreadPoolExecutor(8) as pool:
        assert sorted(pool.map(work, range(8))) == [0] * 6 + [3] * 2


def as_user(uid, *via):
    return {"via": ["setpriv", f"--reuid={uid}", f"--regid={uid}", "--clear-groups", *via]}


@pytest.mark.skipif(os.getuid() != 0, reason="changing the user needs root")
def test_an_installer_activates_for_users_who_cannot_write_the_store(vendor):
    with tempfile.TemporaryDirectory() as home:
        user = User(Path(home))
        user.home.chmod(0o755)
        user.trine, user.env["TRINE_LOCAL_DIR"] = shutil.copy(TRINE, home), f"{home}/shared"
        user.run(
            "local", "request", "--all-users", *vendor.pin, via=["sh", "-c", 'umask 77; "$@"', "-"]
        )
        terms = ["--expiration", day(30), "--contact-every", "20d", "--units", 5]
        vendor.license(user, "office", *terms)
        vendor.license(user, "sample", "--trial", "10d")
        (user.home / "own").mkdir()
        os.chown(user.home / "own", 60001, 60001)

        def ann(offset):
            return as_user(60001, "env", f"HOME={home}/own", *at(offset))

        def homeless(offset):
            return as_user(60002, *at(offset))

        for who in (ann, homeless):
            for product in ("office", "sample"):
                user.uses(product, **who("+5d"))
            assert user.refusal("office", **who("+21d")) == "CONTACT_OVERDUE"
            assert (
                user.error("units", "consume", "office", 1, **homeless("+0d"))["reason"]
                == "LOCAL_STORE"
            )
        assert user.refusal("office", **ann("+5d")) == "CLOCK_SET_BACK"
        assert user.refusal("sample", **ann("+21d")) == "USAGE_PERIOD_OVER"
        assert user.refusal("sample", **homeless("+11d")) == "USAGE_PERIOD_OVER"


def test_emergency_mode_lifts_the_limits_for_ten_days_once(vendor, user):
    start, later = ["local", "emergency", "line", "--yes"], {"via": at("+5d")}
    vendor.license(user, "line", "--expiration", day(2))
    assert user.error(*start)["reason"] == "EMERGENCY_REFUSED"
    answer = vendor.license(user, "line", "--allow-emergency")
    user.run(*start[:-1], code=2)
    assert user.refusal("line", **later) == "LICENSE_EXPIRED"
    for _ in "ab":
        user.run(*start, **later)
    flag = ["run", "line:3", *vendor.pin, "--", "printenv", "TRINE_EMERGENCY"]
    assert user.run(*flag, via=at("+14d")).stdout == "1\n"
    over = {"via": at("+16d")}
    assert user.refusal("line", **over) == "LICENSE_EXPIRED"
    user.run("local", "install", answer, **over)
    assert user.error(*start, **over)["reason"] == "EMERGENCY_REFUSED"


def test_a_clock_that_was_ahead_does_not_prolong_emergency_mode(vendor, user):
    vendor.license(user, "ahead", "--allow-emergency")
    user.run("local", "emergency", "ahead", "--yes", via=at("+20y"))
    vendor.license(user, "ahead")
    for offset in ("+0d", "+9d"):
        user.uses("ahead:2", via=at(offset))
    for offset in ("+11d", "+20y"):
        assert user.refusal("ahead:2", via=at(offset)) == "COUNT_TOO_HIGH"


def test_two_products_may_use_the_same_id_for_units(cluster, vendor, user):
    cluster.license("served-units", "--seats", 1, "--units", 5)
    vendor.license(user, "own-units", "--units", 5)
    user.env = cluster.app_env | {"HOME": str(user.home)}
    for product in ["own-units", "served-units"] * 2:
        assert user.json("units", "consume", product, 1, "--id", "job-1")["remaining"] == 4


@pytest.mark.skipif(os.getuid() != 0, reason="changing the user needs root")
def test_ordinary_users_share_one_license(vendor):
    with tempfile.TemporaryDirectory() as home:
        user, first, second = User(Path(home)), as_user(60001), as_user(60002)
        user.trine, shared = shutil.copy(TRINE, home), user.home / "shared"
        user.env["TRINE_LOCAL_DIR"] = str(shared)
        shared.mkdir()
        for directory in (shared, user.home):
            directory.chmod(0o777)
        user.run("local", "request", "--vendor-root", shutil.copy(vendor.root, home), **first)
        user.run("local", "install", vendor.answer(user, "family", "--units", 5), **first)
        with user.job("family", **first) as job:
            error = user.error("run", "family", "--", "true", **second)
            assert error["reason"] == "NO_SEAT_FREE" and "60001" in error["message"]
            job.kill()
        user.uses("family", "--wait", "1m", **second)
        consume = ["units", "consume", "family", 2]
        assert [user.json(*consume, **who)["remaining"] for who in (second, first)] == [3, 1]


def test_dates_and_a_clock_that_is_set_back_or_forward(vendor, user):
    vendor.license(user, "forever")
    first = vendor.license(user, "dated", "--activation", day(2), "--expiration", day(30))
    assert user.refusal("dated") == "NOT_YET_ACTIVE"
    user.uses("dated", via=at("+72h"))
    user.uses("dated", via=at("+49h"))
    user.uses("dated", via=at("+47h"))
    assert user.refusal("dated", via=at("-2d")) == "CLOCK_SET_BACK"

    assert user.refusal("dated", via=at("+20y")) == "LICENSE_EXPIRED"
    user.uses("forever", via=at("+20y"))
    user.uses("forever")
    user.run("local", "install", first)
    assert user.refusal("dated", via=at("+3d")) == "CLOCK_SET_BACK"
    vendor.license(user, "dated")
    user.uses("dated", via=at("+3d"))


@pytest.mark.parametrize("is_read_only", [False, True])
def test_a_corrected_clock_stops_nothing_and_gains_no_time(vendor, user, is_read_only):
    vendor.license(user, "year", "--expiration", day(365))
    mounts = ["bwrap", "--dev-bind", "/", "/", "--ro-bind", user.store, user.store]

    def on(offset):
        return {"via": [*mounts * is_read_only, *at(offset)]}

    for offset in ("+30d", "+0d", "+1d", "+360d", "+1d", "+4d"):
        user.uses("year", **on(offset))
    # The clock has run for 360 and then 6 days.
    assert user.refusal("year", **on("+7d")) == "CLOCK_SET_BACK"
    assert user.refusal("year", **on("+1d")) == "CLOCK_SET_BACK"


def test_a_clock_that_is_wrong_at_each_boot_costs_no_further_time(vendor, user):
    vendor.license(user, "booted", "--expiration", day(100))
    for offset in ("+60d", "+30d", *["+1d", "+31d"] * 3, "+65d"):
        user.uses("booted", via=at(offset))


def test_emergency_mode_lasts_ten_days_on_any_clock(vendor, user):
    def in_1990(day):
        return {"via": at(f"@1990-01-{day:02} 12:00:00")}

    vendor.license(user, "plant", "--expiration", day(365), "--allow-emergency")
    user.uses("plant", via=at("+30d"))
    assert user.refusal("plant", **in_1990(1)) == "CLOCK_SET_BACK"
    user.run("local", "emergency", "plant", "--yes", **in_1990(1))
    user.uses("plant:2", **in_1990(6))
    user.uses("plant:2")
    user.uses("plant:2", **in_1990(1))
    user.uses("plant:2", **in_1990(5))
    assert user.refusal("plant", **in_1990(7)) == "CLOCK_SET_BACK"
    user.uses("plant")
    assert user.refusal("plant:2") == "COUNT_TOO_HIGH"


def test_emergency_mode_that_starts_in_1990_outlasts_the_correction(vendor, user):
    vendor.license(user, "shelved", "--allow-emergency")
    user.run("local", "emergency", "shelved", "--yes", via=at("@1990-01-01 12:00:00"))
    for offset in ("+300d", "+309d"):
        user.uses("shelved:2", via=at(offset))
    assert user.refusal("shelved:2", via=at("+311d")) == "COUNT_TOO_HIGH"


def test_a_step_between_two_impossible_dates_does_not_end_a_license(vendor, user):
    vendor.license(user, "unset", "--expiration", day(365))
    for year in (1990, 2000):
        assert user.refusal("unset", via=at(f"@{year}-01-01 12:00:00")) == "CLOCK_SET_BACK"
    user.uses("unset")


def test_a_clock_that_was_ahead_and_twice_in_1990_can_be_corrected(vendor, user):
    vendor.license(user, "twice", "--expiration", day(365))
    user.uses("twice", via=at("+30d"))
    for date in ("1990-01-04", "1990-01-01"):
        assert user.refusal("twice", via=at(f"@{date} 12:00:00")) == "CLOCK_SET_BACK"
    user.uses("twice")


def test_instances_are_counted_where_nothing_can_be_written(vendor, user):
    vendor.license(user, "sealed", "--seats", 2)
    read_only = {"via": ["bwrap", "--die-with-parent", "--ro-bind", "/", "/", "--dev", "/dev"]}
    with user.job("sealed", **read_only), user.job("sealed", *vendor.pin, **read_only):
        assert user.refusal("sealed", **read_only) == "NO_SEAT_FREE"
    user.uses("sealed:2", **read_only)


PRIVATE_TMP = ["bwrap", "--die-with-parent", "--dev-bind", "/", "/", "--tmpfs", "/tmp"]
SANDBOXES = {
    "PrivateTmp": lambda home: [*PRIVATE_TMP, "--bind", home, home],
    "read-only store, no network": lambda home: [
        *(*PRIVATE_TMP, "--ro-bind", home, home),
        *("--unshare-user", "--uid", 61234, "--unshare-net"),
    ],
    "nothing writable": lambda home: ["bwrap", "--ro-bind", "/", "/", "--dev", "/dev"],
}


@pytest.mark.parametrize("sandbox", SANDBOXES)
def test_a_service_with_its_own_tmp_counts_with_the_machine(vendor, user, sandbox):
    product = f"service-{list(SANDBOXES).index(sandbox)}"
    vendor.license(user, product, "--seats", 3)
    inside = {"via": SANDBOXES[sandbox](user.home)}
    for holder, other in [({}, inside), (inside, {}), (inside, inside)]:
        with user.job(f"{product}:2", **holder):
            assert user.refusal(f"{product}:2", **other) == "NO_SEAT_FREE"
            user.uses(product, **other)
    with user.job(product, **inside):
        refused = user.error("local", "deactivate", product, "--receipt", "r")
        assert refused["reason"] == "LOCAL_IN_USE"
    user.uses(f"{product}:3", **inside)


def test_services_that_start_at_once_get_no_more_than_the_seats(vendor, user):
    vendor.license(user, "service", "--seats", 2)
    command = user.command(["run", "service", "--", "cat"], SANDBOXES["PrivateTmp"](user.home))
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "bufsize": 0}
    jobs = [subprocess.Popen(command, env=user.env, cwd=user.home, **pipes) for _ in range(6)]
    eventually(lambda: [job.poll() for job in jobs].count(3) == 4)
    assert [job.poll() for job in jobs].count(None) == 2
    for job in jobs:
        job.kill()
        job.communicate()
    eventually(lambda: user.run("run", "service:2", "--", "true", code=None).returncode == 0)


def test_a_trial_starts_at_its_first_seat_and_a_contact_is_required(vendor, user):
    vendor.license(user, "tried", "--trial", "10d")
    assert user.refusal("tried:2") == "COUNT_TOO_HIGH"
    assert user.status()[0]["ends"] is None
    done = user.run("run", "tried", "--", "printenv", "TRINE_TRIAL", via=at("+5d"))
    assert done.stdout == "1\n"
    user.uses("tried", via=at("+14d"))
    assert user.refusal("tried", via=at("+16d")) == "USAGE_PERIOD_OVER"
    vendor.license(user, "tried", "--trial", "none", "--contact-every", "30d")
    user.uses("tried", via=at("+29d"))
    assert user.refusal("tried", via=at("+31d")) == "CONTACT_OVERDUE"
    assert "installed from a file" in user.error("local", "sync", code=2)["message"]


def test_an_unusable_license_does_not_hide_the_server(cluster, vendor, user):
    def with_server(**changes):
        connected = User(user.home)
        connected.env = cluster.app_env | {"HOME": str(user.home)} | changes
        return connected

    cluster.license("both", "--seats", 2, "--text", "server", "--units", 100)
    online = with_server()
    other = Vendor(user.home / "other")
    other.license(user, "both", "--text", "local", "--units", 1, "--expiration", day(2))
    other.license(user, "only-local")
    assert online.uses("both", "demo") == "local"
    assert online.uses("both", *vendor.pin) == "server"
    assert user.refusal("both", *vendor.pin) == "UNKNOWN_PRODUCT"
    assert [online.json("units", "consume", "both", 1)["remaining"] for _ in range(2)] == [0, 99]
    assert {"demo", "only-local"} <= {it["name"] for it in online.json("products")["products"]}
    with online.job("both", "only-local"):
        assert online.uses("both") == "server"
        assert online.refusal("only-local") == "NO_SEAT_FREE"
    assert online.uses("both", via=at("+3d")) == "server"
    assert user.refusal("both", via=at("+3d")) == "LICENSE_EXPIRED"
    broken = with_server(TRINE_CERT="missing").error("run", "both", "--", "true", code=5)
    assert "cannot read missing" in broken["message"] and "the clock" in broken["message"]
    for file in user.store.glob("*.licenses"):
        file.write_bytes(b"")
    assert online.uses("both") == "server"
    assert user.refusal("both") == "LOCAL_DAMAGED"


def test_a_running_job_moves_to_the_server_or_pauses_when_its_license_ends(cluster, vendor, user):
    cluster.license("moving", "--seats", 1)
    vendor.license(user, "moving", "--seats", 2, "--usage-period", "3s")
    online = User(user.home)
    online.env = cluster.app_env | {"HOME": str(user.home)}
    wish = ["moving", "--ttl", "3s", *vendor.pin]
    with online.job(*wish) as moved, user.job(*wish) as paused:
        assert "license is renewed" in next(it for it in paused.stderr if "job is paused" in it)
        eventually(lambda: cluster.json("seats", "moving")["seats"])
        assert echoes(moved) and user.status()[0]["seats_used"] == 0
        vendor.license(user, "moving", "--seats", 2, "--usage-period", "1d")
        assert echoes(paused)
    assert not cluster.json("seats", "moving")["seats"]


def test_a_job_without_a_feature_text_moves_to_a_license_with_one(cluster, vendor, user):
    cluster.license("texted", "--seats", 1, "--text", "order 4711")
    vendor.license(user, "texted", "--usage-period", "3s")
    user.env = cluster.app_env | {"HOME": str(user.home)}
    with user.job("texted", "--ttl", "3s") as job:
        eventually(lambda: cluster.json("seats", "texted")["seats"])
        time.sleep(4)
        assert echoes(job)


def test_a_seat_outlasts_a_sleep_and_a_cleaner_of_temporary_files(vendor, user):
    vendor.license(user, "sleepy")
    with user.job("sleepy", "--ttl", "1s") as job:
        job.send_signal(signal.SIGSTOP)
        assert user.refusal("sleepy", "--wait", "2s") == "NO_SEAT_FREE"
        assert echoes(job)
        job.send_signal(signal.SIGCONT)
        license = user.status()[0]["license"].replace(":", "-")
        opened = [link.resolve() for link in Path(f"/proc/{job.pid}/fd").iterdir()]
        [instance] = [file for file in opened if f"{license}+" in file.name]
        instance.unlink()
        eventually(instance.exists)
        assert echoes(job) and user.refusal("sleepy") == "NO_SEAT_FREE"


def test_bad_files_are_refused_and_change_nothing(cluster, vendor, user, tmp_path):
    old = vendor.license(user, "strict")
    good = vendor.license(user, "strict", "--seats", 2).read_bytes()
    foreign = vendor.answer(User(tmp_path / "other", Machine(tmp_path, "other")), "strict")
    bad = [b"", b"hello", good[:-1], good + b"x", (user.home / "request").read_bytes()]
    for position in range(0, len(good), len(good) // 12):
        bad.append(good[:position] + bytes([good[position] ^ 1]) + good[position + 1 :])
    before, file = user.files(), tmp_path / "bad"
    for contents in bad:
        file.write_bytes(contents)
        assert user.error("local", "install", file)["reason"] == "PACKAGE_REFUSED"
    floating = cluster.issue("strict", "--seats", 1)
    for path, cause in [(old, "updated"), (foreign, "another machine"), (floating, "cluster")]:
        assert cause in user.error("local", "install", path)["message"]
    os.truncate(file, 1 << 30)
    assert "larger than" in user.error("local", "install", file, code=2)["message"]
    assert user.files() == before


def test_an_edited_or_copied_store_is_refused_and_kept(vendor, user, tmp_path):
    vendor.license(user, "kept", "--units", 9)
    # The same home directory on a new laptop.
    elsewhere, before = User(user.home, Machine(tmp_path, "new")), user.files()
    assert elsewhere.refusal("kept") == "OTHER_MACHINE"
    vendor.license(elsewhere, "kept", "--text", "new")
    assert (elsewhere.uses("kept"), user.uses("kept")) == ("new", "")
    assert before.items() < user.files().items()

    [file] = [Path(it["file"]) for it in user.status() if not it["reason"]]
    edited = file.read_bytes()[:-32].replace(b"kept", b"kelp", 1)
    file.write_bytes(edited + hashlib.sha256(edited).digest())
    assert user.refusal("kelp") == "LOCAL_DAMAGED"
    os.truncate(file, 1 << 30)
    assert {it["reason"] for it in user.status()} == {"LOCAL_DAMAGED", "OTHER_MACHINE"}


def test_a_receipt_ends_the_license_for_good(vendor, user):
    installed = vendor.license(user, "returned")
    update = vendor.answer(user, "returned", "--seats", 2)
    deactivate = ["local", "deactivate", "returned", "--receipt"]
    user.run(*deactivate, "missing/receipt", code=1)
    user.uses("returned")
    user.run(*deactivate, "receipt")
    user.run(*deactivate, "again")
    assert "deactivated" in vendor.run("vendor", "inspect", user.home / "again").stdout
    for file in (installed, update):
        assert "deactivated" in user.error("local", "install", file)["message"]
    assert user.refusal("returned") == "DEACTIVATED"
    vendor.license(user, "returned")
    user.uses("returned")


def test_a_drive_carries_its_license_and_counters(vendor, tmp_path):
    office, home = (User(tmp_path / name, Machine(tmp_path, name)) for name in ("office", "home"))
    drive = tmp_path / "stick"
    for user in (office, home):
        user.machine.plug(drive, "STICK-1")
    (drive / "folder").mkdir()
    wrong = office.error("local", "request", *vendor.pin, "--drive", drive / "folder", code=2)
    assert "no removable drive" in wrong["message"]
    vendor.license(office, "mobile", "--units", 5, drive=drive)
    consume = ["units", "consume", "mobile", 2]
    assert [user.json(*consume)["remaining"] for user in (office, home)] == [3, 1]
    office.env["TRINE_DRIVES"] = "0"
    assert ["mobile" in it.run("local", "status").stdout for it in (office, home)] == [False, True]
    with home.job("mobile", "--ttl", "2s", *vendor.pin) as job:
        # As if the drive were mounted at another path.
        [file] = drive.glob(".trine/*.licenses")
        file.rename(file.with_stem("moved"))
        with pytest.raises(subprocess.TimeoutExpired):
            job.wait(3)
        assert home.refusal("mobile") == "NO_SEAT_FREE"
        (drive / ".trine").rename(drive / "unplugged")
        assert "LICENSE_GONE" in next(it for it in job.stderr if "job is paused" in it)
        (drive / "unplugged").rename(drive / ".trine")
        assert echoes(job)


def test_a_job_pauses_while_its_license_cannot_be_read(vendor, user):
    vendor.license(user, "unread")
    with user.job("unread", "--ttl", "1s") as job:
        (user.store / "lock").unlink()
        (user.store / "lock").symlink_to("nowhere")
        assert "cannot use" in next(it for it in job.stderr if "job is paused" in it)
        (user.store / "lock").unlink()
        assert echoes(job)


def kills(user, *args):
    """Runs a command from the same state again and again, and kills it at each system call that
    changes a file. Yields after each kill."""
    before = user.files()
    for call in ("flock", "fchmod", "write", "fsync", "/^rename"):
        for count in itertools.count(1):
            shutil.rmtree(user.store)
            user.store.mkdir()
            for name, contents in before.items():
                (user.store / name).write_bytes(contents)
            inject = f"inject={call}:signal=KILL:when={count}"
            strace = ["strace", "-fo", os.devnull, "-e", f"trace={call}", "-e", inject]
            if user.run(*args, via=strace, code=None).returncode != -signal.SIGKILL:
                assert count > 1, call
                break
            yield


def test_a_kill_during_any_write_keeps_the_license_and_its_counters(vendor, user):
    def after_each_kill(args, field):
        seen = set()
        for _ in kills(user, *args):
            [license] = user.status()
            seen.add(license[field])
            user.run(*args)
            assert len(user.files()) == 2, "no draft is left"
            assert user.status()[0]["units_left"] == 7
        return seen

    vendor.license(user, "robust", "--units", 10)
    assert after_each_kill(["units", "consume", "robust", 3, "--id", 1], "units_left") == {10, 7}
    update = vendor.answer(user, "robust", "--seats", 2)
    assert after_each_kill(["local", "install", update], "seats") == {1, 2}
    deactivate = ["local", "deactivate", "robust", "--receipt", "receipt", "--force"]
    assert after_each_kill(deactivate, "reason") == {None, "DEACTIVATED"}


def test_a_full_disk_refuses_units_and_keeps_the_license(vendor, user):
    vendor.license(user, "full", "--units", 10)
    before = user.files()
    full = ["sh", "-c", 'trap "" XFSZ; ulimit -f 1; exec "$@"', "sh"]
    assert user.error("units", "consume", "full", 1, via=full)["reason"] == "LOCAL_STORE"
    assert user.files() == before
    user.uses("full", via=full)


def test_a_new_firm_key_keeps_the_pinned_root_and_protected_files(tmp_path):
    vendor, old, new = Vendor(tmp_path / "vendor"), User(tmp_path / "a"), User(tmp_path / "b")
    script, passphrase = tmp_path / "solver", tmp_path / "passphrase"
    script.write_text("#!/bin/sh\necho solved\n")
    passphrase.write_text("another long passphrase")
    vendor.run("vendor", "protect", script, "--dir", vendor.keys, "--product", "cad")
    vendor.license(old, "cad")
    before = [(vendor.keys / name).read_bytes() for name in ("vendor.root", "firm.cert")]

    vendor.run("vendor", "replace-key", "--dir", vendor.keys, "--new-passphrase-file", passphrase)
    assert vendor.root.read_bytes() == before[0]
    assert (vendor.keys / "firm.cert").read_bytes() != before[1]
    vendor.env["TRINE_VENDOR_PASSPHRASE"] = passphrase.read_text()
    vendor.run("vendor", "replace-key", "--dir", vendor.keys)
    vendor.license(new, "cad")
    for user in (old, new):
        done = user.run("run", "cad", *vendor.pin, "--protected", "--", f"{script}.protected")
        assert done.stdout == "solved\n"
