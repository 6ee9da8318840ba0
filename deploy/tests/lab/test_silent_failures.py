"""One broken part in the lab, with real keepalived and Prometheus. Needs root and an idle machine.

Each case checks that starts and operator commands work again within five seconds, that running
jobs go on, and that the doctor and an alert name the part. An alert counts once it is pending.
"""

import json
import os
import signal
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import pytest

from conftest import TRINE, eventually

DEPLOY = Path(__file__).parents[2]
# keepalived runs a script only from directories that are root's alone.
HOME = Path("/var/lib/trine-lab")
VIRTUAL_IP = "10.77.0.100"
NODES = {f"node-{number}": f"10.77.0.1{number}" for number in (1, 2, 3)}
BALANCERS = {f"balancer-{number}": f"10.77.0.2{number}" for number in (1, 2)}
ADDRESSES = NODES | BALANCERS

RECOVERY = 5
# Each fault lasts this long, so a job that cannot renew loses its seat.
TTL = 8

# What the lab's small disks, missing backup and frequent elections cause.
USUAL_FINDINGS = {"BACKUP_NONE"}
USUAL_ALERTS = {"TrineDiskFilling", "TrineDiskFull", "TrineBackupMissing", "TrineLeaderUnstable"}
USUAL_ALERTS |= {"TrineCallsUnknown", "TrineSyncSlow"}


