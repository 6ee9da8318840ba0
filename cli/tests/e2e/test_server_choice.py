"""A server is one source however it is named, and an error names the real cause."""

import json
import os
import re
import signal
import socket
import socketserver
import subprocess
import tempfile
import threading
import time
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest
from agent_support import Agent
from local_support import User, Vendor, at, echoes
from test_joining import NameServer, apply, invite
from test_serve import Site

from conftest import eventually, free_port


@contextmanager
def new_site(name, firm):
    """A vendor's single server. Its `cad` has the vendor's name as its feature text."""
    with tempfile.TemporaryDirectory(prefix="trine-") as home, ExitStack() as stack:
        site = Site(Path(home), stack, Path(home) / "vendor")
        site.run("vendor", "init", "--dir", site.vendor, "--name", name, "--firm", firm)
        site.serve()
        site.run("trust", "add", site.vendor / "vendor.root")
        sell(site, "cad", "--seats", 9, "--text", name, "--borrow", "7d", "--feature-map", 1)
        site.credentials("alice")
        site.name, site.address = name, f"127.0.0.1:{site.port}"
        site.pin = ("--vendor-root", site.vendor / "vendor.root")
        yield site


@pytest.fixture(scope="module")
def acme():
    with new_site("acme", 6000031) as site:
        sell(site, "solo", "--seats", 1)
        yield site


@pytest.fixture(scope="module")
def globex():
    with new_site("globex", 6000032) as site:
        yield site


@pytest.fixture
def user(tmp_path):
    user = User(tmp_path / "user")
    user.env["TRINE_MACHINE"] = re.sub(r"\W|_", "", tmp_path.name)
    return user


def sell(site, product, *terms):
    site.license(product, "--hosting", "server", *terms)


def join(user, site):
    return Path(user.json("join", invite(site))["file"])


def add_credentials(user, site, hosts=None, name="alice", file="0"):
    """Puts a credentials file in the user's folder. `0` sorts before any joined server."""
    path = user.home / f".config/trine/servers/{file}.credentials"
    path.parent.mkdir(parents=True, exist_ok=True)
    text = (site.home / f"{name}.credentials").read_text()
    path.write_text(re.sub("Trine-Hosts:.*", f"Trine-Hosts: {hosts or site.address}", text))


@contextmanager
def behind_agent(user, site):
    agent = Agent(site, user.env["TRINE_MACHINE"], env=user.env)
    program = User(user.home / "program")
    program.env["TRINE_HOST"] = f"unix:{agent.socket}"
    try:
        yield program
    finally:
        agent.process.terminate()


@contextmanager
def waiter(user, *wish):
    command = user.command(["run", *wish, "--wait", "5m", "--", "true"])
    with subprocess.Popen(command, env=user.env, stderr=subprocess.DEVNULL) as process:
        try:
            yield process
        finally:
            process.terminate()


@contextmanager
def colleague(site):
    """Holds the only seat of `solo`."""
    eventually(lambda: not site.json("seats", "solo")["seats"])
    lease = site.json("acquire", "solo", "--ttl", "10m", env=site.as_user())
    try:
        yield
    finally:
        site.run("release", lease["lease"], "--token", lease["token"], env=site.as_user())


@pytest.fixture(params=["direct", "alias", "agent", "pinned behind the agent"])
def two_credentials(request, acme, user):
    """A program whose machine has joined a server and has a credentials file for it."""
    join(user, acme)
    add_credentials(user, acme, f"localhost:{acme.port}" if request.param == "alias" else None)
    with ExitStack() as stack:
        if "agent" in request.param:
            user = stack.enter_context(behind_agent(user, acme))
        yield user, acme.pin if "pinned" in request.param else ()


def test_a_revoked_job_does_not_run_on_under_its_other_credential(acme, two_credentials):
    user, pin = two_credentials
    with user.job("cad", *pin, "--ttl", "10s") as job:
        (seat,) = acme.json("seats", "cad")["seats"]
        acme.run("seats", "revoke", seat["seat"])
        assert job.wait(60) != 0
        assert "revoked" in job.stderr.read()
    eventually(lambda: not acme.json("seats", "cad")["seats"])


def test_a_waiter_with_two_credentials_has_one_place(acme, two_credentials):
    user, pin = two_credentials
    with ExitStack() as stack:
        with colleague(acme):
            process = stack.enter_context(waiter(user, "solo", *pin))
            eventually(lambda: acme.json("seats", "solo")["waiting"])
            # The second credential has its turn after less than a second.
            for _ in range(8):
                assert len(acme.json("seats", "solo")["waiting"]) == 1
                time.sleep(0.5)
        assert process.wait(60) == 0


def test_a_start_with_two_credentials_is_denied_once(acme, user):
    join(user, acme)
    add_credentials(user, acme)
    with colleague(acme):
        assert user.refusal("solo", "--holder", "no-seat") == "NO_SEAT_FREE"
    assert user.refusal("solo", "--holder", "no-bit", "--features", 2) == "FEATURE_MISSING"
    history = acme.run("usage", "--csv", "--product", "solo").stdout.splitlines()
    assert [sum(holder in row for row in history) for holder in ("no-seat", "no-bit")] == [1, 1]


