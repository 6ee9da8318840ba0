"""REST and gRPC through `trine agent`, against a real cluster."""

import base64
import hashlib
import os
import pwd
import re
import shutil
import signal
import socket
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from agent_support import NOBODY, Agent, UnixConnection, receive, seats, send, tokens

from conftest import eventually

EXAMPLES = Path(__file__).parents[2] / "examples"
TTL = 4
needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="needs a second user")


@pytest.fixture(scope="module")
def agent(cluster):
    token = cluster.home / "agent.token"
    token.write_text(cluster.run("token", "issue", "agent=ws7").stdout)
    env = cluster.app_env | {"TRINE_CERT": "", "TRINE_KEY": "", "TRINE_TOKEN_FILE": str(token)}
    return Agent(cluster, "main", env=env)


@pytest.fixture
def program():
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as process:
        yield process


def await_renewals(cluster, product):
    """Waits until all current seats have outlived their current deadlines."""
    before = seats(cluster, product)
    deadline = max(seat["until_ms"] for seat in before)
    eventually(lambda: cluster.json("seats", product)["as_of_ms"] > deadline)
    assert tokens(cluster, product) == [seat["seat"] for seat in before]


def queue_length(cluster, product):
    return len(cluster.json("seats", product)["waiting"])


def grpc(agent, method, message=b"", **options):
    """The response to a unary call, with its headers."""
    command = ["curl", "-si", "--http2-prior-knowledge", "--unix-socket", agent.socket]
    command += ["-H", "content-type: application/grpc", "--data-binary", "@-"]
    frame = len(message).to_bytes(5, "big") + message
    # curl 7.88 may drop a response that arrives before its request is complete.
    return eventually(
        lambda: (
            subprocess.run(
                [*command, f"http://localhost/{method}"],
                input=frame,
                capture_output=True,
                **options,
            ).stdout
        )
    )


def test_commands_need_only_the_address(cluster, agent):
    port = agent.address.split(":")[1]
    for env in (
        agent.env(),
        agent.env(tcp=True),
        cluster.bare_env | {"CODEMETER_HOST": f"localhost:{port}"},
        cluster.env | {"TRINE_HOST": agent.address},
        cluster.app_env | {"TRINE_HOST": str(agent.socket)},
    ):
        assert cluster.run("run", "demo", "--", "echo", "ran", env=env).stdout == "ran\n"
    seat = cluster.json("acquire", "demo", env=agent.env())
    cluster.run("release", seat["lease"], env=agent.env())
    assert "demo" in cluster.run("products", env=agent.env()).stdout
    refused = cluster.run("--json", "acquire", "absent", env=agent.env(), code=3)
    assert "UNKNOWN_PRODUCT" in refused.stderr
    assert not seats(cluster, "demo")


def test_plaintext_is_never_a_fallback(cluster, agent):
    def error(env, host):
        done = cluster.run("acquire", "demo", env=env | {"TRINE_HOST": host}, code=None)
        assert done.returncode != 0
        return done.stderr

    assert "unset TRINE_CA" in error(cluster.app_env, agent.address)
    assert "needs TLS" in error(cluster.bare_env, cluster.hosts[0])
    # Only a resolver would know that this name is local.
    assert "no cluster CA" in error(cluster.bare_env, agent.address.replace("127.0.0.1", "127.1"))


def test_operator_calls_do_not_pass(cluster):
    identity = dict(zip(("TRINE_CERT", "TRINE_KEY"), cluster.operator, strict=True))
    agent = Agent(cluster, "operator", env=cluster.app_env | identity)
    assert b"grpc-status: 12" in grpc(agent, "trine.v1.Cluster/Status")
    agent.call(404, "POST", "/trine.v1.Cluster/Status", {})
    agent.call(403, "PUT", "/license-manager/api/v1/settings", {})
    assert "no operator commands" in cluster.run("seats", env=agent.env(), code=2).stderr


