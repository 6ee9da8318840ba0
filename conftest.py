"""Fixtures for the end-to-end tests that need outside tools. See docs/internals/testing.md."""

import fcntl
import json
import os
import signal
import socket
import subprocess
import tempfile
import time
from contextlib import ExitStack, closing, contextmanager, suppress
from http.client import HTTPConnection
from pathlib import Path

import pytest

TRINE = Path(os.environ.get("TRINE_BIN", Path(__file__).parent / "target/debug/trine")).resolve()
# Holds an ExitStack while a failover test runs.
AFTER_FAILOVER = []


def eventually(check, seconds=60):
    """Returns the first true result of `check`."""
    deadline = time.monotonic() + seconds
    while not (result := check()):
        assert time.monotonic() < deadline, f"still {result!r} after {seconds} s"
        time.sleep(0.2)
    return result


def lock_file(name):
    """A file for `flock` that all test processes of this user share."""
    locks = Path(tempfile.gettempdir()) / f"trine-ports-{os.getuid()}"
    locks.mkdir(mode=0o700, exist_ok=True)
    return (locks / name).open("w")


def reserved_ports():
    with ExitStack() as blocks:
        while True:
            base = blocks.enter_context(port_block())
            yield from range(base, base + 40)


RESERVED_PORTS = reserved_ports()


def free_port():
    """A port that neither another test nor an outgoing connection can take."""
    return next(RESERVED_PORTS)


@contextmanager
def port_block():
    """Reserves 40 ports below those of the Rust tests, and yields the first."""
    for base in range(7_000, 10_000, 40):
        with lock_file(f"e2e-{base}") as lock:
            try:
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
                for port in range(base, base + 40):
                    socket.create_server(("127.0.0.1", port)).close()
            except OSError:
                continue
            yield base
            return
    pytest.fail("no block of loopback ports is free")


