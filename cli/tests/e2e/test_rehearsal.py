"""`--rehearse` beside a running cluster. test_backup.py compares it with real restores."""

import json
import re
import shutil
import subprocess
from contextlib import ExitStack
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
import test_plan
from local_support import at
from test_backup import back_up, form, take_a_seat
from test_plan import contents

from conftest import TRINE, eventually

vendor = test_plan.vendor

FIXTURES = Path(__file__).parent.parent / "fixtures"
REHEARSE = ("cluster", "restore", "--rehearse")


def day(offset):
    return (datetime.now(UTC) + timedelta(days=offset)).strftime("%Y-%m-%d")


@pytest.fixture(scope="module")
def site(tmp_path_factory, vendor):
    """A running cluster. `nightly` has the license `cad`; `dated` also has two with dates."""
    with ExitStack() as stack:
        site = test_plan.Site(tmp_path_factory.mktemp("production"), stack, vendor)
        form(site)
        back_up(site, "nightly")
        back_up(site, "plain", "--ledger-only")
        site.license("term", "--seats=1", "--expiration", day(30))
        site.run("license", "install", site.issue("next", "--seats=1", "--activation", day(20)))
        back_up(site, "dated")
        yield site


def run(site, *args, via=(), key="key"):
    command = [*via, TRINE, "--json", *REHEARSE, "--identity", key, *args]
    options = {"env": site.env, "cwd": site.home, "text": True, "timeout": 120}
    return subprocess.run(list(map(str, command)), capture_output=True, check=False, **options)


def report(done, code=0):
    assert done.returncode == code, (done.stdout, done.stderr)
    result = json.loads(done.stdout)
    assert result["would_serve"] == (code == 0)
    return result


def error(done):
    assert done.returncode and not done.stdout
    return json.loads(done.stderr)["error"]


def verdicts(result):
    return {it["product"]: (it["would_serve"], it["reason"]) for it in result["licenses"]}


def later(days):
    return at(f"+{days}d")


def traced(log, *flags):
    return ["strace", "-f", "--seccomp-bpf", "-o", log, "-e", "trace=%network,%file", *flags]


def assert_left_nothing(log):
    """No socket was opened, and all that was written is in one directory, which is gone."""
    calls = log.read_text()
    assert not re.findall(r"\b(?:socket|bind|listen|connect)\(.*", calls)
    scratch = re.search(r'mkdir(?:at)?\((?:AT_FDCWD, )?"([^"]+)"', calls)[1]
    for call in re.findall(r".*(?:O_WRONLY|O_RDWR|mkdir\w*\(|rename\w*\().*", calls):
        assert scratch in call, call
    assert not Path(scratch).exists()


@pytest.mark.parametrize("flags", [(), ("--dir=cluster",), ("--dir=new",)])
def test_a_rehearsal_opens_no_socket_and_leaves_no_file(site, tmp_path, flags):
    before = contents(site.dir)
    result = report(run(site, "nightly", *flags, via=traced(tmp_path / "calls")))
    assert verdicts(result) == {"cad": (True, None)}
    assert (result["containers"], result["history"], result["warnings"]) == (3, True, [])
    assert result["plan"] == ("directory" if "--dir=cluster" in flags else "backup")
    assert_left_nothing(tmp_path / "calls")
    assert contents(site.dir) == before and not (site.home / "new").exists()


def test_production_serves_on_even_if_the_command_names_it(site):
    report(run(site, "nightly", "--host", site.hosts, "--quiet=0s"))
    take_a_seat(site)
    status = eventually(lambda: site.json("cluster", "status", code=None).get("cluster"))
    assert status["epoch"] == 0


@pytest.mark.parametrize(("name", "code"), [("SIGINT", 130), ("SIGTERM", 143), ("SIGHUP", 129)])
def test_a_signal_while_the_plan_is_copied_leaves_no_key(site, tmp_path, name, code):
    inject = ("-e", f"inject=?mkdir,mkdirat:signal={name}:when=3")
    via = [word for word in traced(tmp_path / "calls", *inject) if word != "--seccomp-bpf"]
    assert error(run(site, "nightly", via=["env", "--default-signal", *via]))["exit"] == code
    assert_left_nothing(tmp_path / "calls")


def test_a_backup_without_containers_passes_only_with_those_of_another(site):
    site.run("cluster", "backup", "plain", "--verify", "--identity=key")
    for flags in [(), ("--dir=cluster",)]:
        result = report(run(site, "plain", *flags), code=3)
        assert verdicts(result) == {"cad": (False, "SHARES_MISSING")}
    assert report(run(site, "plain", "--containers-from=nightly"))["containers"] == 3
    page = site.run(*REHEARSE, "plain", "--identity=key", code=3).stdout
    assert "0 of 1 would serve" in page and "--containers-from" in page


