"""The client port as outside clients see it: REST, TLS, gRPC health and reflection."""

import base64
import hashlib
import json
import os
import signal
import socket
import ssl
import subprocess
import sys
import urllib.request
from contextlib import suppress
from pathlib import Path

import pytest
import requests
import tomllib

from conftest import eventually

HERE = Path(__file__).parent
DEMO = '{"product":"demo"}'


def run(*command, **options):
    options = {"capture_output": True, "text": True, "timeout": 600} | options
    done = subprocess.run(command, check=False, **options)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@pytest.fixture(scope="module")
def host(cluster):
    return cluster.hosts[0].replace("127.0.0.1", "localhost")


@pytest.fixture(scope="module")
def token(cluster):
    return cluster.json("token", "issue", "stock")["token"]


@pytest.fixture(scope="module")
def api(cluster, host):
    def send(method, path, status, body=None, headers=None):
        url, tls = f"https://{host}/v1/{path}", {"verify": cluster.ca, "cert": cluster.application}
        reply = requests.request(method, url, json=body, headers=headers, timeout=60, **tls)
        assert reply.status_code == status, reply.text
        return reply.json() if reply.content else None

    return send


def product(api, name):
    return next(it for it in api("GET", "products", 200)["products"] if it["name"] == name)


def curl(cluster, *args):
    cert, key = cluster.application
    return ("curl", "-sS", "--cacert", cluster.ca, "--cert", cert, "--key", key, *args)


@pytest.mark.parametrize("version", ["--http1.1", "--http2"])
def test_curl(cluster, host, version):
    def send(path, *args):
        return run(*curl(cluster, version, f"https://{host}/v1/{path}", *args))

    lease = json.loads(send("leases", "--json", DEMO))["id"]
    assert json.loads(send(f"leases/{lease}/renew", "-X", "POST"))["expires_in"] == 60
    assert send(f"leases/{lease}", "-X", "DELETE", "-w", "%{http_code}") == "204"
    assert json.loads(send("leases", "-d", DEMO))["status"] == 415
    assert json.loads(send("leases", "--json", " " * 100_000))["status"] == 413
    assert json.loads(send("leases", "--json", '{"product":"demo",'))["field"] == "body"


def test_python_with_strict_certificate_checks(cluster, host):
    context = ssl.create_default_context(cafile=cluster.ca)
    context.verify_flags |= ssl.VERIFY_X509_STRICT
    context.load_cert_chain(*cluster.application)
    headers = {"Content-Type": "application/json"}
    request = urllib.request.Request(f"https://{host}/v1/leases", DEMO.encode(), headers)
    with urllib.request.urlopen(request, context=context) as reply:
        assert reply.headers["Location"] == f"/v1/leases/{json.load(reply)['id']}"


def test_node(cluster, host, token):
    script = """
        const [, url, token, body] = process.argv;
        const headers = {authorization: `Bearer ${token}`, 'content-type': 'application/json'};
        fetch(url, {method: 'POST', headers, body}).then(reply => reply.text()).then(console.log);
    """
    env = os.environ | {"NODE_EXTRA_CA_CERTS": cluster.ca}
    reply = run("node", "-e", script, f"https://{host}/v1/leases", token, DEMO, env=env)
    assert json.loads(reply)["expires_in"] == 60


def test_java(cluster, host, token, tmp_path):
    store = ("-keystore", tmp_path / "trust.p12", "-storepass", "changeit")
    run("keytool", "-importcert", "-noprompt", "-file", cluster.ca, *store)
    trust = (
        f"-Djavax.net.ssl.trustStore={store[1]}",
        f"-Djavax.net.ssl.trustStorePassword={store[3]}",
    )
    reply = run("java", *trust, HERE / "TakeSeat.java", f"https://{host}/v1/leases", token, DEMO)
    assert json.loads(reply)["expires_in"] == 60


