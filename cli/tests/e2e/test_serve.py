"""`trine serve`: the first seat, later years, backup and restore, and growth into a cluster."""

import json
import os
import re
import shutil
import signal
import socket
import subprocess
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

import pytest
from console_browser import http
from hosts import Machine
from local_support import FAKETIME, at

from conftest import TRINE, Cluster, eventually, port_block, read_json

YEAR = 365 * 86_400


class Site(Cluster):
    """A single server on loopback, and a vendor."""

    def __init__(self, home, stack, vendor):
        self.home, self.stack, self.vendor, self.dir = home, stack, vendor, home / "server"
        self.host, self.port = "127.0.0.1", stack.enter_context(port_block())
        self.bare_env = {"HOME": str(home), "PATH": os.environ["PATH"]}
        self.env = self.bare_env | {
            "TRINE_CONTEXT": str(self.dir / "context.toml"),
            "TRINE_VENDOR_PASSPHRASE": "development",
        }
        self.log, self.process, self.prefix = home / "server.log", None, []
        stack.callback(self.stop)

    def command(self, *flags):
        flags = ("--dir", self.dir, "--listen", f"{self.host}:{self.port}", *flags)
        words = ["serve", "--json", "--while-stdin-open", *flags]
        return [*self.prefix, TRINE, *map(str, words)]

    def serve(self, *flags, wait=True):
        """Starts or restarts the server, and returns what it prints when it is ready."""
        self.stop()
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
        with self.log.open("a") as log:
            self.process = subprocess.Popen(self.command(*flags), env=self.env, stderr=log, **pipes)
        return wait and read_json(self.process.stdout)

    def stop(self):
        if self.process:
            self.process.communicate(timeout=60)
            assert self.process.returncode in (0, -signal.SIGKILL), self.log.read_text()
            self.process = None

    def refused_start(self, *flags):
        done = subprocess.run(self.command(*flags), env=self.env, capture_output=True, timeout=60)
        return done.returncode, done.stderr.decode()

    def error(self, *args, **options):
        stderr = self.run("--json", *args, code=None, **options).stderr
        return json.loads(stderr.splitlines()[-1])["error"]

    def issue(self, product, *terms, code=0):
        request, file = self.json("license", "request", "--force"), self.home / f"{product}.license"
        done = self.run(
            *("vendor", "issue", "--dir", self.vendor, "--product", product, *terms),
            *("--request", request["request"], "--ca-fingerprint", request["ca_fingerprint"]),
            *("-o", file, "--force"),
            code=code,
        )
        return done.stderr if code else file

    def set_up(self, *flags):
        """Starts a new server with two seats of `cad`, and writes alice's credentials."""
        ready = self.serve(*flags)
        self.run("trust", "add", self.vendor / "vendor.root")
        self.license("cad", "--seats", 2, "--hosting", "server")
        self.credentials("alice")
        return ready

    def credentials(self, name, *flags):
        return self.json("serve", "credentials", name, "--dir", self.dir, "--force", *flags)

    def as_user(self, name="alice"):
        return self.bare_env | {"TRINE_CREDENTIALS": str(self.home / f"{name}.credentials")}

    def take_a_seat(self, name="alice", product="cad"):
        """Runs a program on a proven seat."""
        root = ("--vendor-root", self.vendor / "vendor.root")
        self.run("run", product, *root, "--wait", "30s", "--", "true", env=self.as_user(name))

    def holders(self):
        return [seat["seat"] for seat in self.json("seats")["seats"]]

    def findings(self):
        return self.json("cluster", "doctor", "--disk-free", 1, code=None)["findings"]


@pytest.fixture(scope="module")
def vendor_keys(tmp_path_factory):
    folder = tmp_path_factory.mktemp("vendor")
    command = [TRINE, "vendor", "init", "--dir", folder, "--name", "Acme", "--firm", "6000020"]
    subprocess.run(command, env={"TRINE_VENDOR_PASSPHRASE": "development"}, check=True)
    return folder


@pytest.fixture
def site(vendor_keys):
    with tempfile.TemporaryDirectory(prefix="trine-") as home, ExitStack() as stack:
        yield Site(Path(home), stack, shutil.copytree(vendor_keys, Path(home) / "vendor"))