def test_one_request_takes_64_proved_products(own_cluster):
    cluster, agent = own_cluster, Agent(own_cluster, "suite")
    names = [f"{number:02}-{'x' * 61}" for number in range(64)]
    sheet, file = cluster.home / "suite.csv", cluster.home / "suite.license"
    sheet.write_text("product,seats\n" + "".join(f"{name},1\n" for name in names))
    cluster.run(
        *("vendor", "issue", "--dir", cluster.dir / "vendor", "--from", sheet, "-o", file),
        *("--request", cluster.request["request"]),
        *("--ca-fingerprint", cluster.request["ca_fingerprint"]),
    )
    cluster.run("license", "install", file)
    root = ("--vendor-root", cluster.vendor_root)
    cluster.run("run", *names, *root, "--", "true", env=agent.env())
    # Format 1 takes a threshold signature for each product, within one deadline for all.
    for count, proof_format in [(64, 2), (8, 1)]:
        also = [{"product": name} for name in names[1:count]]
        lease = agent.acquire(names[0], also=also, nonce="01" * 32, proof_format=proof_format)
        assert len(lease["also"]) == count - 1
        for held in [lease, *lease["also"]]:
            assert held["proof"]
            agent.release(held)
    assert "at most 64" in cluster.run("acquire", *names, "demo", code=2).stderr


def test_a_refusal_reaches_a_caller_that_sends_its_body_late(agent):
    def late_body():
        time.sleep(0.2)
        yield b"{}"

    connection = UnixConnection(agent.socket)
    connection.request("POST", "/nothing", late_body(), {"Content-Length": "2"})
    assert connection.getresponse().status == 404


def test_proofs_and_content_keys_pass_through(cluster, agent):
    sealed, proof = cluster.home / "sealed", cluster.home / "proof"
    vendor = ("--dir", cluster.dir / "vendor", "--product", "sealed")
    cluster.run("vendor", "protect", shutil.which("echo"), *vendor, "-o", sealed)
    cluster.license("sealed", "--seats", 1)
    root = ("--vendor-root", cluster.vendor_root)
    ran = cluster.run("run", "sealed", *root, "--protected", "--", sealed, "hi", env=agent.env())
    assert ran.stdout == "hi\n"

    key = bytes(range(32))
    lease = agent.acquire("sealed", nonce="01" * 32, release_lock=hashlib.sha256(key).hexdigest())
    for reply, nonce in (lease, "01"), (agent.renew(lease, body={"nonce": "02" * 32}), "02"):
        proof.write_bytes(base64.b64decode(reply["proof"]))
        cluster.run("proof", "verify", proof, *root, "--nonce", nonce * 32)
    assert agent.release(lease, 403)["reason"] == "RELEASE_LOCKED"
    agent.renew(lease)
    agent.release(lease, headers={"Release-Key": key.hex()})
    assert not seats(cluster, "sealed")


def test_a_web_page_cannot_use_the_port(cluster, agent):
    for status, headers in (
        (403, {"Origin": "http://localhost"}),
        (403, {"Sec-Fetch-Site": "same-origin"}),
        (403, {"Host": "localhost.example"}),
        (415, {"Content-Type": "text/plain"}),
    ):
        agent.acquire("demo", status, headers, tcp=True)
    agent.call(403, "GET", "/v1/products", headers={"Host": "page.example:80"}, tcp=True)
    agent.call(403, "POST", "/trine.v1.Licensing/Clock", headers={"Origin": "null"}, tcp=True)
    agent.call(404, "POST", "/license-manager/api/v1/license", {"name": "demo"}, tcp=True)
    assert not seats(cluster, "demo")


def test_only_the_socket_authenticates_the_user(cluster, agent):
    cluster.license("who", "--seats", 4)
    for tcp in False, True:
        agent.acquire("who", user="bo", tcp=tcp)
        cluster.run("acquire", "who", "--user", "bo", env=agent.env(tcp))
    found = [(s["user"], s["user_authenticated"], s["machine"]) for s in seats(cluster, "who")]
    login = pwd.getpwuid(os.geteuid()).pw_name
    assert found == [(login, True, "ws7")] * 2 + [("bo", False, "ws7")] * 2