def test_an_http2_client_that_disconnects_gives_up_its_wait(cluster, host, api):
    cluster.license("single", "--seats", 1)
    request = {"product": "single", "wait": 600, "ttl": 600}
    lease = api("POST", "leases", 201, request)
    command = curl(cluster, "--http2", f"https://{host}/v1/leases", "--json", json.dumps(request))
    with subprocess.Popen(command) as waiter:
        try:
            eventually(lambda: product(api, "single")["queue"] == 1)
        finally:
            waiter.kill()
    api("DELETE", f"leases/{lease['id']}", 204)
    eventually(lambda: product(api, "single")["free"] == 1)


def test_several_products_are_granted_all_or_none(cluster, api):
    cluster.license("Mesher", "--seats", 4)
    cluster.license("solver", "--seats", 3)
    request = {"product": "mesher", "count": 2, "also": [{"product": "solver", "count": 2}]}
    first, retry = (api("POST", "leases", 201, request, {"Idempotency-Key": "all"}) for _ in "12")
    assert (first["count"], first["also"][0]["id"]) == (2, retry["also"][0]["id"])
    api("POST", "leases", 409, request)
    api("DELETE", f"leases/{first['also'][0]['id']}", 204)
    assert api("POST", "leases", 410, request, {"Idempotency-Key": "all"})["outcome"] == "unknown"
    assert [product(api, name)["used"] for name in ("mesher", "solver")] == [2, 0]
    assert product(api, "mesher")["display_name"] == "Mesher"


def test_a_grant_reports_the_vendors_terms(cluster, api):
    terms = ("--trial", "--overdraft", 1, "--outage-tolerance", "1h", "--counting", "per-user")
    cluster.license("terms", "--seats", 1, "--maintenance-until", "2026-01-01", *terms)
    request = {"product": "terms", "release_date": "2025-06-01", "machine": "ws1"}
    leases = [api("POST", "leases", 201, request | {"user": it}) for it in ("ana", "ana", "bob")]
    assert [lease["overdraft"] for lease in leases] == [False, False, True]
    for reply in (leases[0], api("POST", f"leases/{leases[0]['id']}/renew", 200)):
        assert (reply["trial"], reply["emergency"], reply["outage_tolerance"]) == (
            True,
            False,
            3600,
        )
    assert leases[0]["end_date"] is not None
    too_new = request | {"user": "ana", "release_date": "2026-06-01"}
    assert api("POST", "leases", 403, too_new)["reason"] == "MAINTENANCE_EXPIRED"


def test_borrowing(cluster, api):
    cluster.license("laptop", "--seats", 1, "--borrow", "7d")
    request = {"product": "laptop", "user": "ana", "machine": "ws1"}
    assert api("POST", "leases", 422, request | {"borrow": 60})["field"] == "Idempotency-Key"
    refusal = api("POST", "leases", 403, request | {"borrow": 700_000}, {"Idempotency-Key": "8d"})
    assert refusal["reason"] == "BORROW_REFUSED"
    lease = api("POST", "leases", 201, request | {"borrow": 200_000}, {"Idempotency-Key": "2d"})
    assert lease["expires_in"] == 200_000
    api("DELETE", f"leases/{lease['id']}", 204)
    assert product(api, "laptop")["free"] == 1


def test_units_are_consumed_once(cluster, api):
    cluster.license("render", "--seats", 1, "--units", 10)
    path, key = "products/render/consume", {"Idempotency-Key": "frame-1"}
    assert api("POST", path, 422, {"units": 1})["field"] == "Idempotency-Key"
    for _ in range(2):
        assert api("POST", path, 200, {"units": 3}, key) == {"units_left": 7}
    api("POST", path, 422, {"units": 4}, key)
    other = {"Idempotency-Key": "frame-2"}
    assert api("POST", path, 409, {"units": 8}, other)["reason"] == "UNITS_EXHAUSTED"
    assert product(api, "render")["units_left"] == 7