def listening_ports(pid):
    sockets = {os.readlink(fd) for fd in Path(f"/proc/{pid}/fd").iterdir() if fd.exists()}
    rows = [row.split() for row in Path("/proc/net/tcp").read_text().splitlines()[1:]]
    own = (row for row in rows if row[3] == "0A" and f"socket:[{row[9]}]" in sockets)
    return sorted(int(row[1].split(":")[1], 16) for row in own)


def test_one_process_and_one_port_serve_everything(site):
    # The server drops from root to the owner of its directory.
    site.dir.mkdir()
    if os.getuid() == 0:
        site.home.chmod(0o711)
        shutil.chown(site.dir, "nobody")
    ready = site.set_up()
    assert listening_ports(site.process.pid) == [site.port]
    assert {path.stat().st_uid for path in site.dir.rglob("*")} == {site.dir.stat().st_uid}
    site.take_a_seat()
    assert "--hosting server" in site.issue("cam", "--seats", 1, code=3)
    assert "is running" in site.refused_start()[1]

    status = site.json("cluster", "status")
    assert status["cluster"]["single_server"] == ready["address"]
    assert sorted(node["role"] for node in status["nodes"]) == ["follower", "follower", "leader"]
    assert "single server" in site.run("cluster", "doctor", "--disk-free", 1).stdout
    site.run("usage", "verify", "--every-node")
    site.run("usage", "report", "-o", "usage.report", "--from", "2020-01-01")
    browser = http()
    link = read_json(site.start("--json", "console").stdout)["login_link"]
    browser.get(link)
    eventually(lambda: "A single server" in browser.get(link.split("/login")[0]).text)
    pages = ("/", "/licenses", "/licenses/activate", "/machines")
    texts = [browser.get(link.split("/login")[0] + page).text for page in pages]
    commands = ("cluster status", "license list", "license show cad")
    for text in texts + [site.run(*command.split()).stdout for command in commands]:
        assert not re.findall(r".*\bnodes?\b.*", text)

    # Operators follow the leader within the process, and seats survive a crash.
    (site.home / "policy.toml").write_text(
        '[[deny]]\nname = "m"\nproducts = ["cad"]\nusers = ["mallory"]\n'
    )
    site.run("cluster", "transfer-leader")
    site.run("policy", "apply", "policy.toml", "--yes")
    site.run("acquire", "cad", "--user", "mallory", env=site.as_user(), code=3)
    site.run("acquire", "cad", "--ttl", "1h", env=site.as_user())
    held = site.holders()
    site.process.kill()
    health = f"127.0.0.1:{site.port + 2}"
    assert site.serve("--health", health)["cluster"] == ready["cluster"]
    assert site.holders() == held
    assert browser.get(f"http://{health}/readyz").ok

    # It serves, renews its certificates and restores without one of its three nodes.
    site.run("pki", "issue", "operator", "ops", "--dir", site.dir / "pki")
    site.run("pki", "renew", "operator-ops", "--dir", site.dir / "pki")
    site.stop()
    (site.dir / "node-1/container").write_text("damaged")
    site.serve("--address", "localhost")
    site.take_a_seat()
    eventually(lambda: "NODE_SILENT" in str(site.findings()))
    recipient = site.run("cluster", "backup-key", "-o", "key").stdout.strip()
    site.run("serve", "backup", "backup", "--dir", site.dir, "--recipient", recipient)
    site.stop()
    site.dir = site.home / "restored"
    site.run("serve", "restore", "backup", "--dir", site.dir, "--identity", "key", "--yes")
    assert site.serve()["licenses"] == 1
    site.run("--context", site.dir / "context.toml", "license", "repair", "--all")

    # Without two of them, it does not start as a new server.
    site.stop()
    for node in (1, 2):
        shutil.rmtree(site.dir / f"node-{node}")
    assert site.refused_start()[0] == 6