@needs_root
def test_a_lease_belongs_to_its_user_even_after_a_restart(cluster, agent):
    cluster.license("mine", "--seats", 3)
    cluster.home.chmod(0o711)
    key = {"Idempotency-Key": "same"}
    kept = agent.acquire("mine", headers=key)
    relayed = cluster.json("acquire", "mine", "--ttl", "5m", env=agent.env())
    with agent.killed():
        before = tokens(cluster, "mine")
    for lease in kept, {"id": f"{relayed['lease']}-{before[1]}"}:
        for other in {"uid": NOBODY}, {"tcp": True}:
            agent.renew(lease, 404, **other)
            agent.release(lease, 404, **other)
        cancel = b"\x0a\x10" + bytes.fromhex(lease["id"][:32])
        assert b"grpc-status: 5" in grpc(agent, "trine.v1.Licensing/Cancel", cancel, user=NOBODY)
        agent.renew(lease)
    assert tokens(cluster, "mine") == before
    assert agent.acquire("mine", 400, uid=NOBODY, pid=os.getpid())["field"] == "pid"
    assert agent.acquire("mine", headers=key, uid=NOBODY)["id"] != kept["id"]


def test_a_tied_seat_returns_when_its_process_dies(cluster, agent, program):
    cluster.license("tied", "--seats", 2)
    assert agent.acquire("tied", 400, tcp=True, pid=program.pid)["field"] == "pid"
    agent.acquire("tied", pid=program.pid, ttl=3600)
    with agent.killed():
        pass
    agent.acquire("tied", pid=program.pid, ttl=3600, nonce="01" * 32)
    agent.acquire("tied", 409)
    program.kill()
    eventually(lambda: not seats(cluster, "tied"))
    assert agent.acquire("tied", 400, pid=program.pid)["field"] == "pid"


def test_a_pid_is_read_in_the_callers_namespace(cluster, agent):
    container = ["unshare", "--pid", "--fork"]
    if subprocess.run([*container, "true"]).returncode != 0:
        pytest.skip("cannot create a pid namespace")
    # The script is pid 1 there, and the host's pid 1 never exits.
    script = [*container, "sh", EXAMPLES / "seat.sh", "demo"]
    subprocess.run(script, env=agent.env(), input=b"\n", check=True)
    eventually(lambda: not seats(cluster, "demo"))


@pytest.mark.parametrize("event", ["exit", "pid-reuse", "reboot"])
def test_a_restart_returns_the_seats_of_dead_holders(cluster, agent, program, event):
    agent.acquire("demo", pid=program.pid, ttl=3600)
    with agent.killed():
        if event == "exit":
            program.kill()
        elif event == "pid-reuse":
            agent.edit_state(lambda text: re.sub(r'"started":\d+', '"started":1', text))
        else:
            agent.edit_state(lambda text: text.replace('"boot":"', '"boot":"earlier'))
    eventually(lambda: not seats(cluster, "demo"))


@pytest.mark.failover
def test_leases_survive_kills_of_the_agent_and_the_leader(cluster, agent):
    cluster.license("kept", "--seats", 2)
    lease = agent.acquire("kept", ttl=12)
    run = cluster.start(
        "run", "kept", "--ttl", "12s", "--", "cat", env=agent.env(), stdin=subprocess.PIPE
    )
    eventually(lambda: len(seats(cluster, "kept")) == 2)
    with agent.killed():
        agent.edit_state(lambda text: text + '[1,{"torn')
    cluster.kill_leader()
    await_renewals(cluster, "kept")
    agent.renew(lease)
    agent.release(lease)
    agent.release(lease)
    run.communicate()
    assert run.returncode == 0 and not seats(cluster, "kept")


