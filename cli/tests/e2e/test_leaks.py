"""Leaked and waiting connections fill an agent or a server, and holders are still served."""

import http.client
import json
import os
import resource
import select
import socket
import ssl
import subprocess
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from urllib.request import urlopen

import pytest
from agent_support import Agent, receive, send
from test_serve import site, vendor_keys  # noqa: F401

from conftest import eventually

AGENT_LIMIT, SERVER_LIMIT = 2_048, 1_024
PING, GOAWAY = (bytes.fromhex(f"000008 {kind} 00 00000000") for kind in ("06", "07"))


def frame(kind, flags, stream, payload=b""):
    return len(payload).to_bytes(3) + bytes([kind, flags]) + stream.to_bytes(4) + payload


def literal(name, value):
    return b"\0" + b"".join(bytes([len(it)]) + it.encode() for it in (name, value))


def begun(call):
    """An HTTP/2 connection with the headers of one call, and no message."""
    headers = {
        ":method": "POST",
        ":scheme": "http",
        ":authority": "trine",
        ":path": f"/trine.v2.Licensing/{call}",
        "content-type": "application/grpc",
    }
    preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + frame(4, 0, 0)
    return preface + frame(1, 4, 1, b"".join(literal(*it) for it in headers.items()))


# What a leaked connection sends.
LEAKS = {
    "silent": b"",
    "keep-alive": b"GET /healthz HTTP/1.1\r\nHost: localhost\r\n\r\n",
    "session": begun("Session"),
}


@pytest.fixture
def leaked():
    """Closes the leaked connections after the test."""
    hard = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    with ExitStack() as stack:
        yield stack


def leak(leaked, connect, count, data):
    connections = []
    for _ in range(count):
        connections.append(leaked.enter_context(connect()))
        connections[-1].sendall(data)
    return connections


def leak_until(leaked, connect, data, is_done):
    """Returns what each connection has received. They answer pings, as a live program's do."""
    received = {}
    while not is_done():
        assert len(received) < 8_000, "the limit has no effect"
        received |= dict.fromkeys(leak(leaked, connect, 128, data), b"")
        for connection in received:
            connection.setblocking(False)
            with suppress(OSError):
                while frames := connection.recv(65_536):
                    received[connection] += frames
                    if PING in frames:
                        connection.sendall(frame(6, 1, 0, frames.split(PING)[1][:8]))
    return received


def sockets(process):
    found = set()
    for file in Path(f"/proc/{process.pid}/fd").iterdir():
        with suppress(OSError):
            found.add(os.readlink(file))
    return {name for name in found if name.startswith("socket:")}


def rest_of(connection):
    """All that the server sends until it closes the connection."""
    connection.settimeout(30)
    received = b""
    try:
        while data := connection.recv(65_536):
            received += data
    except (ConnectionError, ssl.SSLError):
        pass
    return received


def hold(server, env, product):
    """A job that is ended if it cannot renew. Closing its input ends it normally."""
    command = ("run", product, "--ttl", "10s", "--", "sh", "-c", "echo; cat")
    job = server.start(*command, env=env, stdin=subprocess.PIPE)
    job.stdout.readline()
    return job


def assert_it_keeps_its_seat(job):
    with pytest.raises(subprocess.TimeoutExpired):
        job.wait(11)
    job.stdin.close()
    assert job.wait() == 0


def to_agent(agent, tcp):
    if tcp:
        return lambda: socket.create_connection(address(agent.address))

    def connect():
        connection = socket.socket(socket.AF_UNIX)
        connection.connect(str(agent.socket))
        return connection

    return connect


def to_server(host, ca, pair):
    tls = ssl.create_default_context(cafile=ca)
    tls.check_hostname = False
    tls.load_cert_chain(*pair)

    def connect():
        tcp = socket.create_connection(address(host))
        tcp.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        return tls.wrap_socket(tcp)

    return connect


def address(text):
    host, port = text.rsplit(":", 1)
    return host, int(port)


def count(url, outcome):
    with urlopen(f"http://{url}/metrics") as response:
        lines = response.read().decode().splitlines()
    return next(int(it.split()[1]) for it in lines if f'limit_total{{outcome="{outcome}"}}' in it)


def findings(server):
    report = json.loads(server.run("--json", "cluster", "doctor", code=None).stdout)
    return [it for it in report["findings"] if it["code"] == "CONNECTION_LIMIT"]


@pytest.mark.parametrize(
    ("kind", "tcp"), [("silent", False), ("keep-alive", True), ("session", False)]
)
def test_an_agent_closes_the_longest_idle_connection(cluster, leaked, kind, tcp):
    agent = Agent(cluster, kind)
    connections = leak(leaked, to_agent(agent, tcp), AGENT_LIMIT, LEAKS[kind])
    cluster.run("run", "demo", "--", "true", env=agent.env(tcp))
    log = agent.log.read_text()
    assert log.count("connection limit reached") == 1
    assert ("127.0.0.1:" if tcp else f"process {os.getpid()}") in log
    assert count(agent.address, "evicted") > 0
    poll = select.poll()
    for connection in connections:
        poll.register(connection, select.POLLRDHUP)
    closed = [number for number, _ in eventually(lambda: poll.poll(0))]
    assert len(closed) < 10 and connections[-1].fileno() not in closed
    oldest = next(it for it in connections if it.fileno() in closed)
    assert (GOAWAY in rest_of(oldest)) == (kind == "session")