def test_a_wrong_key_and_a_damaged_file_are_refused(site):
    own = site.run("cluster", "backup-key", "-o", "own").stdout.strip()
    back_up(site, "own.backup", recipient=own)
    for file in ("nightly", "own.backup"):
        assert error(run(site, file, key="own"))["reason"] == "WRONG_KEY"
    report(run(site, "own.backup", "--recovery-key=key", key="own"))
    good = (site.home / "nightly").read_bytes()
    for damaged in (good[:-1], good[:-99] + bytes([good[-99] ^ 1]) + good[-98:]):
        (site.home / "damaged").write_bytes(damaged)
        assert error(run(site, "damaged"))["reason"] == "BACKUP_REFUSED"
    assert error(run(site, "nightly", "--sha256", "0" * 64))["reason"] == "BACKUP_REFUSED"


def test_licenses_are_judged_by_the_date_of_the_rehearsal(site):
    today = verdicts(report(run(site, "dated")))
    assert today == {"cad": (True, None), "term": (True, None), "next": (False, "NOT_YET_ACTIVE")}
    # By then the plan's certificates have expired too, and a restore issues new ones.
    then = verdicts(report(run(site, "dated", via=later(400)), code=3))
    assert then == {"cad": (True, None), "term": (False, "LICENSE_EXPIRED"), "next": (True, None)}


def test_a_license_that_had_ended_in_production_is_no_loss(site):
    def install():
        """On a slow machine it may expire before it is installed."""
        soon = (datetime.now(UTC) + timedelta(seconds=10)).strftime("%Y-%m-%dT%H:%M:%SZ")
        file = site.issue("old", "--seats=1", "--expiration", soon)
        return not site.run("license", "install", file, code=None).returncode

    eventually(install)
    eventually(lambda: "LICENSE_EXPIRED" in site.run("--json", "acquire", "old", code=None).stderr)
    back_up(site, "ended")
    assert verdicts(report(run(site, "ended")))["old"] == (False, "LICENSE_EXPIRED")


def test_a_plan_that_cannot_certify_the_nodes_is_found(site, tmp_path):
    # The plan's CA lasts 36,500 days.
    assert report(run(site, "nightly", via=later(4000)))["would_serve"]
    assert error(run(site, "nightly", via=later(36_600)))["reason"] == "RESTORE_REFUSED"
    plan = tmp_path / "plan"
    shutil.copytree(site.dir, plan, symlinks=True)
    shutil.copy(plan / "pki/node-1.key", plan / "pki/ca.key")
    refused = error(run(site, "nightly", "--dir", plan, via=traced(tmp_path / "calls")))
    assert str(plan / "pki/ca.key") in refused["message"]
    assert_left_nothing(tmp_path / "calls")
    (plan / "pki/ca.key").unlink()
    (warning,) = report(run(site, "nightly", "--dir", plan))["warnings"]
    assert "enroller" in warning


def test_a_single_server_would_not_serve_a_clusters_license(site):
    rehearse = ("serve", "restore", "nightly", "--rehearse", "--identity=key", "--dir=server")
    result = site.json(*rehearse, code=3)
    assert verdicts(result) == {"cad": (False, "HOSTING_MISMATCH")}
    assert result["warnings"] and not (site.home / "server").exists()


@pytest.mark.parametrize(
    "backup", sorted(FIXTURES.glob("*/[cs]*.backup")), ids=lambda it: f"{it.parent.name}-{it.stem}"
)
def test_the_backups_of_each_release_are_rehearsed(tmp_path, backup):
    """The recorded clusters export no containers, and a server of 0.1.2 only sealed ones."""
    key = shutil.copy(backup.with_name("backup.key"), tmp_path)
    Path(key).chmod(0o600)
    is_server = backup.stem == "server"
    command = [TRINE, "--json", "serve" if is_server else "cluster", "restore", backup]
    command += ["--rehearse", "--identity", key]
    done = subprocess.run(command, capture_output=True, check=False, env={}, text=True, timeout=120)
    is_sealed = is_server and backup.parent.name == "0.1.2"
    serves = is_server and not is_sealed
    result = report(done, code=0 if serves else 3)
    expected = (True, None) if serves else (False, "SHARES_MISSING")
    assert verdicts(result)["office" if is_server else "demo"] == expected
    assert bool(result["warnings"]) == is_sealed