def test_a_key_is_refused_only_if_it_stays_refused(cluster, api):
    def outcomes(status):
        key = {"Idempotency-Key": "before-the-license"}
        seat = api("POST", "leases", 404, {"product": "later"}, key)
        units = api("POST", "products/later/consume", status, {"units": 1}, key)
        return seat["outcome"], units.get("outcome")

    assert outcomes(404) == ("refused", "not-done")
    cluster.license("later", "--seats", 1, "--units", 10)
    assert outcomes(200) == ("refused", None)


def test_proofs_verify_and_a_lock_needs_its_key(cluster, api, tmp_path):
    def proved(path, status, body):
        nonce, file = os.urandom(32).hex(), tmp_path / "seat.proof"
        reply = api("POST", path, status, body | {"nonce": nonce})
        file.write_bytes(base64.b64decode(reply["proof"]))
        expected = ("--nonce", nonce, "--lease", reply["id"].split("-")[0])
        cluster.run("proof", "verify", file, "--vendor-root", cluster.vendor_root, *expected)
        return f"leases/{reply['id']}"

    api("DELETE", proved("leases", 201, {"product": "demo"}), 204)
    key = os.urandom(32)
    lease = proved(
        "leases", 201, {"product": "demo", "release_lock": hashlib.sha256(key).hexdigest()}
    )
    proved(f"{lease}/renew", 200, {})
    assert api("DELETE", lease, 403)["reason"] == "RELEASE_LOCKED"
    api("DELETE", lease, 204, headers={"Release-Key": key.hex()})


def test_only_the_borrower_returns_a_borrow_that_has_no_key(cluster, api, host, token):
    cluster.license("lent", "--seats", 1, "--borrow", "7d")
    body = {"product": "lent", "borrow": 3600}
    lease = f"leases/{api('POST', 'leases', 201, body, {'Idempotency-Key': 'lent'})['id']}"
    other = {"headers": {"Authorization": f"Bearer {token}"}, "verify": cluster.ca, "timeout": 60}
    refused = requests.delete(f"https://{host}/v1/{lease}", **other)
    assert refused.json()["reason"] == "NO_SUCH_LEASE"
    assert product(api, "lent")["used"] == 1
    api("DELETE", lease, 204)
    assert product(api, "lent")["used"] == 0


def test_a_proof_of_format_2_verifies_with_standard_cryptography(cluster, api, tmp_path):
    crate = Path(__file__).parents[3] / "license"

    def verify(root, proof):
        script = crate / "examples/verify-proof.mjs"
        ran = subprocess.run(["node", script, root, proof], capture_output=True, text=True)
        return ran.stderr if ran.returncode else json.loads(ran.stdout)

    def proved(path, status, body):
        nonce, file = os.urandom(32).hex(), tmp_path / "seat.proof"
        unasked = api("POST", path, status, body | {"nonce": nonce})
        assert base64.b64decode(unasked["proof"]).startswith(b"TRINEG\x01")
        reply = api("POST", path, status, body | {"nonce": nonce, "proof_format": 2})
        file.write_bytes(base64.b64decode(reply["proof"]))
        proof = verify(cluster.vendor_root, file)
        assert (proof["terms"]["product"], proof["claim"]["nonce"]) == ("demo", nonce)
        return [f"leases/{it['id']}" for it in (unasked, reply)]

    leases = proved("leases", 201, {"product": "demo"})
    proved(f"{leases[0]}/renew", 200, {})
    for lease in leases:
        api("DELETE", lease, 204)

    vectors = crate / "tests/vectors"
    assert verify(vectors / "vendor.root", vectors / "delegated.proof")["claim"]["token"] == 3
    assert "one share" in verify(vectors / "vendor.root", vectors / "one-share.proof")
    assert "bad firm" in verify(cluster.vendor_root, vectors / "paired.proof")


def test_bench_drives_rest_and_unary_grpc(cluster):
    options = ("--alone", "--yes", "--clients", 2, "--secs", 1, "--closed-loop")
    runs = cluster.json("bench", "pair", "rest", *options)["runs"]
    assert [it["mode"] for it in runs if it["operations"] > 0] == ["pair", "rest"]


