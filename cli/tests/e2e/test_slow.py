"""Servers that are slow, stopped or busy: no job ends, and messages name the cause."""

import json
import socket
import subprocess
import time
from pathlib import Path
from urllib.request import urlopen

import pytest
from agent_support import Agent
from test_serve import site, vendor_keys  # noqa: F401

from conftest import eventually

SLOW_SYNC = Path(__file__).parents[3] / "deploy/lab/slowsync.c"


@pytest.fixture
def server(site):  # noqa: F811
    library, site.delay = site.home / "slowsync.so", site.home / "delay"
    subprocess.run(["cc", "-shared", "-fPIC", "-o", library, SLOW_SYNC], check=True)
    site.prefix = ["env", f"LD_PRELOAD={library}", f"SLOW_SYNC={site.delay}"]
    site.set_up()
    site.license("cam", "--seats", 9, "--hosting", "server")
    return site


def start_job(server, *flags, env=None):
    before = len(server.holders())
    job = server.start("run", "cam", *flags, "--", "sleep", "600", env=env or server.as_user())
    eventually(lambda: len(server.holders()) > before)
    return job


def proved(server):
    return "--vendor-root", server.vendor / "vendor.root"


def test_slow_syncs_delay_answers_and_cost_no_seat(server):
    job = start_job(server, "--ttl", "30s", *proved(server))
    server.delay.write_text("3000")
    began = time.monotonic()
    while time.monotonic() < began + 35:
        server.run("run", "cad", *proved(server), "--", "true", env=server.as_user())
    assert "DISK_SLOW" in {finding["code"] for finding in server.findings()}
    assert job.poll() is None

    job.terminate()
    server.delay.write_text("20000")
    try:
        # These requests may be granted, and must leave `cad` free.
        error = eventually(lambda: server.run("acquire", "cam", code=None).stderr)
    finally:
        server.delay.unlink()
    assert "the server's disk" in error and "three nodes" not in error
    eventually(lambda: server.run("acquire", "cad", code=None).returncode == 0)


@pytest.mark.parametrize("planned", [True, False])
def test_jobs_outlast_a_reboot(server, planned):
    if not planned:
        (server.home / "policy.toml").write_text('[[min_ttl]]\nttl = "5m"\n')
        server.run("policy", "apply", "policy.toml", "--yes")
    agent = Agent(server, "agent", env=server.as_user())
    jobs = [
        start_job(server, "--ttl", "8s", *proved(server)),
        start_job(server, "--ttl", "8s", env=agent.env()),
        start_job(server, "--ttl", "8s", *proved(server), env=agent.env()),
    ]
    seats = server.holders()
    if planned:
        lease = server.json("acquire", "cad", "--ttl", "1m", "--user", "bob")
        window = server.json("cluster", "maintenance", "--for", "5m", "--wait", "8s", code=3)
        assert [holder["user"] for holder in window["holders"]] == ["bob"]
        server.run("release", lease["lease"], "--token", lease["token"])
        assert "It is safe" in server.run("cluster", "maintenance", "--for", "5m").stdout
    else:
        time.sleep(4)
    server.stop()
    time.sleep(16)
    server.serve()
    assert [job.poll() for job in jobs] == [None] * 3
    assert server.holders() == seats
    assert server.json("cluster", "maintenance", "--end")["left_ms"] == 0
    for job in jobs:
        job.terminate()
    eventually(lambda: not server.holders())


def test_a_busy_balancer_spreads_holders_and_sends_operators_to_the_leader(own_cluster):
    cluster, host = own_cluster, own_cluster.hosts[0]
    [balancer] = (it for it in cluster.ready["servers"] if it["server"] == "balancer-1")
    env, leader = cluster.app_env | {"TRINE_HOST": host}, cluster.leader()

    def at_followers():
        with urlopen(f"http://{balancer['health']}/status") as page:
            nodes = json.load(page)["nodes"]
        return [it["connections"] for it in nodes if f"node-{it['id']}" != leader]

    def start_jobs(total):
        for _ in range(6):
            job = ("run", "demo", "--vendor-root", cluster.vendor_root, "--", "sleep", "600")
            cluster.start(*job, env=env)
        eventually(lambda: len(cluster.json("seats")["seats"]) == total)

    start_jobs(6)
    assert at_followers() == [0, 0]
    address, port = host.rsplit(":", 1)
    for _ in range(900):
        cluster.stack.enter_context(socket.create_connection((address, int(port))))
    start_jobs(12)
    spread = at_followers()
    assert min(spread) >= 1
    for _ in range(3):
        cluster.run("seats", "--host", host)
    assert at_followers() == spread
