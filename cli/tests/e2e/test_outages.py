"""An outage may pause a job with default settings, but does not end it."""

import select
import signal
import socket
import subprocess
import threading
import time
from contextlib import suppress
from pathlib import Path

import pytest
from agent_support import Agent
from local_support import at
from test_serve import site, vendor_keys  # noqa: F401

from conftest import eventually

# Prints its process id, and saves its work on SIGTERM.
PROGRAM = "trap 'sleep 1; echo saved; exit 7' TERM; echo $$; while :; do sleep 0.1; done"


class Network:
    """A relay to a server. While it is down, it passes nothing on and closes nothing."""

    def __init__(self, server):
        self.is_down, self.port = False, server.port
        self.listener = server.stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        host = f"127.0.0.1:{self.listener.getsockname()[1]}"
        self.env = server.as_user() | {"TRINE_HOST": host}
        threading.Thread(target=self.accept, daemon=True).start()

    def accept(self):
        with suppress(OSError):
            while True:
                threading.Thread(
                    target=self.relay, args=self.listener.accept(), daemon=True
                ).start()

    def relay(self, near, _):
        with suppress(OSError), near, socket.create_connection(("127.0.0.1", self.port)) as far:
            is_cut = False
            while True:
                source = select.select([near, far], [], [])[0][0]
                if not (data := source.recv(65_536)):
                    return
                is_cut |= self.is_down
                if not is_cut:
                    (far if source is near else near).sendall(data)


class Job:
    def __init__(self, server, env, *wish):
        command = ("run", *wish, "--", "sh", "-c", PROGRAM)
        self.process = server.start(*command, env=env, stderr=subprocess.PIPE)
        server.stack.callback(self.process.kill)
        self.pid = int(self.process.stdout.readline())

    def is_paused(self):
        return Path(f"/proc/{self.pid}/stat").read_text().split()[2] == "T"

    def hears(self, text):
        assert any(text in line for line in self.process.stderr), f"it ended without {text!r}"

    def result(self):
        return self.process.wait(60), self.process.stdout.read().strip()


@pytest.fixture
def server(site):  # noqa: F811
    site.set_up()
    site.license("cam", "--seats", 9, "--hosting", "server")
    site.pin = ("--vendor-root", site.vendor / "vendor.root")
    return site


@pytest.fixture
def network(server):
    """Leases last 6 s, so that no test waits for a default job's minute."""
    (server.home / "policy.toml").write_text('[[max_ttl]]\nttl = "6s"\n')
    server.run("policy", "apply", "policy.toml", "--yes")
    return Network(server)


def test_a_default_job_is_paused_and_continues(server, network):
    agent = Agent(server, "agent", env=network.env)
    ways = [(env, pin) for env in (network.env, agent.env()) for pin in ((), server.pin)]
    default = [Job(server, env, "cam", *pin) for env, pin in ways]
    default += [Job(server, network.env, "cam", *it) for it in (["--ttl=60s"], ["--grace=10s"])]
    ended = [
        Job(server, network.env, "cam", "--on-loss", "terminate"),
        Job(server, network.env | {"TRINE_ON_LOSS": "terminate"}, "cam"),
    ]
    network.is_down = True
    for job in default:
        job.hears("the job is paused")
        eventually(job.is_paused)
    assert [job.result()[0] for job in ended] == [4] * 2
    eventually(lambda: not server.holders())
    network.is_down = False
    for job in default:
        job.hears("continuing the job")
        eventually(lambda job=job: not job.is_paused())
    assert len(server.holders()) == len(default)


def test_a_paused_job_queues_for_a_seat_that_others_have_taken(server, network):
    job = Job(server, network.env, "cad:2")
    network.is_down = True
    other = Job(server, server.as_user(), "cad", "--wait", "1m")
    assert job.is_paused()
    network.is_down = False
    job.hears("place 1 of 1")
    assert job.is_paused()
    other.process.terminate()
    job.hears("continuing the job")


def test_a_paused_job_has_time_to_save_at_its_limit_and_when_it_is_terminated(server, network):
    limited = Job(server, network.env, "cam", "--pause-limit", "1s")
    terminated = Job(server, network.env, "cam")
    network.is_down = True
    terminated.hears("the job is paused")
    terminated.process.terminate()
    assert terminated.result() == (7, "saved")
    assert limited.result() == (4, "saved")


def test_a_revocation_ends_a_running_job_and_a_paused_one(server, network):
    jobs = [Job(server, env, "cam") for env in (server.as_user(), network.env)]
    network.is_down = True
    for seat in server.holders():
        server.run("seats", "revoke", seat)
    assert jobs[0].result()[0] == 3
    jobs[1].hears("the job is paused")
    eventually(lambda: not server.holders())
    network.is_down = False
    assert jobs[1].result() == (3, "saved")