def test_an_idle_lease_ends_and_a_tied_one_does_not(cluster):
    cluster.license("idle", "--seats", 2)
    agent = Agent(cluster, "idle", "--idle-timeout", "0s")
    tied, idle = agent.acquire("idle", ttl=TTL, pid=0), agent.acquire("idle", ttl=TTL)
    eventually(lambda: tokens(cluster, "idle") == [tied["token"]])
    assert "--idle-timeout" in agent.renew(idle, 410)["detail"]
    cluster.run("seats", "revoke", tied["token"])
    assert agent.renew(tied, 410)["reason"] == "SEAT_REVOKED"
    eventually(lambda: not seats(cluster, "idle"))


def test_a_key_has_one_effect(cluster, agent):
    cluster.license("once", "--seats", 9, "--units", 10)
    key = {"Idempotency-Key": "job-1"}

    def request(_=None):
        lease = agent.acquire("once", headers=key, count=2, also=[{"product": "demo"}])
        units = agent.call(200, "POST", "/v1/products/once/consume", {"units": 3}, key)
        return lease["id"], lease["also"][0]["id"], units["units_left"]

    with ThreadPoolExecutor(4) as pool:
        (first,) = set(pool.map(request, range(4)))
    with agent.killed():
        assert [seat["count"] for seat in seats(cluster, "once")] == [2]
    assert request() == first and first[2] == 7
    agent.acquire("once", 422, key)
    for lease, outcome in (first[0], "unknown"), (first[1], "refused"):
        agent.release({"id": lease})
        ended = agent.acquire("once", 410, key, count=2, also=[{"product": "demo"}])
        assert ended["outcome"] == outcome
    cluster.run("units", "consume", "once", 7, env=agent.env())
    consume = ("POST", "/v1/products/once/consume", {"units": 1})
    assert agent.call(422, *consume)["field"] == "Idempotency-Key"
    assert agent.call(409, *consume, {"Idempotency-Key": "job-2"})["outcome"] == "not-done"


def test_a_refusal_outlasts_a_restart_and_then_expires(cluster, agent):
    cluster.license("full", "--seats", 1)
    key, lease = {"Idempotency-Key": "full"}, agent.acquire("full")
    refusal = agent.acquire("full", 409, key)
    assert refusal["outcome"] == "refused"
    agent.release(lease)
    with agent.killed():
        pass
    assert agent.acquire("full", 409, key) == refusal
    assert agent.acquire("full", 422, key, ttl=5)["outcome"] == "not-done"
    with agent.killed():
        agent.edit_state(lambda text: re.sub(r'"until":\d+', '"until":0', text))
    agent.acquire("full", headers=key)


def test_a_key_with_a_seat_is_not_refused(cluster, agent):
    license_id = cluster.license("unproved", "--seats", 1)["license"]
    key = {"Idempotency-Key": "unproved"}
    agent.acquire("unproved", headers=key, ttl=600)
    for node in 1, 2:
        cluster.run("license", "withdraw-share", license_id, "--node", node, "--yes")
    assert agent.acquire("unproved", None, key, ttl=600)["outcome"] == "unknown"
    assert len(seats(cluster, "unproved")) == 1


def test_a_wait_is_served_or_withdrawn(cluster, agent):
    cluster.license("busy", "--seats", 1)
    direct = cluster.json("acquire", "busy", "--ttl", "1h")
    assert agent.acquire("busy", 409, wait=1)["reason"] == "WAITED_IN_VAIN"

    def wait(connection):
        send(connection, "POST", "/v1/leases", {"product": "busy", "wait": 600, "ttl": 3600})
        eventually(lambda: queue_length(cluster, "busy") == 1)

    with agent.connect() as connection:
        wait(connection)
    eventually(lambda: queue_length(cluster, "busy") == 0)
    # This request is granted while the agent is dead, so nobody learns its id.
    with agent.connect() as connection:
        wait(connection)
        with agent.killed():
            cluster.run("release", direct["lease"])
    held = agent.acquire("busy", wait=30)
    with agent.connect() as connection:
        wait(connection)
        agent.release(held)
        assert [receive(connection, 201)["token"]] == tokens(cluster, "busy")


