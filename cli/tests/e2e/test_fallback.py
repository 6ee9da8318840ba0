"""Clients of a planned cluster whose virtual IP, or one of whose nodes, cannot be reached."""

import re
import select
import signal
import socket
import subprocess
import threading
import time
from contextlib import ExitStack, contextmanager, suppress

import pytest
from agent_support import Agent
from test_plan import NODES, Site, vendor  # noqa: F401

from conftest import eventually

FAULTS = ["refuses", "drops", "stalls"]


@contextmanager
def broken(address, fault):
    """Makes an unused address refuse connections, drop them, or accept them without an answer."""
    with ExitStack() as stack:
        if fault != "refuses":
            backlog = 0 if fault == "drops" else 128
            stack.enter_context(socket.create_server(address, backlog=backlog))
        if fault == "drops":
            # The kernel ignores further attempts while this one fills the backlog.
            stack.enter_context(socket.create_connection(address))
        yield


class VirtualIp:
    """A relay to a balancer. When it fails, its connections go silent."""

    def __init__(self, address, balancer):
        self.address, self.balancer, self.relayed = address, balancer, 0
        self.start()

    def start(self):
        self.listener = socket.create_server(self.address)
        threading.Thread(target=self.accept, args=[self.listener], daemon=True).start()

    def stop(self):
        self.listener.shutdown(socket.SHUT_RDWR)
        self.listener.close()

    def accept(self, listener):
        with suppress(OSError):
            while near := listener.accept()[0]:
                threading.Thread(target=self.relay, args=[near, listener], daemon=True).start()

    def relay(self, near, listener):
        with suppress(OSError), near, socket.create_connection(self.balancer) as far:
            self.relayed += 1
            while data := (source := select.select([near, far], [], [])[0][0]).recv(65_536):
                if listener.fileno() >= 0:
                    (far if source is near else near).sendall(data)

    @contextmanager
    def failing(self, fault):
        self.stop()
        try:
            with broken(self.address, fault):
                yield
        finally:
            self.start()


def balancer(site, number, edit):
    name = f"balancer-{number}"
    site.install(name)
    config = site.home / name / "etc/trine/balancer.toml"
    config.write_text(edit(config.read_text()))
    (site.home / name / "run/trine").mkdir(parents=True, exist_ok=True)
    return site.serve(name)


@pytest.fixture(scope="module")
def site(tmp_path_factory, vendor):  # noqa: F811
    with ExitStack() as stack:
        site = Site(tmp_path_factory.mktemp("site"), stack, vendor)
        site.plan({"--nodes": "127.0.0.11,127.0.0.12,127.0.0.13"})
        for node in NODES:
            site.install(node)
            site.serve(node)
        site.run("cluster", "form")
        # A balancer of a pair listens on all addresses. So the first serves without keepalived,
        # and the second only reports the pair to the nodes.
        site.balancer = balancer(
            site, 1, lambda text: text.replace("0.0.0.0", "127.0.0.21").split("[keepalived]")[0]
        )
        balancer(site, 2, lambda text: text.replace(f"0.0:{site.port}", f"0.0:{site.port + 9}"))
        site.ip = VirtualIp(("127.0.0.100", site.port), ("127.0.0.21", site.port))
        stack.callback(site.ip.stop)
        site.bare_env = site.env.copy()
        site.app_env = site.env | {"TRINE_CREDENTIALS": str(site.dir / "app.credentials")}
        site.env |= {"TRINE_CONTEXT": "cluster/context.toml"}
        site.env["TRINE_VENDOR_PASSPHRASE"] = "development"
        (site.dir / "vendor").symlink_to(vendor)
        site.request = site.json("license", "request")
        site.license("cad", "--seats", 20)
        site.run("cluster", "credentials", "nightly", "--role", "backup")
        site.joined_env = site.bare_env | {"HOME": str(site.home / "desktop")}
        code = site.json("machine", "invite", "lab")["code"]
        site.joined = site.json("join", code, env=site.joined_env)
        yield site


def back_up(site, credentials):
    key = (site.dir / "backup.pub").read_text().strip()
    site.run("--context", credentials, "cluster", "backup", "backup", "--force", "--recipient", key)


def test_credentials_and_joins_name_the_balancers_and_then_the_nodes(site):
    hosts = ",".join(f"127.0.0.{n}:{site.port}" for n in (21, 22, 11, 12, 13))
    assert f"\n# Trine-Fallback-Hosts: {hosts}\n" in (site.dir / "app.credentials").read_text()
    assert hosts in (site.home / site.joined["file"]).read_text()


@pytest.mark.parametrize("fault", FAULTS)
def test_every_kind_of_client_works_without_the_virtual_ip(site, fault):
    with site.ip.failing(fault):
        for env in (site.app_env, site.joined_env, site.env):
            site.run("run", "cad", "--", "true", env=env)
        agent = Agent(site, f"agent-{fault}")
        site.run("run", "cad", "--", "true", env=agent.env())
        agent.process.terminate()
        site.run("seats")
        back_up(site, "cluster/backup-nightly.credentials")
        # A fallback must not hide the fault from the operator.
        findings = site.run("--json", "cluster", "doctor", code=None).stdout
        assert f"127.0.0.100:{site.port}" in findings


@pytest.mark.parametrize("fault", FAULTS)
def test_a_job_keeps_its_seat_and_returns_to_the_virtual_ip(site, fault):
    command = (
        "run",
        "cad",
        "--ttl",
        "10s",
        "--on-loss",
        "terminate",
        "--",
        "sh",
        "-c",
        "echo; cat",
    )
    job = site.start(*command, env=site.app_env, stdin=subprocess.PIPE)
    job.stdout.readline()
    with site.ip.failing(fault):
        time.sleep(11)
        before = site.ip.relayed
    # One connection is the probe, and the next is for the renewals.
    eventually(lambda: site.ip.relayed >= before + 2)
    job.stdin.close()
    assert job.wait() == 0


def test_the_nodes_serve_while_the_only_balancer_is_frozen(site):
    site.balancer.send_signal(signal.SIGSTOP)
    try:
        site.run("run", "cad", "--", "true", env=site.app_env)
    finally:
        site.balancer.send_signal(signal.SIGCONT)


def test_another_host_than_the_files_own_has_no_fallback(site):
    site.run("--host", f"127.0.0.99:{site.port}", "products", env=site.app_env, code=4)


@pytest.mark.parametrize("fault", FAULTS)
def test_an_operator_and_a_backup_pass_over_a_broken_address(site, fault):
    address = ("127.0.0.14", site.port)
    hosts = f"{address[0]}:{site.port},{site.hosts}"
    text = (site.dir / "backup-nightly.credentials").read_text()
    file = site.home / "listed.credentials"
    file.write_text(re.sub(r"Trine-Hosts: .*\n.*", f"Trine-Hosts: {hosts}", text))
    with broken(address, fault):
        site.run("--host", hosts, "seats")
        back_up(site, file)