@pytest.mark.skipif(os.getuid() != 0, reason="needs root")
def test_roots_commands_find_the_services_directory(site):
    lib, passwd = site.home / "lib", site.home / "passwd"
    lib.mkdir()
    lib.chmod(0o755)
    passwd.write_text("root:x:0:0::/root:/bin/sh\ntrine:x:4242:4242::/var/lib/trine:/bin/false\n")
    passwd.chmod(0o644)
    mounts = ("--bind", lib, "/var/lib", "--bind", passwd, "/etc/passwd")
    trine = ["bwrap", "--dev-bind", "/", "/", *mounts, TRINE, "--json"]
    options = {"env": site.bare_env, "cwd": site.home, "text": True}
    command = [*trine, "serve", f"--listen=127.0.0.1:{site.port}", "--while-stdin-open"]
    with subprocess.Popen(
        command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, **options
    ) as server:
        assert read_json(server.stdout)["dir"] == "/var/lib/trine/server"
        subprocess.run([*trine, "trust", "add", site.vendor / "vendor.root"], check=True, **options)
        subprocess.run([*trine, "serve", "credentials", "alice"], check=True, **options)
        site.run("products", env=site.as_user())
    assert {path.stat().st_uid for path in lib.rglob("*")} == {4242}


def test_bad_input_creates_no_server(site):
    for flags in [("--address", "0.0.0.0"), ("--address", "a b"), ("--address", "unix:/a")]:
        assert site.refused_start(*flags)[0] == 2
    assert site.error("serve", "credentials", "alice", "--dir", site.dir)["reason"] == "USAGE"
    assert not site.dir.exists()
    site.dir.mkdir()
    (site.dir / "settings.toml").write_text("[limits]\nconnections = 0\n")
    assert "limits.connections" in site.refused_start()[1]
    (site.dir / "settings.toml").rename(site.dir / "notes.txt")
    assert "notes.txt" in site.refused_start()[1]
    assert not (site.dir / "server.json").exists()


def test_certificates_follow_the_years_and_the_address(site):
    offset = site.home / "offset"
    clock = {
        "LD_PRELOAD": FAKETIME,
        "FAKETIME_TIMESTAMP_FILE": str(offset),
        "FAKETIME_CACHE_DURATION": "1",
        "FAKETIME_DONT_FAKE_MONOTONIC": "1",
    }
    site.env |= clock
    site.bare_env |= clock

    def shift(seconds):
        offset.with_suffix(".new").write_text(f"{seconds:+}\n")
        offset.with_suffix(".new").rename(offset)

    # The first start has a clock that is twenty years behind.
    shift(-20 * YEAR)
    site.serve()
    shift(0)
    site.set_up()
    site.credentials("bob", "--days", 750)
    site.credentials("monitor", "--days", 750, "--role", "viewer")

    def fetch_renewal(name):
        file = site.home / f"{name}.credentials"
        before = file.read_text()
        eventually(
            lambda: (
                site.run("products", env=site.as_user(name), code=None)
                and file.read_text() != before
            )
        )

    def is_refused(name):
        return site.run("products", env=site.as_user(name), code=None).returncode == 5

    shift(2 * YEAR)
    eventually(lambda: site.run("cluster", "status", code=None).returncode == 0)
    site.take_a_seat()
    fetch_renewal("monitor")

    # Bob has missed his renewal. The cluster's date takes a moment to follow the clock.
    site.stop()
    shift(int(3.5 * YEAR))
    site.serve()
    eventually(lambda: is_refused("bob"))
    fetch_renewal("monitor")
    site.run("seats", env=site.as_user("monitor"))
    site.run("acquire", "cad", env=site.as_user("monitor"), code=5)

    # It was switched off for years, and has a new name. The name need not resolve.
    site.stop()
    shift(9 * YEAR)
    site.serve("--address", "localhost,licenses.example")
    site.take_a_seat()
    eventually(lambda: is_refused("monitor"))
    assert site.credentials("bob")["address"] == f"localhost:{site.port}"
    site.take_a_seat("bob")
    show = ["openssl", "x509", "-in", site.dir / "pki/node-1.pem", "-noout", "-text"]
    assert "licenses.example" in subprocess.check_output(show, text=True)

    site.run("pki", "revoke", "application-bob", "--dir", site.dir / "pki")
    eventually(lambda: is_refused("bob"))
    site.credentials("bob")
    site.take_a_seat("bob")

    # The containers' certificates have expired too.
    shift(12 * YEAR)
    site.serve()
    site.license("cam", "--seats", 1, "--hosting", "server")