class Lab:
    def __init__(self, home, stack):
        self.home, self.stack = home, stack
        self.env = os.environ | {"TRINE": TRINE, "TRINE_LAB_DIR": str(HOME)}
        self.lab("up")
        stack.callback(self.lab, "down")
        self.credentials = next(HOME.glob("plan/**/*.credentials"))
        key = self.trine("cluster", "backup-key", "-o", home / "backup.key")
        self.recipient = home / "backup.pub"
        self.recipient.write_text(key.stdout)
        self.start_prometheus()

    def lab(self, *words):
        command = [DEPLOY / "lab/lab", *words]
        return subprocess.check_output(command, env=self.env, text=True)

    def on_client(self, *words):
        return [str(word) for word in (DEPLOY / "lab/lab", "exec", "client", *words)]

    def run(self, *words):
        command = self.on_client(*words)
        return subprocess.run(command, env=self.env, capture_output=True, text=True, timeout=90)

    def trine(self, *words):
        return self.run("trine", *words)

    def as_application(self, only_virtual_ip):
        """With only the virtual IP, a client is like one of a release without fallbacks."""
        host = ["--host", VIRTUAL_IP] if only_virtual_ip else []
        return ["trine", "--context", self.credentials, *host]

    def spawn(self, stack, *words, **options):
        process = subprocess.Popen(self.on_client(*words), env=self.env, **options)
        stack.enter_context(process)
        stack.callback(process.terminate)
        return process

    def get(self, url):
        return json.loads(self.run("curl", "-s", "--noproxy", "*", "-m", 2, url).stdout or "{}")

    def start_prometheus(self):
        def job(name, addresses, port):
            targets = [f"{address}:{port}" for address in addresses]
            return {
                "job_name": name,
                "static_configs": [{"targets": targets, "labels": {"cluster": "lab"}}],
            }

        config = {
            "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
            "rule_files": [str(DEPLOY / "prometheus/alerts.yaml")],
            "scrape_configs": [
                job("trine-node", NODES.values(), 22452),
                job("trine-balancer", BALANCERS.values(), 22453),
            ],
        }
        (self.home / "prometheus.yml").write_text(json.dumps(config))
        self.spawn(
            self.stack,
            *("prometheus", f"--config.file={self.home}/prometheus.yml", "--log.level=error"),
            *(f"--storage.tsdb.path={self.home}/tsdb", "--web.listen-address=127.0.0.1:9090"),
        )
        query = "http://127.0.0.1:9090/api/v1/query?query=sum(up)"
        eventually(lambda: '"5"' in self.run("curl", "-s", "--noproxy", "*", query).stdout)

    def alerts(self):
        found = self.get("http://127.0.0.1:9090/api/v1/alerts")["data"]["alerts"]
        labels = [alert["labels"] for alert in found]
        return [it for it in labels if it["alertname"] not in USUAL_ALERTS]

    def findings(self, *flags):
        done = self.trine("--json", "cluster", "doctor", "--disk-free", 64, *flags)
        assert done.stdout, done.stderr
        found = json.loads(done.stdout)["findings"]
        return [it for it in found if it["code"] not in USUAL_FINDINGS]

    def holders(self):
        lines = self.lab("status").splitlines()
        return [line.split()[0] for line in lines if "VIRTUAL IP" in line]

    def await_health(self):
        eventually(lambda: not self.alerts() and not self.findings() or None, seconds=40)

    def host(self, role):
        status = json.loads(self.trine("--json", "cluster", "status").stdout)
        leader, [master] = f"node-{status['cluster']['leader']}", self.holders()
        followers = [node for node in NODES if node != leader]
        [standby] = [balancer for balancer in BALANCERS if balancer != master]
        return dict(zip(ROLES, [leader, *followers, master, standby], strict=True))[role]

    def assert_work_goes_on(self, fault, has_virtual_ip=True):
        """Calls `fault` under running jobs, and starts programs until a TTL has passed."""
        ways = [False, True] if has_virtual_ip else [False]
        with ExitStack() as stack, ThreadPoolExecutor(2 * TTL) as pool:
            jobs = [self.start_job(stack, way) for way in ways]
            fault()
            began = time.monotonic()

            def at(second, *words):
                time.sleep(max(0, began + second - time.monotonic()))
                done = self.run(*words)
                return second, round(time.monotonic() - began, 1), done.returncode, done.stderr

            starts = [
                [
                    pool.submit(at, second, *self.as_application(way), "run", "lab", "--", "true")
                    for second in range(0, TTL)
                ]
                for way in ways
            ]
            backup = ("backup", self.home / "backups", "--keep", 1, "--recipient", self.recipient)
            backup += ("--without-containers",)
            (self.home / "backups").mkdir(exist_ok=True)
            for command in (("status",), backup):
                assert at(RECOVERY, "trine", "cluster", *command)[2:3] == (0,), command
            for way in starts:
                ended = [start.result() for start in way]
                print("starts:", [start[:2] for start in ended])
                assert {code for _, _, code, _ in ended} == {0}, ended
                assert min(end for _, end, _, _ in ended) <= RECOVERY, ended
                assert all(end <= second + 2 for second, end, _, _ in ended[RECOVERY:]), ended
            time.sleep(max(0, began + TTL - time.monotonic()))
            for job in jobs:
                output, messages = job.communicate("done\n", timeout=30)
                assert (job.returncode, output) == (0, "done\n"), messages
                assert "paused" not in messages

    def start_job(self, stack, only_virtual_ip):
        """`trine run` reports a pause on standard error."""
        flags = ("--ttl", f"{TTL}s", "--on-loss", "suspend")
        pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
        program = ("sh", "-c", "echo && exec cat")
        command = (*self.as_application(only_virtual_ip), "run", "lab", *flags, "--", *program)
        job = self.spawn(stack, *command, text=True, **pipes)
        assert job.stdout.readline(), job.stderr.read()
        return job

    def assert_is_named(self, host, code, alert, *flags):
        address = ADDRESSES[host]

        def is_finding(it):
            names = [host, address] if host in NODES else [address]
            return it["code"] == code and any(name in it["about"] + it["what"] for name in names)

        def is_alert(it):
            named = it.get("peer") or it.get("node") or it["instance"].split(":")[0]
            return it["alertname"] == alert and named in (address, host.removeprefix("node-"))

        eventually(lambda: any(map(is_finding, self.findings(*flags))), seconds=20)
        eventually(
            lambda: any(is_alert(it) for it in self.alerts() if "instance" in it), seconds=20
        )