def test_a_holder_behind_an_agent_loses_its_connection_and_keeps_its_seat(cluster, leaked):
    agent = Agent(cluster, "holder")
    job = hold(cluster, agent.env(), "demo")
    before = sockets(job)

    def has_lost_it():
        agent.call(200, "GET", "/v1/products")
        return before - sockets(job)

    leak_until(leaked, to_agent(agent, False), b"", has_lost_it)
    assert_it_keeps_its_seat(job)


def test_an_agent_without_an_idle_connection_says_so(cluster, leaked):
    agent = Agent(cluster, "busy")
    connections = leak(leaked, to_agent(agent, False), AGENT_LIMIT, begun("Acquire"))
    # After two round trips, the agent has surely begun the call.
    for connection in connections * 2:
        connection.sendall(PING + b"received")
        while b"received" not in (frames := connection.recv(1_024)):
            assert frames
    with agent.connect() as connection:
        send(connection, "GET", "/v1/products")
        assert connection.getresponse().status == 429
    assert "too many connections" in cluster.run("products", env=agent.env(), code=4).stderr
    assert f"process {os.getpid()}" in agent.log.read_text()
    assert (count(agent.address, "evicted"), count(agent.address, "refused") > 0) == (0, True)


def test_a_node_behind_a_balancer_closes_idle_sessions(own_cluster, leaked):
    cluster = own_cluster
    assert not findings(cluster)
    job = hold(cluster, cluster.app_env, "demo")
    connect = to_server(cluster.hosts[0], cluster.ca, cluster.application)
    nodes = [it for it in cluster.ready["servers"] if it["server"].startswith("node")]
    received = leak_until(
        leaked, connect, LEAKS["session"], lambda: any(count(n["health"], "evicted") for n in nodes)
    )
    assert len(received) >= SERVER_LIMIT
    cluster.run("run", "demo", "--", "true", env=cluster.app_env)
    oldest = next(iter(received))
    assert GOAWAY in received[oldest] + rest_of(oldest)
    [finding] = findings(cluster)
    assert finding["about"] == "client 127.0.0.1" and " as app:" in finding["what"]
    assert_it_keeps_its_seat(job)


@pytest.mark.parametrize("kind", ["silent", "session"])
def test_a_single_server_closes_idle_connections(site, leaked, kind):  # noqa: F811
    site.set_up()
    host, file = f"127.0.0.1:{site.port}", site.as_user()["TRINE_CREDENTIALS"]
    connect = to_server(host, file, [file])
    if kind == "silent":
        connect = lambda: socket.create_connection(address(host))  # noqa: E731
    leak_until(leaked, connect, LEAKS[kind], lambda: "limit reached" in site.log.read_text())
    site.run("run", "cad", "--", "true", env=site.as_user())
    [finding] = findings(site)
    assert "refused 0 new" in finding["what"]


def rest_call(connect, path, body):
    """Sends a request on a new connection, as curl does."""
    connection = http.client.HTTPConnection("localhost")
    connection.sock = connect()
    connection.sock.settimeout(60)
    send(connection, "POST", path, body)
    return closing(connection)


def assert_waiters_are_refused_first(server, leaked, connect, env, limit):
    """`scarce` has two seats and `spare` has one. More callers wait than `limit` has room for."""
    job = hold(server, env, "scarce")
    with rest_call(connect, "/v1/leases", {"product": "scarce", "ttl": 600}) as connection:
        lease = receive(connection, 201)

    def waiters():
        products = server.json("products")["products"]
        return next(it["queue"] for it in products if it["name"] == "scarce")

    waits, admitted = {"product": "scarce", "wait": 600}, limit * 3 // 4
    for number in range(1, admitted + 1):
        leaked.enter_context(rest_call(connect, "/v1/leases", waits))
        if number % 128 == 0:
            eventually(lambda: waiters() == number)  # noqa: B023
    for _ in range(limit + 22 - admitted):
        with rest_call(connect, "/v1/leases", waits) as connection:
            reply = connection.getresponse()
            assert (reply.status, reply.getheader("Retry-After")) == (429, "1")
            assert "reserved for renewals" in json.load(reply)["detail"]
    eventually(lambda: waiters() == admitted)

    # A gRPC waiter beyond the limit polls, and keeps its position.
    polling = server.start("run", "scarce", "--wait", "10m", "--", "true", env=env)
    eventually(lambda: waiters() == admitted + 1)
    with rest_call(connect, f"/v1/leases/{lease['id']}/renew", {}) as connection:
        receive(connection, 200)
    server.run("run", "spare", "--wait", "1m", "--", "true", env=env)
    with rest_call(connect, "/v1/leases", {"product": "spare", "wait": 60}) as connection:
        receive(connection, 201)
    with pytest.raises(subprocess.TimeoutExpired):
        job.wait(11)
    assert (polling.poll(), waiters()) == (None, admitted + 1)
    leaked.close()
    eventually(lambda: waiters() == 1)
    job.stdin.close()
    assert (job.wait(), polling.wait(60)) == (0, 0)


@pytest.mark.parametrize("through", ["server", "agent"])
def test_waiters_leave_room_for_holders(site, leaked, through):  # noqa: F811
    site.set_up()
    for product, seats in [("scarce", 2), ("spare", 1)]:
        site.license(product, "--seats", seats, "--hosting", "server")
    if through == "agent":
        agent = Agent(site, "waiters", env=site.as_user())
        connect, env, limit = to_agent(agent, False), agent.env(), AGENT_LIMIT
    else:
        file, env, limit = site.as_user()["TRINE_CREDENTIALS"], site.as_user(), SERVER_LIMIT
        connect = to_server(f"127.0.0.1:{site.port}", file, [file])
    assert_waiters_are_refused_first(site, leaked, connect, env, limit)
    assert "limit reached" not in (agent if through == "agent" else site).log.read_text()