@pytest.mark.parametrize("key_file", [False, True])
def test_a_backup_restores_on_a_new_machine(site, key_file):
    if key_file:
        site.dir.mkdir()
        key = site.home / "container.key"
        key.touch(0o600)
        key.write_bytes(os.urandom(32))
        (site.dir / "settings.toml").write_text(f'[container]\nkey_file = "{key}"\n')
    site.prefix = Machine(site.home, "old").prefix
    cluster = site.set_up()["cluster"]
    site.run("acquire", "cad", "--ttl", "1h", env=site.as_user())
    held, history = site.holders(), site.run("usage", "--csv").stdout
    recipient = site.run("cluster", "backup-key", "-o", "key").stdout.strip()
    flags = ("--dir", site.dir, "--recipient", recipient, "--force")
    command = [*site.prefix, TRINE, "--json", "serve", "backup", "backup", *flags]
    taken = json.loads(subprocess.check_output(command, env=site.env, cwd=site.home))
    opening = ("--identity", "key", "--sha256", taken["sha256"])
    site.run("serve", "backup", "--verify", "backup", *opening)
    site.stop()

    def restore(file="backup"):
        words = ["serve", "restore", file, "--dir", site.dir, "--json", "--quiet", "0s", *opening]
        command = [*site.prefix, TRINE, *words]
        return subprocess.run(command, env=site.env, cwd=site.home, capture_output=True, text=True)

    site.prefix = Machine(site.home, "new").prefix
    assert "holds another server" in restore().stderr
    if key_file:
        site.serve()
        site.take_a_seat()
        site.stop()
    else:
        code, message = site.refused_start()
        assert code == 6 and "trine serve restore" in message
    shutil.rmtree(site.dir)
    (site.home / "half").write_bytes((site.home / "backup").read_bytes()[:-9])
    assert restore("half").returncode == 3 and not site.dir.exists()
    if key_file:
        key.unlink()
        assert "remove [container]" in restore().stderr
        (site.dir / "settings.toml").write_text("")
    restored = json.loads(restore().stdout)
    assert len(restored["licenses"]) == 1 and not restored["to_reissue"]
    assert json.loads(restore().stdout)["already"]

    assert site.serve()["cluster"] == cluster
    assert site.holders() == held
    eventually(lambda: site.run("usage", "--csv", code=None).stdout.startswith(history))
    site.take_a_seat()


def test_cluster_backup_restores_everything_on_the_server_and_fails_elsewhere(site):
    site.set_up()
    site.credentials("timer", "--role", "backup")
    recipient = site.run("cluster", "backup-key", "-o", "key").stdout.strip()
    command, remote = ("cluster", "backup", "--recipient", recipient), site.as_user("timer")
    error = site.error(*command, "ledger", env=remote)
    assert (error["exit"], error["reason"]) == (3, "BACKUP_INCOMPLETE")
    assert "trine serve backup" in error["next"] and "--without-containers" in error["next"]
    verified = site.run("cluster", "backup", "--verify", "ledger", "--identity=key").stdout
    assert "needs containers from elsewhere" in verified
    assert "backup:timer" not in site.run("usage", "changes").stdout
    accepted = site.run(*command, "accepted", "--without-containers", env=remote).stdout
    assert accepted.startswith("The ledger is backed up")

    assert site.run(*command, "whole").stdout.startswith("The server is backed up")
    site.stop()
    shutil.rmtree(site.dir)
    site.prefix = Machine(site.home, "new").prefix
    restore = ["serve", "restore", "whole", "--dir", site.dir, "--identity=key", "--quiet=0s"]
    subprocess.run([*site.prefix, TRINE, *restore], env=site.env, cwd=site.home, check=True)
    site.serve()
    site.take_a_seat()