@pytest.fixture(scope="module")
def running(tmp_path_factory):
    with ExitStack() as stack:
        yield Lab(tmp_path_factory.mktemp("lab"), stack)


@pytest.fixture
def lab(running):
    running.await_health()
    yield running
    running.lab("heal")


ROLES = ["leader", "first follower", "second follower", "master", "standby"]
# The doctor's finding and the alert for each port.
NODE_PORTS = {
    "client": ("NODE_DOWN", "TrineClientPortUnreachable"),
    "peer": ("PEER_UNREACHED", "TrinePeerUnreachable"),
    "health": ("NODE_PORT_CLOSED", "TrineBalancerBlind"),
}
BALANCER_PORTS = {
    "client": ("BALANCER_PORT_CLOSED", "TrineBalancerNotServing"),
    "health": ("BALANCER_DOWN", "TrineBalancerDown"),
}
PORTS = [(role, port) for role in ROLES[:3] for port in NODE_PORTS]
PORTS += [(role, port) for role in ROLES[3:] for port in BALANCER_PORTS]


@pytest.mark.parametrize("how", ["refuse", "drop", "silence"])
@pytest.mark.parametrize(("role", "port"), PORTS)
def test_a_closed_port(lab, role, port, how):
    host = lab.host(role)
    lab.assert_work_goes_on(lambda: lab.lab("close", host, port, how))
    # Only monitoring uses a balancer's health port, so the doctor must be told of it.
    flags = ("--balancer", f"{ADDRESSES[host]}:22453") * (host in BALANCERS and port == "health")
    lab.assert_is_named(host, *(NODE_PORTS if host in NODES else BALANCER_PORTS)[port], *flags)


@pytest.mark.parametrize("how", ["refuse", "stall"])
@pytest.mark.parametrize("role", ROLES)
def test_a_blocked_log(lab, role, how):
    host = lab.host(role)
    lab.assert_work_goes_on(lambda: lab.lab("block-log", host, how))
    lab.assert_is_named(host, "LOG_BLOCKED", "TrineLogBlocked")


@pytest.mark.parametrize("role", ROLES[:2])
def test_a_node_whose_client_threads_hang(lab, role):
    host = lab.host(role)
    lab.assert_work_goes_on(lambda: lab.lab("hang", host))
    lab.assert_is_named(host, "NODE_DOWN", "TrineNodeNotServing")
    reason = lab.get(f"http://{ADDRESSES[host]}:22452/readyz")["reason"]
    assert reason == "the client port does not answer"


@pytest.mark.parametrize("is_stopped", [False, True])
def test_a_standby_with_a_new_interface_takes_over(lab, is_stopped):
    master, standby = lab.host("master"), lab.host("standby")
    if is_stopped:
        lab.lab("stop", standby)
    lab.lab("recreate", standby)
    if is_stopped:
        lab.lab("start", standby)
    lab.await_health()
    lab.assert_work_goes_on(lambda: lab.lab("unplug", master))
    assert standby in lab.holders()


def test_a_master_with_a_new_interface_stands_by(lab):
    master, standby = lab.host("master"), lab.host("standby")
    lab.assert_work_goes_on(lambda: lab.lab("recreate", master))
    lab.await_health()
    lab.assert_work_goes_on(lambda: lab.lab("unplug", standby))
    assert master in lab.holders()


def test_a_frozen_keepalived_that_keeps_the_virtual_ip_from_moving(lab):
    """Nobody holds the address then, so only the fallback addresses work."""
    master, standby = lab.host("master"), lab.host("standby")
    vrrp = int((HOME / standby / "keepalived.vrrp.pid").read_text())
    os.kill(vrrp, signal.SIGSTOP)
    try:
        lab.assert_is_named(standby, "KEEPALIVED_DOWN", "TrineNoStandby")
        lab.assert_work_goes_on(lambda: lab.lab("unplug", master), has_virtual_ip=False)
    finally:
        os.kill(vrrp, signal.SIGCONT)