def test_the_second_credential_gets_what_the_first_may_not(acme, user):
    join(user, acme)
    add_credentials(user, acme)
    rule = 'products = ["solo"]\ncredentials = ["joined/*"]\n'
    for policy in (f"[[allow]]\n{rule}", f'[[reserve]]\nname = "desks"\nseats = 1\n{rule}'):
        apply(acme, policy)
        user.uses("solo")
        user.uses("solo", "--wait", "60s")
        assert user.json("why", "solo")["would_start"]
    apply(acme, "[[show_holders]]\n")

    acme.credentials("former")
    add_credentials(user, acme, name="former")
    acme.run("pki", "revoke", "application-former", "--dir", acme.dir / "pki", "--yes")
    eventually(lambda: acme.run("products", env=acme.as_user("former"), code=None).returncode)
    user.uses("solo")
    user.uses("solo", "--host", acme.address)


def test_a_stale_file_does_not_block_a_pinned_program_on_an_admitted_subnet(acme, globex, user):
    add_credentials(user, globex, acme.address)
    apply(acme, 'anonymous_subnets = ["127.0.0.0/8"]\n')
    assert user.uses("cad", "--host", acme.address, *acme.pin) == "acme"
    user.env["TRINE_HOST"] = acme.address
    assert user.uses("cad", *acme.pin) == "acme"
    apply(acme, "[[show_holders]]\n")


def test_why_does_not_wait_for_a_silent_server_that_a_start_does_not_need(acme, globex, user):
    with socket.create_server(("127.0.0.1", 0), backlog=500) as silent:
        add_credentials(user, acme)
        add_credentials(user, globex, f"127.0.0.1:{silent.getsockname()[1]}", file="silent")
        with behind_agent(user, acme) as program:
            for _ in range(4):
                sources = program.json("why", "cad")["sources"]
                assert [it["would_grant"] for it in sources if it["kind"] == "server"] == [
                    True,
                    False,
                ]


def test_the_server_in_trine_host_comes_first(acme, globex, user):
    join(user, acme)
    join(user, globex)
    for site in (acme, globex):
        for host in (site.address, f"{site.port}@LOCALHOST"):
            user.env["TRINE_HOST"] = host
            assert user.uses("cad") == site.name
            servers = [it for it in user.json("why", "cad")["sources"] if it["kind"] == "server"]
            assert [it["would_grant"] for it in servers] == [True, True]
            assert servers[0]["name"] == site.address
    with behind_agent(user, acme) as program:
        assert program.uses("cad") == "globex"
    assert user.uses("cad", *acme.pin) == "acme"


@pytest.mark.parametrize("via_agent", [False, True])
def test_a_pinned_borrow_goes_to_its_vendor(acme, globex, user, via_agent):
    join(user, acme)
    join(user, globex)
    for ours, other in ((acme, globex), (globex, acme)):
        user.env["TRINE_HOST"] = other.address
        history = other.run("usage", "--csv", "--product", "cad").stdout
        with ExitStack() as stack:
            program = stack.enter_context(behind_agent(user, ours)) if via_agent else user
            program.run("borrow", "cad", "--for", "1h", *ours.pin)
            assert len(ours.json("seats", "cad")["seats"]) == 1
            program.run("borrow", "cad", "--for", "2h", "--extend", *ours.pin)
            program.run("return", "cad", *ours.pin)
        assert not ours.json("seats", "cad")["seats"]
        assert other.run("usage", "--csv", "--product", "cad").stdout == history


@pytest.mark.parametrize("connect", [join, add_credentials])
def test_a_host_option_finds_the_credential_for_that_server(acme, globex, user, connect):
    connect(user, acme)
    join(user, globex)
    (user.home / "license.dat").write_text(f"SERVER localhost ANY {acme.port}\n")
    for servers in (f"{acme.port}@127.0.0.1", f"{acme.port}@LocalHost", "license.dat"):
        assert "Users of solo" in user.run("lmstat", "-a", "-c", servers).stdout
    assert "solo" not in user.run("lmstat", "-a", "-c", f"{globex.port}@localhost").stdout
    for site in (acme, globex):
        assert user.uses("cad", "--host", site.address) == site.name
        assert user.uses("cad", "--host", site.address, *site.pin) == site.name
    assert user.refusal("solo", "--host", globex.address) == "UNKNOWN_PRODUCT"
    user.env["TRINE_HOST"] = acme.address
    assert user.uses("cad") == "acme"


def test_a_host_option_may_be_an_address_that_no_file_has(acme, globex, user):
    files = [join(user, acme), join(user, globex)]
    for file in files:
        dead = {"hosts": f"127.0.0.1:{free_port()}"}
        file.write_text(json.dumps(json.loads(file.read_text()) | dead))
    for site in (acme, globex):
        assert user.uses("cad", "--host", site.address) == site.name
    assert "Users of solo" in user.run("lmstat", "-a", "-c", f"{acme.port}@localhost").stdout
    early = user.error("run", "cad", "--host", acme.address, "--", "true", code=5, via=at("-3000d"))
    assert "this machine's clock" in early["message"]
    files[0].unlink()
    assert "TRINE_CA" in user.error("lmstat", "-c", acme.address, code=5)["message"]