def test_a_clusters_license_does_not_serve_after_a_restore(site, cluster):
    """Not even with the cluster's own containers."""
    cluster.license("both", "--seats", 1, "--hosting", "server")
    later = cluster.issue("later", "--seats", 1)
    recipient = site.run("cluster", "backup-key", "-o", "key").stdout.strip()
    # Its nodes have no backup.recipients. No retry would change that.
    back_up = ("cluster", "backup", site.home / "backup", "--recipient", recipient)
    refusal = cluster.run(*back_up, "--retry-for=1h", code=3).stderr
    assert "backup.recipients" in refusal and "--without-containers" in refusal
    for node in ("node-1", "node-2", "node-3"):
        (site.dir / node).mkdir(parents=True)
        shutil.copy(cluster.dir / node / "data/container", site.dir / node)
    site.run("serve", "restore", "backup", "--dir", site.dir, "--identity", "key", "--quiet", "0s")
    site.serve()
    site.run("run", "both", "--wait", "30s", "--", "true")
    assert site.error("acquire", "demo")["reason"] == "SHARES_MISSING"
    refusal = site.error("license", "install", later)
    assert refusal["reason"] == "PACKAGE_REFUSED" and "single server" in refusal["message"]


def test_it_grows_into_a_cluster_while_a_seat_is_held(site):
    # With so short a log, the new nodes get a snapshot and must fetch the history.
    site.dir.mkdir()
    (site.dir / "settings.toml").write_text("[storage]\nsnapshot_every = 100\nlog_kept = 10\n")
    cluster = site.set_up()["cluster"]
    site.run("bench", "--product", "cad", "--clients", 1, "--secs", 1, "--closed-loop", "--yes")
    program = ("run", "cad", "--vendor-root", site.vendor / "vendor.root", "--", "cat")
    holder = site.start(*program, env=site.as_user(), stdin=subprocess.PIPE)
    held = eventually(site.holders)
    history = site.run("usage", "--csv").stdout

    hosts = ("--balancers", "127.0.0.21,127.0.0.22", "--virtual-ip", "127.0.0.100")
    plan = ("cluster", "plan", "--from-server", site.dir, "--port", site.port + 10, *hosts)
    assert "own address" in site.error(*plan, "--nodes=127.0.0.1,127.0.0.12,127.0.0.13")["message"]
    assert not (site.home / "cluster").exists()
    site.run(*plan, "--nodes=127.0.0.11,127.0.0.12,127.0.0.13")
    assert "cluster grow" in site.run("cluster", "form", code=2).stderr
    assert site.error("cluster", "grow", "--wait", "0s")["reason"] == "UNREACHABLE"
    fingerprints = []
    for node in ("node-4", "node-5", "node-6"):
        installed = site.json("cluster", "install", f"cluster/{node}.bundle", "--root", node)
        fingerprints.append(installed["fingerprint"])
        with (site.home / f"{node}.log").open("w") as log:
            config = site.home / node / "etc/trine/node.toml"
            site.stack.callback(site.start("node", "--config", config, stderr=log).kill)
    assert site.error("cluster", "grow", "--expect", "a,b,c")["reason"] == "CONTAINER_CHANGED"
    with socket.create_server(("127.0.0.1", site.port + 6)):
        refusal = site.error("cluster", "grow", "--wait", "2s")
    assert "does not reach" in refusal["message"] and not (site.dir / "growth.json").exists()
    assert site.json("cluster", "status")["cluster"]["single_server"]

    site.credentials("carol")
    site.credentials("dave")
    site.run("pki", "issue", "operator", "ops", "--dir", site.dir / "pki")

    # Both the command and the server are killed after the first replacement.
    site.serve()
    grow = ("cluster", "grow", "--dir", site.home / "cluster", "--expect", ",".join(fingerprints))
    first = site.start(*grow, stderr=subprocess.PIPE)
    assert any("node-4 has replaced node-1" in line for line in first.stderr)
    first.kill()
    site.process.kill()
    site.serve()
    assert site.json(*grow) == {"cluster": cluster, "nodes": [4, 5, 6], "changed": True}
    assert not site.json(*grow)["changed"]

    # The old address and credentials work without anything else in the old directory.
    for name in ("node-1", "node-2", "node-3", "pki"):
        shutil.rmtree(site.dir / name)
    site.process.kill()
    site.serve(wait=False)
    site.env |= {"TRINE_CONTEXT": "cluster/context.toml", "TRINE_HOST": f"127.0.0.1:{site.port}"}
    site.take_a_seat()
    assert site.holders() == held and holder.poll() is None
    assert site.run("usage", "--csv").stdout.startswith(history)
    site.run("usage", "verify", "--every-node")
    eventually(lambda: site.findings() == [])
    holder.communicate("")
    assert holder.returncode == 0

    site.license("cam", "--seats", 1)
    site.take_a_seat(product="cam")
    for name in ("application-alice", "application-carol", "operator-ops"):
        site.run("pki", "revoke", name, "--dir", "cluster/pki")
    site.run("acquire", "cad", env=site.as_user(), code=5)
    site.run("cluster", "plan", "--without-server")
    site.run("cluster", "install", "cluster/node-4.bundle", "--root", "node-4", "--no-start")
    assert '"127.0.0.1"' not in (site.home / "node-4/etc/trine/node.toml").read_text()

    # A rotation covers the server's live credentials, and names who still needs a new file.
    site.env["TRINE_HOST"] = ",".join(f"127.0.0.1{n}:{site.port + 10}" for n in "123")
    site.run("products", env=site.as_user("dave") | {"TRINE_HOST": site.env["TRINE_HOST"]})
    begun = site.run("cluster", "rotate-ca", "--wait", "0s", code=4).stderr
    assert "dave.credentials" in begun and "app:dave" in begun and "carol" not in begun