class Cluster:
    """A `trine up` cluster with 50 seats of `demo`. A killed server restarts after 5 s."""

    def __init__(self, home, stack, *up_flags):
        self.home, self.dir, self.stack = home, home / "cluster", stack
        pki = self.dir / "pki"
        self.ca, self.vendor_root = str(pki / "ca.pem"), str(self.dir / "vendor/vendor.root")
        # An environment that knows no cluster.
        self.bare_env = {
            name: value
            for name, value in os.environ.items()
            if not name.startswith(("TRINE_", "CODEMETER_", "XDG_"))
        } | {"HOME": str(home)}
        # For the command line, which finds both identities in the context file.
        self.env = self.bare_env | {
            "XDG_CONFIG_HOME": str(home / "config"),
            "TRINE_VENDOR_PASSPHRASE": "development",
        }
        port = stack.enter_context(port_block())
        self.process = self.start("--json", "up", "--dir", self.dir, "--port", port, *up_flags)
        # On this second signal, it kills its servers instead of draining them.
        stack.callback(self.process.send_signal, signal.SIGINT)
        self.ready = read_json(self.process.stdout)
        self.hosts = self.ready["hosts"]
        # Pairs of certificate and key.
        self.application, self.operator = (
            tuple(str(next(pki.glob(f"{role}-*.{kind}"))) for kind in ("pem", "key"))
            for role in ("application", "operator")
        )
        # For the client libraries.
        self.app_env = self.bare_env | {
            "TRINE_HOST": ",".join(self.hosts),
            "TRINE_CA": self.ca,
            "TRINE_CERT": self.application[0],
            "TRINE_KEY": self.application[1],
        }
        self.request = self.json("license", "request", "-o", home / "cluster.request")

    def start(self, *args, **options):
        """Starts `trine` in the background, until the cluster stops."""
        options = {"env": self.env, "stdout": subprocess.PIPE, "text": True} | options
        process = self.stack.enter_context(subprocess.Popen([TRINE, *map(str, args)], **options))
        self.stack.callback(process.terminate)
        return process

    def run(self, *args, code=0, **options):
        """Runs `trine` and checks its exit code, unless `code` is None."""
        options = {"env": self.env, "cwd": self.home, "timeout": 120, "text": True} | options
        done = subprocess.run([TRINE, *map(str, args)], capture_output=True, check=False, **options)
        assert code in (None, done.returncode), (args, done.returncode, done.stdout, done.stderr)
        return done

    def json(self, *args, **options):
        return json.loads(self.run("--json", *args, **options).stdout)

    def issue(self, product, *terms):
        """Issues a license with these `trine vendor issue` flags, and returns its file."""
        file = self.home / f"{product}.license"
        self.run(
            *("vendor", "issue", "--dir", self.dir / "vendor", "--product", product, *terms),
            *("--request", self.request["request"], "-o", file, "--force"),
            *("--ca-fingerprint", self.request["ca_fingerprint"]),
        )
        return file

    def license(self, product, *terms):
        """Issues and installs a license."""
        return self.json("license", "install", self.issue(product, *terms))

    def leader(self):
        """The leader's name, such as `node-2`."""
        status = eventually(lambda: self.json("cluster", "status", code=None).get("cluster"))
        return f"node-{status['leader']}"

    def pid(self, server):
        """The process of a server such as `node-2`, or None while it is down."""
        for children in Path(f"/proc/{self.process.pid}/task").glob("*/children"):
            with suppress(OSError):
                for pid in children.read_text().split():
                    if f"/{server}/" in Path(f"/proc/{pid}/cmdline").read_text():
                        return int(pid)
        return None

    def kill_leader(self):
        """Kills the leader once all nodes run, and returns its name."""
        assert AFTER_FAILOVER, "mark this test with @pytest.mark.failover"
        AFTER_FAILOVER[0].callback(self.await_recovery)
        eventually(lambda: all(self.pid(f"node-{number}") for number in (1, 2, 3)))
        leader = self.leader()
        os.kill(self.pid(leader), signal.SIGKILL)
        return leader

    def await_recovery(self):
        """Waits until every server is ready and the leader hears all nodes."""

        def is_ready(server):
            with suppress(OSError), closing(HTTPConnection(server["health"], timeout=5)) as http:
                http.request("GET", "/readyz")
                return http.getresponse().status == 200

        def are_heard():
            status = json.loads(self.run("--json", "cluster", "status", code=None).stdout or "{}")
            return status.get("quorum") and all(node["alive"] for node in status["nodes"])

        if self.process.poll() is None:
            eventually(lambda: all(map(is_ready, self.ready["servers"])) and are_heard())

    @contextmanager
    def frozen(self, *servers):
        """Suspends servers for the length of a `with` block."""
        if AFTER_FAILOVER:
            AFTER_FAILOVER[0].callback(self.await_recovery)
        with ExitStack() as stack:
            for server in servers:
                pid = eventually(lambda server=server: self.pid(server))
                os.kill(pid, signal.SIGSTOP)
                stack.callback(os.kill, pid, signal.SIGCONT)
            yield


def read_json(stream):
    """Reads one JSON value from a process that keeps running."""
    text = ""
    for line in stream:
        text += line
        with suppress(json.JSONDecodeError):
            return json.loads(text)
    pytest.fail(f"the process ended after printing {text!r}")


@contextmanager
def new_cluster():
    # A short path, because Unix socket paths are limited to 108 bytes.
    with tempfile.TemporaryDirectory(prefix="trine-") as home, ExitStack() as stack:
        # Tests of `trine license sync` check what that command did, so the leader must not sync.
        (settings := Path(home, "no-sync.toml")).write_text("[sync]\nenabled = false\n")
        yield Cluster(Path(home), stack, "--node-config", settings)


@pytest.fixture(scope="module")
def cluster():
    """One cluster for each test file. A test leaves nothing in it that another would notice."""
    with new_cluster() as cluster:
        yield cluster


@pytest.fixture
def own_cluster():
    """A cluster for a test that changes it for good, or counts everything in it."""
    with new_cluster() as cluster:
        yield cluster


class OnOwnCluster:
    """In a subclass, the fixtures that build on `cluster` get `own_cluster`."""

    @pytest.fixture
    def cluster(self, own_cluster):
        return own_cluster


@pytest.fixture(autouse=True)
def one_failover_at_a_time(request):
    """A failover test runs beside no other, and its cluster recovers before the next test."""
    with ExitStack() as stack:
        if request.node.get_closest_marker("failover"):
            AFTER_FAILOVER.append(stack.enter_context(ExitStack()))
            stack.callback(AFTER_FAILOVER.clear)
            fcntl.flock(stack.enter_context(lock_file("failover")), fcntl.LOCK_EX)
        yield
