"""`trine lmstat`, read with regular expressions as monitoring scripts read it."""

import re
import shutil
import socket
import subprocess
from pathlib import Path

import pytest

from conftest import TRINE, eventually

TOTALS = r"Users of (\S+):  \(Total of (\d+) licenses issued;  Total of (\d+) licenses in use\)"
WHO = r"^    (\S+) ([a-zA-Z\d.-]+) \S+ \(v[\d.]+\) \([\w.-]+/\d+ \d+\)"
HOLDER = WHO + r", start \w{3} \d\d?/\d\d? \d\d?:\d\d(?:, (\d+) licenses)?$"
QUEUED = r"^    (\S+) (\S+) \S+ [\d.]+ \(v[\d.]+\) \(\S+ \d+\) queued for (\d+) licenses?$"
STATUS = r"^([\w.-]+): license server (UP|DOWN)(?: \(MASTER\))? v[\d.]+$"
PLUGINS = Path("/usr/lib/nagios/plugins")
FORGED = "Users of x:  (Total of 9 licenses issued;  Total of 0 licenses in use)"


def find(pattern, done):
    return re.findall(pattern, done.stdout, re.MULTILINE)


@pytest.fixture(scope="module", autouse=True)
def site(cluster):
    cluster.license("CAD_Pro", "--seats", 6, "--borrow", "7d")
    options = "GROUP design ann\nRESERVE 3 CAD_Pro GROUP design\nINCLUDE_BORROW CAD_Pro USER ann\n"
    (cluster.home / "cad.opt").write_text(options)
    cluster.run("policy", "import", "cad.opt", "-o", "policy.toml")
    cluster.run("policy", "apply", "policy.toml")
    for user, machine, count in [("ann", "ws1", 1), (FORGED, "a b), 7 licenses", 2)]:
        cluster.run(
            "acquire", f"cad_pro:{count}", "--user", user, "--machine", machine, "--ttl", "1h"
        )


def test_an_operator_sees_holders_and_names_forge_nothing(cluster):
    done = cluster.run("lmstat", "-a")
    assert find(TOTALS, done) == [("CAD_Pro", "6", "5"), ("demo", "50", "0")]
    forger = (re.sub(r"\W", "_", FORGED), "a-b---7-licenses", "2")
    assert find(HOLDER, done) == [("ann", "ws1", ""), forger]
    assert find(r"^\t(\d+) RESERVATIONs for GROUP (\w+) \(", done) == [("2", "design")]
    assert len(find(r"^[\w.-]+: license server UP \(MASTER\) v[\d.]+$", done)) == 1


def test_an_application_sees_only_totals(cluster):
    servers = ":".join("@".join(reversed(host.split(":"))) for host in cluster.hosts)
    done = cluster.run("lmstat", "-a", "-f", "CAD_Pro", "-c", servers, env=cluster.app_env)
    assert find(TOTALS, done) == [("CAD_Pro", "6", "5")]
    assert find(HOLDER, done) == []


def test_flags_select_the_sections(cluster):
    assert find(TOTALS, cluster.run("lmstat")) == []
    assert find(TOTALS, cluster.run("lmstat", "-A")) == [("CAD_Pro", "6", "5")]
    assert find(r"^demo +1\.0 +50 +trine +1-jan-0$", cluster.run("lmstat", "-i"))
    assert find(r"^lmstat v[\d.]+ build \d+ \w+$", cluster.run("lmstat", "-v"))
    assert "No such feature" in cluster.run("lmstat", "-f", "missing", code=3).stdout
    assert find(TOTALS, cluster.run("lmstat", "-s", "licenses", "-t", "30")) == []
    for flags in [("-S",), ("-S", "cadd"), ("-a", "--no-user-info")]:
        done = cluster.run("lmstat", *flags)
        assert len(find(TOTALS, done)) == 2
        assert bool(find(HOLDER, done)) == ("-S" in flags)


def test_the_heading_and_the_status_lines_name_the_same_servers(cluster):
    for env, count in [(cluster.env, 3), (cluster.app_env, len(cluster.hosts))]:
        done = cluster.run("lmstat", env=env)
        (heading,) = find(r"^License server status: ([\w,.@-]+)$", done)
        names = [server.split("@")[1] for server in heading.split(",")]
        assert [name for name, _ in find(STATUS, done)] == names
        assert len({name.split(".")[0] for name in names}) == count


def test_the_queue_is_listed(cluster):
    waiter = cluster.start(
        "acquire", "cad_pro:2", "--user", "bo", "--machine", "pc", "--wait", "1m"
    )
    assert eventually(lambda: find(QUEUED, cluster.run("lmstat", "-a"))) == [("bo", "pc", "2")]
    # The one free seat is held back for the waiter.
    assert find(TOTALS, cluster.run("lmstat", "-f", "cad_pro")) == [("CAD_Pro", "6", "6")]
    waiter.terminate()
    waiter.wait()