def test_a_borrowed_seat_outlasts_a_reboot(cluster, agent):
    cluster.license("away", "--seats", 1, "--borrow", "7d")
    lease = agent.acquire("away", borrow=3600, headers={"Idempotency-Key": "away"})
    with agent.killed():
        agent.edit_state(lambda text: text.replace('"boot":"', '"boot":"earlier'))
    agent.acquire("away", 409)
    agent.release(lease)
    cluster.run("borrow", "away", "--for", "1h", env=agent.env())
    assert seats(cluster, "away")[0]["borrowed"]
    cluster.run("return", "away", env=agent.env())
    assert not seats(cluster, "away")


@pytest.mark.failover
def test_outage_tolerance(cluster):
    cluster.license("tolerant", "--seats", 1, "--outage-tolerance", "1h")
    cluster.license("brief", "--seats", 1, "--outage-tolerance", "2s")
    cluster.license("strict", "--seats", 2)
    agent = Agent(cluster, "outage")
    tolerant, brief, strict = (agent.acquire(p, ttl=TTL) for p in ("tolerant", "brief", "strict"))
    returned = agent.acquire("strict", ttl=3600)
    # The nodes keep running, so the leases expire.
    with cluster.frozen("balancer-1", "balancer-2"):
        agent.renew(strict, 503)
        agent.release(returned)
        eventually(lambda: agent.renew(brief, None).get("status") == 503)
        with agent.killed():
            time.sleep(1)
        assert agent.renew(tolerant)["expires_in"] == TTL
    eventually(lambda: tokens(cluster, "tolerant") > [tolerant["token"]])
    eventually(lambda: not seats(cluster, "strict"))
    assert agent.renew(tolerant)["id"] == tolerant["id"]
    agent.renew(strict, 410)
    agent.renew(brief, 410)
    agent.release(tolerant)
    assert not seats(cluster, "tolerant")


def test_a_failed_start_names_the_cause_and_harms_nothing(cluster, agent):
    def error(code, *flags, state=cluster.home / "second"):
        return cluster.run("agent", "--state-dir", state, *flags, code=code).stderr

    assert "not a loopback" in error(2, "--listen", "[::ffff:127.0.0.1]:0")
    assert "another agent" in error(1, "--listen", "0", state=agent.state)
    assert "--listen" in error(1, "--listen", agent.address)
    for path in agent.socket, agent.log:
        assert "--socket" in error(1, "--socket", path) and path.exists()
    (cluster.home / "second/leases.jsonl").write_text('{"version":2}\n')
    assert "version 2" in error(2, "--listen", "0")
    agent.process.send_signal(signal.SIGHUP)
    agent.call(200, "GET", "/v1/products")


def test_a_sidecar_refuses_to_serve_its_whole_node(cluster):
    pod = cluster.app_env | {"TRINE_NODE_IP": "10.0.0.5", "TRINE_POD_IP": "10.244.1.7"}
    Agent(cluster, "sidecar", env=pod).call(200, "GET", "/v1/products")
    refusal = cluster.run("agent", env=pod | {"TRINE_POD_IP": "10.0.0.5"}, code=2).stderr
    assert "hostNetwork" in refusal and "credentials file" in refusal


def test_the_agent_starts_without_a_cluster_and_stops_cleanly(cluster):
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        host = {"TRINE_HOST": f"127.0.0.1:{closed.getsockname()[1]}"}
        agent = Agent(cluster, "alone", env=cluster.app_env | host)
        assert agent.acquire("demo", 503)["reason"] == "UNREACHABLE"
        agent.process.terminate()
        assert agent.process.wait() == 0 and not agent.socket.exists()