def test_schemathesis(cluster, host, token, tmp_path):
    # Without a seat limit, no generated request waits.
    cluster.license("demo", "--counting", "unlimited", "--units", 10**9)
    run(
        *(sys.executable, "-m", "schemathesis.cli", "--config-file", HERE / "schemathesis.toml"),
        *("run", f"https://{host}/v1/openapi.json", "--tls-verify", cluster.ca, "--seed", "1"),
        *("--header", f"Authorization: Bearer {token}", "--exclude-path-regex", "^/v1/reports/"),
        *("--suppress-health-check", "all"),
        cwd=tmp_path,
    )


def node_address(cluster, node, listener):
    (config,) = (cluster.dir / node).glob("*.toml")
    return tomllib.loads(config.read_text())["listen"][listener]


def grpcurl(cluster, *args):
    cert, key = cluster.application
    return ("grpcurl", "-cacert", cluster.ca, "-cert", cert, "-key", key, *args)


def test_grpcurl_needs_no_proto_files(cluster, host):
    services = run(*grpcurl(cluster, "-authority", "trine", host, "list")).split()
    assert {"trine.v1.Licensing", "grpc.health.v1.Health"} <= set(services)
    assert not any("peer" in service for service in services)
    assert "rpc Acquire" in run(*grpcurl(cluster, host, "describe"))
    assert '"demo"' in run(*grpcurl(cluster, host, "trine.v2.Catalog/Products"))


@pytest.mark.failover
def test_without_a_quorum_health_fails_and_rest_says_try_again(cluster):
    address = node_address(cluster, "node-1", "client")

    def is_serving():
        # Credentials are for reflection only.
        check = ("grpcurl", "-cacert", cluster.ca, "-reflect-header", bearer, address)
        return json.loads(run(*check, "grpc.health.v1.Health/Check"))["status"] == "SERVING"

    bearer = f"authorization: Bearer {cluster.json('token', 'issue', 'probe')['token']}"
    watch = grpcurl(cluster, "-max-time", "60", address, "grpc.health.v1.Health/Watch")
    with subprocess.Popen(watch, stdout=subprocess.PIPE, text=True) as watcher:
        assert any('"SERVING"' in line for line in watcher.stdout)
        with cluster.frozen("node-2", "node-3"):
            eventually(lambda: not is_serving())
            for request in (("products",), ("leases", "--json", DEMO)):
                reply = run(
                    *curl(cluster, "-i", f"https://{address}/v1/{request[0]}", *request[1:])
                )
                assert '"status":503' in reply
                assert "retry-after: 1" in reply
            assert "NOT_SERVING" in watcher.stdout.read()
    eventually(is_serving)


def test_tls12_and_another_host_name_are_opt_ins(cluster):
    def handshake(listener):
        context = ssl.create_default_context(cafile=cluster.ca)
        context.verify_flags |= ssl.VERIFY_X509_STRICT
        context.maximum_version = ssl.TLSVersion.TLSv1_2
        context.load_cert_chain(*cluster.application)
        address = tuple(node_address(cluster, "node-1", listener).split(":"))
        with (
            socket.create_connection(address, 30) as tcp,
            context.wrap_socket(tcp, server_hostname="licenses.example.com") as tls,
        ):
            tls.sendall(b"GET /v1/products HTTP/1.1\r\nHost: trine\r\n\r\n")
            return tls.recv(12)

    def is_served():
        with suppress(OSError):
            return handshake("client") == b"HTTP/1.1 200"
        return False

    with pytest.raises(ssl.SSLError, match="PROTOCOL_VERSION"):
        handshake("client")
    names = ("--san", "licenses.example.com", "--force")
    cluster.run("pki", "issue", "node", 1, "--dir", cluster.dir / "pki", *names)
    (config,) = (cluster.dir / "node-1").glob("*.toml")
    config.write_text(config.read_text().replace("[tls]\n", "[tls]\nallow_tls12 = true\n"))
    os.kill(cluster.pid("node-1"), signal.SIGKILL)
    eventually(is_served)
    with pytest.raises(ssl.SSLError, match="PROTOCOL_VERSION"):
        handshake("peer")
