"""A host name that is set after the agent's start, as by DHCP or cloud-init. Needs root."""

import subprocess
from contextlib import closing

from agent_support import UnixConnection, receive, seats, send

from conftest import TRINE, read_json


def test_requests_carry_the_current_host_name(cluster):
    socket = cluster.home / "agent.sock"
    command = ["unshare", "--uts", TRINE, "--json", "agent", "--socket", socket]
    command += ["--state-dir", cluster.home / "state"]
    agent = subprocess.Popen(command, env=cluster.app_env, stdout=subprocess.PIPE, text=True)
    cluster.stack.callback(cluster.stack.enter_context(agent).terminate)
    read_json(agent.stdout)
    subprocess.run(["nsenter", f"--uts=/proc/{agent.pid}/ns/uts", "hostname", "ws7"], check=True)
    with closing(UnixConnection(socket)) as connection:
        send(connection, "POST", "/v1/leases", {"product": "demo"})
        receive(connection, 201)
        send(connection, "POST", "/license-manager/api/v1/license", {"name": "demo"})
        receive(connection, 200)
    assert [seat["machine"] for seat in seats(cluster, "demo")] == ["ws7", "ws7"]