def test_each_license_is_listed_with_its_last_valid_day(own_cluster):
    cluster = own_cluster
    for number, (seats, end) in enumerate(
        [(5, "2091-07-01"), (2, "2090-01-01"), (2, "2090-01-01")]
    ):
        cluster.license(
            "fem", "--seats", seats, "--expiration", f"{end}T00:00:00Z", "--tmr-id", number + 1
        )
    done = cluster.run("lmstat", "-i", "fem", env=cluster.app_env)
    rows = find(r"^fem +1\.0 +(\d+) +trine +(\S+)$", done)
    assert rows == [("4", "31-dec-2089"), ("5", "30-jun-2091")]


def test_an_installed_renewal_or_successor_moves_the_listed_day(own_cluster):
    def sell(product, tmr, seats, start, end, *flags):
        dates = (
            "--expiration",
            f"{end}-01-01",
            *(("--activation", f"{start}-01-01") * bool(start)),
        )
        own_cluster.license(product, "--tmr-id", tmr, "--seats", seats, *dates, *flags)

    def rows(product):
        done = own_cluster.run("lmstat", "-i", product, env=own_cluster.app_env)
        return find(r"^\w+ +1\.0 +(\d+) +trine +31-dec-(\d+)$", done)

    for tmr, (product, seats, start, expected) in enumerate(
        [
            ("same", 5, 2090, [("5", "2094")]),
            ("fewer", 3, 2090, [("2", "2089"), ("3", "2094")]),
            ("gap", 5, 2091, [("5", "2089")]),
        ],
        1,
    ):
        sell(product, tmr, 5, None, 2090)
        sell(product, tmr, seats, start, 2095, "--serial", 2)
        eventually(lambda product=product, expected=expected: rows(product) == expected)
    sell("next", 4, 5, None, 2090)
    sell("next", 5, 5, 2090, 2095)
    eventually(lambda: rows("next") == [("5", "2094")])


def test_lmutil_succeeds_without_arguments(cluster):
    (lmutil := cluster.home / "lmutil").symlink_to(TRINE)
    assert b"lmutil lmstat" in subprocess.check_output([lmutil], env=cluster.bare_env)
    assert b"Users of demo:" in subprocess.check_output([lmutil, "lmstat", "-a"], env=cluster.env)
    assert subprocess.run([lmutil, "lmdown"], env=cluster.env, check=False).returncode == 2


@pytest.fixture(scope="module")
def nagios(cluster):
    """Runs Debian's check_flexlm, set up as the manual says. Returns the state."""
    home = cluster.home
    (home / "lmstat").symlink_to(TRINE)
    shutil.copy(PLUGINS / "check_flexlm", home)
    settings = (PLUGINS / "utils.pm").read_text()
    setting = f'$PATH_TO_LMSTAT = "{home}/lmstat";'
    (home / "utils.pm").write_text(re.sub(r"(?m)^\$PATH_TO_LMSTAT .*", setting, settings))

    def check(file, env):
        command = [home / "check_flexlm", "-t", "60", "-F", file]
        code = subprocess.run(command, env=env, cwd=home, check=False).returncode
        return ["OK", "WARNING", "CRITICAL", "UNKNOWN"][code]

    return check


@pytest.mark.failover
def test_nagios_follows_the_nodes(cluster, nagios):
    context = cluster.home / "config/trine/context.toml"
    eventually(lambda: nagios(context, cluster.bare_env) == "OK")
    follower = next(name for name in ["node-1", "node-2"] if name != cluster.leader())
    with cluster.frozen(follower):
        eventually(lambda: nagios(context, cluster.bare_env) == "WARNING")
    with cluster.frozen("node-1", "node-2", "node-3"):
        assert nagios(context, cluster.bare_env) == "CRITICAL"
        done = cluster.run("lmstat", "-a", "-t", "1", code=4)
        assert "Cannot connect to license server" in done.stdout


def test_nagios_follows_the_servers_of_a_license_file(cluster, nagios):
    def write(*addresses):
        servers = "".join(
            "SERVER {} 001122334455 {}\r\n".format(*it.split(":")) for it in addresses
        )
        text = f"# B\xfcro\r\n{servers}VENDOR cadd\r\n"
        (cluster.home / "license.dat").write_bytes(text.encode("latin-1"))

    write(*cluster.hosts)
    eventually(lambda: nagios("license.dat", cluster.app_env) == "OK")
    assert nagios("license.dat", cluster.bare_env) == "CRITICAL", "no identity"
    with socket.create_server(("127.0.0.1", 0)) as silent:
        write(f"127.0.0.1:{silent.getsockname()[1]}", *cluster.hosts)
        eventually(lambda: nagios("license.dat", cluster.app_env) == "WARNING")
    write()
    assert nagios("license.dat", cluster.app_env) == "CRITICAL"
    assert nagios("missing.dat", cluster.app_env) == "CRITICAL"