def both_fail(user, *wish, code, via=()):
    """Returns the error of a start, after checking that `trine why` predicts it."""
    error = user.error("run", *wish, "--", "true", code=code, via=via)
    why = user.json("why", *wish, code=4 if code == 4 else 3, via=via)
    assert (why["would_start"], why["code"]) == (False, error["code"])
    return error, why


@pytest.mark.parametrize("wish", ["cad --features 2", "cad:99"])
def test_another_edition_does_not_hide_the_outage_of_a_server(acme, globex, user, wish):
    add_credentials(user, acme)
    refusal, _ = both_fail(user, *wish.split(), code=3)
    dead = f"127.0.0.1:{free_port()}"
    add_credentials(user, globex, dead, file="pro")
    error, _ = both_fail(user, *wish.split(), code=4)
    assert error["message"].startswith(f"{dead} cannot be reached")
    assert refusal["message"].split("; ")[0] in error["message"]
    assert "upgrade" not in error["message"] and acme.address not in error["next"]


def test_nor_does_it_behind_the_agent_or_for_a_borrow(acme, globex, user):
    add_credentials(user, acme)
    add_credentials(user, globex, f"127.0.0.1:{free_port()}", file="pro")
    user.run("borrow", "cad", "--for", "1h", "--features", 2, code=4)
    with behind_agent(user, acme) as program:
        both_fail(program, "cad", "--features", 2, code=4)


def test_a_job_whose_seat_was_taken_queues_while_another_server_is_down(acme, globex, user):
    add_credentials(user, acme)
    add_credentials(user, globex, f"127.0.0.1:{free_port()}", file="other")
    with user.job("solo", "--ttl", "10s", "--on-loss", "pause") as job:
        job.send_signal(signal.SIGSTOP)
        with colleague(acme):
            job.send_signal(signal.SIGCONT)
            eventually(lambda: acme.json("seats", "solo")["waiting"])
        eventually(lambda: acme.json("seats", "solo")["seats"])
        assert echoes(job)


def test_a_wrong_vendor_root_is_named(acme, globex, user, tmp_path):
    def check(reason):
        error, why = both_fail(user, "solo", *globex.pin, code=3)
        assert error["reason"] == reason
        assert "pinned root" in error["message"] and "pinned root" in why["message"]
        assert any("--vendor-root" in it["next"] for it in why["sources"])

    user.env["TRINE_CREDENTIALS"] = acme.as_user()["TRINE_CREDENTIALS"]
    check("PROOF_REFUSED")
    user.env["TRINE_CREDENTIALS"] = globex.as_user()["TRINE_CREDENTIALS"]
    add_credentials(user, acme)
    check("UNKNOWN_PRODUCT")
    user = User(tmp_path / "laptop")
    Vendor(tmp_path / "vendor").license(user, "solo")
    check("UNKNOWN_PRODUCT")


@pytest.mark.parametrize("connect", [join, add_credentials])
@pytest.mark.parametrize("offset", ["-3000d", "+5000d"])
def test_a_wrong_clock_is_named(acme, user, connect, offset):
    connect(user, acme)
    error, why = both_fail(user, "cad", code=5, via=at(offset))
    for message in (error["message"], why["sources"][-1]["message"]):
        assert "this machine's clock shows" in message and "CA" not in message
    assert "date and time" in why["sources"][-1]["next"]


class SlowNameServer(NameServer):
    def handle(self):
        time.sleep(self.server.delay)
        super().handle()


@pytest.mark.skipif(os.getuid() != 0, reason="needs port 53")
def test_why_waits_for_a_name_server_as_long_as_a_start(user):
    with tempfile.TemporaryDirectory(prefix="trine-") as home, ExitStack() as stack:
        site = Site(Path(home), stack, Vendor(Path(home) / "vendor").keys)
        site.host = f"127.54.{site.port // 256}.{site.port % 256}"
        site.set_up()
        add_credentials(user, site, f"trine.site.test:{site.port}")
        dns = socketserver.ThreadingUDPServer((site.host, 53), SlowNameServer)
        dns.daemon_threads = True
        stack.enter_context(dns)
        threading.Thread(target=dns.serve_forever).start()
        stack.callback(dns.shutdown)
        config = site.home / "resolv.conf"
        config.write_text(f"nameserver {site.host}\noptions timeout:30\n")
        own = os.path.realpath("/etc/resolv.conf")
        via = ["bwrap", "--dev-bind", "/", "/", "--ro-bind", config, own]

        dns.delay = 4
        user.uses("cad", via=via)
        assert user.json("why", "cad", via=via)["would_start"]
        dns.delay = 60
        error, why = both_fail(user, "cad", code=4, via=via)
        assert "name server" in error["message"] and "name server" in why["message"]