def test_a_job_waits_for_a_license_that_has_ended_or_was_removed(server, network):
    hosting = ("--seats", 2, "--hosting", "server")
    server.license("ending", "--usage-period", "10s", *hosting)
    server.license("trial", "--usage-period", "10s", "--trial", *hosting)
    server.license("removed", *hosting)
    wishes = [["ending"], ["ending", "cam", *server.pin], ["removed"], ["trial"]]
    *jobs, trial = (Job(server, network.env, *wish) for wish in wishes)
    jobs[0].hears("the license of ending ends in 1m, and the job then pauses")
    [removed] = server.json("seats", "removed")["seats"]
    server.run("license", "remove", removed["license"], "--yes")
    for job in jobs:
        job.hears("continues if the license is renewed or put back")
        eventually(job.is_paused)
    assert trial.result()[0] == 3
    # The job with two products has given up the other.
    eventually(lambda: not server.holders())
    for product in ("ending", "removed"):
        server.license(product, "--usage-period", "1d", *hosting)
    for job in jobs:
        job.hears("continuing the job")


def test_a_job_outlasts_a_servers_clock_that_is_two_years_ahead(server):
    until = time.strftime("%F", time.gmtime(time.time() + 10 * 86_400))
    server.license("term", "--seats", 1, "--hosting", "server", "--expiration", until)
    job = Job(server, server.as_user(), "term", "--ttl", "6s", *server.pin)
    server.prefix = at("+730d")
    server.serve()
    eventually(job.is_paused)
    job.hears("check the server's clock")
    server.prefix = []
    server.serve()
    job.hears("continuing the job")


def test_a_deny_rule_ends_a_paused_job(server, network):
    job = Job(server, network.env, "cam")
    network.is_down = True
    eventually(lambda: not server.holders())
    (server.home / "policy.toml").write_text('[[deny]]\nproducts = "cam"\n')
    server.run("policy", "apply", "policy.toml", "--yes")
    network.is_down = False
    assert job.result() == (3, "saved")


def test_a_token_pool_takes_over_from_a_license_that_ends(server, network):
    server.license("short", "--seats", 1, "--usage-period", "8s", "--hosting", "server")
    # The job starts the usage period, which tokens would spare.
    job = Job(server, network.env, "short", *server.pin)
    server.license("tokens", "--seats", 10, "--price", "short=5", "--hosting", "server")
    assert not server.json("seats", "tokens")["seats"]
    eventually(lambda: server.json("seats", "tokens")["seats"])
    time.sleep(7)
    assert job.process.poll() is None and not job.is_paused()


def test_a_restore_keeps_later_jobs_and_its_freeze_is_short_and_can_be_ended(server):
    server.take_a_seat()
    recipient = server.run("cluster", "backup-key", "-o", "key").stdout.strip()
    server.run("serve", "backup", "backup", "--dir", server.dir, "--recipient", recipient)
    job = Job(server, server.as_user(), "cad", "--ttl", "1h", *server.pin)
    server.stop()
    server.dir.rename(server.home / "lost")
    keys = ("--identity=key", "--recovery-key=key")
    server.run("serve", "restore", "backup", "--dir", server.dir, *keys, "--yes")
    server.serve()
    assert 0 < server.json("cluster", "status")["cluster"]["quiet_ms"] <= 60_000
    assert server.error("run", "cad", "--", "true", env=server.as_user())["reason"] == "RESTORED"
    server.run("cluster", "end-freeze", "--yes")
    server.take_a_seat()
    assert "freeze" in server.run("usage", "changes").stdout
    assert len(eventually(server.holders)) == 1
    assert job.process.poll() is None and not job.is_paused()


def test_a_job_that_ends_in_a_window_frees_its_seat_and_the_next_window_is_true(server):
    staying, ending = (Job(server, server.as_user(), "cad", "--ttl", "8s") for _ in "ab")
    assert "It is safe" in server.run("cluster", "maintenance", "--for", "4h").stdout
    server.stop()
    ending.process.terminate()
    ending.hears("a background process releases it")
    staying.process.send_signal(signal.SIGSTOP)
    server.serve()
    eventually(lambda: len(server.holders()) == 1)
    # Its lease is long by the server's clock, which has stood still.
    window = server.json("cluster", "maintenance", "--for", "1h", "--wait", "2s", code=3)
    assert len(window["holders"]) == 1
    staying.process.send_signal(signal.SIGCONT)
    assert "It is safe" in server.run("cluster", "maintenance", "--for", "1h").stdout