def test_a_short_start_with_the_clock_ahead_ends_no_license(site):
    site.set_up()
    until = time.strftime("%F", time.gmtime(time.time() + 10 * 86_400))
    site.license("term", "--seats", 1, "--hosting", "server", "--expiration", until)
    site.prefix = at("+30d")
    site.serve()
    eventually(lambda: not site.json("license", "show", "term")["licenses"][0]["serving"])
    assert site.error("acquire", "term")["reason"] == "LICENSE_EXPIRED"
    site.prefix = []
    site.serve()
    eventually(lambda: site.run("run", "term", "--", "true", code=None).returncode == 0)


def test_a_connected_client_is_served_during_a_reconnect_storm(site):
    site.dir.mkdir()
    (site.dir / "settings.toml").write_text("[limits]\nhandshakes_per_second = 2\n")
    site.set_up("--health", f"127.0.0.1:{site.port + 2}")
    client = http(str(site.dir / "pki/ca.pem"))
    client.cert = tuple(str(site.dir / f"pki/application-alice.{end}") for end in ("pem", "key"))

    def take_and_release():
        seats = f"https://127.0.0.1:{site.port}/v1/leases"
        seat = client.post(seats, json={"product": "cad"})
        assert seat.ok, seat.text
        assert client.delete(f"{seats}/{seat.json()['id']}").ok

    def waiting():
        page = http().get(f"http://127.0.0.1:{site.port + 2}/metrics").text
        return float(re.search(r"^trine_handshakes_waiting\S* (\S+)", page, re.M)[1])

    take_and_release()
    with ExitStack() as storm:
        for _ in range(350):
            storm.enter_context(socket.create_connection(("127.0.0.1", site.port))).send(b"\x16")
        eventually(lambda: waiting() >= 256)
        for _ in range(10):
            take_and_release()
        assert waiting() >= 256, "the client waited for the storm to end"
    eventually(lambda: waiting() == 0)
    threads = Path(f"/proc/{site.process.pid}/task").glob("*/comm")
    assert "clients\n" in [thread.read_text() for thread in threads]


def test_the_benchmark_measures_a_single_server(site):
    flags = ("--single", "--clients", 2, "--secs", 1, "--warmup", 0, "--closed-loop")
    report = site.json("bench", "--spawn", *flags, env=site.bare_env)
    assert report["idle_memory_bytes"] > 0 and report["runs"][0]["operations"] > 0
