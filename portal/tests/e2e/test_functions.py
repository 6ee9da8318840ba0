"""Remote functions, called with seats of a customer's own cluster and of a machine."""

import base64
import hashlib
import json
import subprocess
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
import requests
from local_support import echoes
from portal_fixtures import Portal, unique
from portal_receivers import OldAddress

from conftest import TRINE

pytest_plugins = ["portal_fixtures"]

EXAMPLE = Path(__file__).parents[2] / "examples/functions/example.wat"
FAULTS = {
    "trap": ("unreachable", "trapped"),
    "spin": ("(loop $again (br $again)) (i64.const 0)", "ran too long"),
    "recurse": ("(call $recurse (i32.const 0) (i32.const 0))", "trapped"),
    "grow": ("(drop (memory.grow (i32.const 1024))) (i64.const 0)", "64 MiB"),
    "long": ("(i64.const 0x100001)", "longer than 1 MiB"),
    "outside": ("(i64.const 0xffffffff00000002)", "outside its memory"),
}
COUNT = """(i32.store8 (i32.const 0) (i32.add (i32.load8_u (i32.const 0)) (i32.const 1)))
    (i64.const 1)"""


def module(**bodies):
    """The example with further functions."""
    kind = "(param i32 i32) (result i64)"
    more = [f'(func ${name} (export "{name}") {kind} {body})' for name, body in bodies.items()]
    return EXAMPLE.read_text().rstrip()[:-1] + "\n".join(more) + ")"


def encode(data):
    return base64.b64encode(data).decode()


class Site:
    def __init__(self, cluster, portal):
        self.cluster, self.portal, self.api = cluster, portal, portal.api
        portal.run("import", cluster.dir / "vendor")
        self.pin = ("--vendor-root", cluster.vendor_root)
        self.upload("demo", module(count=COUNT, **{name: it[0] for name, it in FAULTS.items()}))

    def upload(self, product, text, expect=None):
        return self.api.post("modules", expect, product=product, content=encode(text.encode()))

    def call(self, product, function, data=b"", code=0, **options):
        """The output of `trine call`, or its error."""
        command = ("call", product, function, "--input", "-", "--portal", self.portal.url)
        flags = (*self.pin, "--json") if code else self.pin
        done = self.cluster.run(*command, *flags, input=data, text=False, code=code, **options)
        return json.loads(done.stderr.splitlines()[-1])["error"] if code else done.stdout

    def post(self, route, body, **options):
        url = f"{self.portal.url}/site/v1/functions/{route}"
        return requests.post(url, json=body, timeout=60, **options)

    def prepare(self, product, function, data, seat_of=None):
        """The body of a call, made over REST as the manual describes it."""
        call = {"product": product, "function": function}
        call |= self.post("challenge", call).json()
        parts = (call["challenge"].encode(), function.encode(), data)
        digests = b"".join(hashlib.sha256(part).digest() for part in parts)
        nonce = hashlib.sha256(b"trine function call v1\0" + digests).hexdigest()
        seat = {"product": seat_of or product, "nonce": nonce, "release_lock": "ab" * 32}
        seat = requests.post(
            f"https://{self.cluster.hosts[0]}/v1/leases",
            json=seat | {"proof_format": 2},
            cert=self.cluster.application,
            verify=self.cluster.ca,
            timeout=60,
        )
        assert seat.ok, seat.text
        return call | {"input": encode(data), "proof": seat.json()["proof"]}

    def sell(self, **terms):
        product = self.api.product(defaults=terms)
        self.upload(product["name"], module())
        return product["name"], self.api.ticket(product)


@pytest.fixture(scope="module")
def site(cluster, tmp_path_factory):
    with Portal(tmp_path_factory.mktemp("portal"), flags=["--function-fuel", "5000000"]) as portal:
        yield Site(cluster, portal)


def test_a_seat_holder_gets_the_output_and_returns_the_seat(site, tmp_path):
    def held():
        return {it["seat"] for it in site.cluster.json("seats", "demo")["seats"]}

    before = held()
    assert site.call("DEMO", "reverse", b"\xffhello\0") == b"\0olleh\xff"
    assert site.call("demo", "reverse") == b""
    assert [site.call("demo", "count") for _ in range(2)] == [b"\x01", b"\x01"]
    (tmp_path / "input").write_bytes(b"ab")
    flags = ("--input", tmp_path / "input", "--portal", site.portal.url, *site.pin)
    assert site.cluster.json("call", "demo", "reverse", *flags) == {"output": encode(b"ba")}
    wrong = site.cluster.run("call", "demo", "reverse", *flags, "--portal-ca", EXAMPLE, code=2)
    assert "no PEM certificate" in wrong.stderr
    assert held() <= before


def test_a_failing_function_is_explained_and_harms_no_other_call(site):
    with ThreadPoolExecutor(3) as pool:
        errors = {name: pool.submit(site.call, "demo", name, code=3) for name in FAULTS}
        assert site.call("demo", "reverse", b"ab") == b"ba"
    for name, (_, message) in FAULTS.items():
        error = errors[name].result()
        assert error["reason"] == "FUNCTION_FAILED" and message in error["message"], error
    assert "no such function" in site.call("demo", "alloc", code=3)["message"]
    assert site.call("demo", "count", bytes(1 << 20)) == b"\x01"
    assert "1 MiB" in site.call("demo", "count", bytes((1 << 20) + 1), code=2)["message"]


def test_constructors_run_first_and_calls_nest_deeply(site):
    deep = "(if (result i64) (local.get 1) (then (call $deep (i32.const 0) {})) (else {}))"
    deep = deep.format("(i32.sub (local.get 1) (i32.const 1))", "(i64.const 1)")
    constructor = '(func (export "_initialize") (i32.store8 (i32.const 0) (i32.const 42))))'
    own = module(count=COUNT, **{name: it[0] for name, it in FAULTS.items()})
    site.upload("demo", module(deep=deep)[:-1] + constructor)
    try:
        assert site.call("demo", "deep", bytes(40_000)) == b"*"
    finally:
        site.upload("demo", own)


def test_a_proof_serves_one_call_once_also_after_a_restart(site):
    call = site.prepare("demo", "reverse", b"ab")
    later = call["challenge"].replace("1", "2", 1)
    for change, message in [
        ({"input": encode(b"cd")}, "another call"),
        ({"function": "count"}, "another call"),
        (site.post("challenge", call).json(), "another call"),
        ({"challenge": later}, "challenge"),
        ({"proof": encode(b"proof")}, "damaged"),
    ]:
        reply = site.post("call", call | change)
        assert reply.status_code == 403 and message in reply.text, change
    with ThreadPoolExecutor(4) as pool:
        replies = list(pool.map(lambda _: site.post("call", call), range(4)))
    assert [it.json() for it in replies if it.ok] == [{"output": encode(b"ba")}]
    site.portal.start()
    assert "already used" in site.post("call", call).text

    site.upload("other", module())
    call = site.prepare("other", "reverse", b"", seat_of="demo")
    assert "another product" in site.post("call", call).text


def test_invalid_proofs_are_limited_by_address(site):
    call, sender = site.prepare("demo", "reverse", b"ab"), {"X-Forwarded-For": "192.0.2.1"}
    invalid = call | {"proof": encode(b"proof")}
    replies = [site.post("call", invalid, headers=sender).status_code for _ in range(12)]
    assert (replies[:10], replies[-1]) == ([403] * 10, 429)
    assert site.post("call", call).ok


def test_the_portals_clock_ends_challenges_and_licenses(site):
    product, now = unique("cad"), datetime.now(UTC)
    site.cluster.license(product, "--seats", 5, "--expiration", (now + timedelta(days=2)).date())
    site.upload(product, module())
    call = site.prepare(product, "reverse", b"")
    site.portal.start(at=(now + timedelta(days=5)).date())
    try:
        assert "challenge has expired" in site.post("call", call).text
        assert "has expired. Contact" in site.call(product, "reverse", code=3)["message"]
    finally:
        site.portal.start()


def test_a_suspension_stops_calls_of_a_site_that_does_not_sync(site):
    product, ticket = site.sell(seats=2)
    site.cluster.run("license", "activate", ticket["code"], "--portal", site.portal.url)
    assert site.call(product, "reverse", b"ab") == b"ba"
    site.api.post(f"tickets/{ticket['id']}/suspend")
    assert site.call(product, "reverse", code=3)["code"] == "LICENSE_SUSPENDED"
    site.api.post(f"tickets/{ticket['id']}/reinstate")
    assert site.call(product, "reverse", b"ab") == b"ba"
    site.api.post(f"tickets/{ticket['id']}/revoke")
    assert site.call(product, "reverse", code=3)["code"] == "LICENSE_REVOKED"


def test_a_cluster_and_its_calls_follow_a_moved_portal(site):
    product, ticket = site.sell(seats=2)
    cluster, pipes = site.cluster, {"stdin": subprocess.PIPE, "stderr": subprocess.PIPE}
    with OldAddress(site.portal.url, 301) as old:
        portal = ("--portal", old.url)
        cluster.run("license", "activate", ticket["code"], *portal)
        call = ("call", product, "reverse", "--input", "-", *portal, *site.pin)
        assert cluster.run(*call, input="ab").stdout == "ba"
        with cluster.start("run", product, "--ttl", "3s", "--", "cat", **pipes) as job:
            assert echoes(job)
            site.api.post(f"tickets/{ticket['id']}/suspend")
            assert f"--portal {site.portal.url}" in cluster.run("license", "sync", *portal).stderr
            assert "suspended" in next(it for it in job.stderr if "the job is paused" in it)
            site.api.post(f"tickets/{ticket['id']}/reinstate")
            cluster.run("license", "sync", *portal)
            assert echoes(job)


def test_a_node_locked_seat_calls_without_a_server(site, tmp_path):
    product, ticket = site.sell(hosting="machine")
    env = site.cluster.bare_env | {"HOME": str(tmp_path)}
    activate = [TRINE, "local", "activate", ticket["code"], "--portal", site.portal.url]
    subprocess.run(activate, env=env, check=True, capture_output=True)
    assert site.call(product, "reverse", b"ab", env=env) == b"ba"


def test_another_vendors_license_is_refused(site, tmp_path):
    site.cluster.run(
        "vendor", "init", "--dir", tmp_path / "v", "--name", "Other", "--firm", 7000001
    )
    with Portal(tmp_path) as other:
        other.run("import", tmp_path / "v")
        other.run("module", "demo", EXAMPLE)
        flags = ("--portal", other.url, *site.pin)
        assert "root" in site.cluster.run("call", "demo", "reverse", *flags, code=3).stderr


def test_an_invalid_module_leaves_the_previous_one(site):
    for text, message in [
        ("not a module", "not a valid"),
        ('(module (import "wasi_snapshot_preview1" "fd_write" (func)))', "imports wasi"),
        ("(module)", "Export `memory`"),
        (module().replace('"memory") 17', '"memory") 1025'), "within the limits"),
        (module()[:-1] + "(func $start (loop $a (br $a))) (start $start))", "within the limits"),
    ]:
        assert message in site.upload("demo", text, 422)["message"]
    assert site.call("demo", "count") == b"\x01"


def test_modules_are_replaced_restored_and_never_shown(site, new_database, tmp_path):
    product = unique("cad")
    site.cluster.license(product, "--seats", 5)
    first = site.upload(product, module())
    assert site.call(product, "reverse", b"ab") == b"ba"
    (tmp_path / "new.wat").write_text(module(count=COUNT), encoding="utf-16")
    second = site.portal.json("module", product, tmp_path / "new.wat")
    assert (second["id"], second["functions"]) == (first["id"], ["count", "reverse"])
    assert site.call(product, "count") == b"\x01"
    assert site.api.get("modules", q=product)["items"] == [second]
    site.api.acting_as(site.api.user("staff")).get("modules", 403)

    site.portal.run("backup", tmp_path / "backup")
    site.api.call("DELETE", f"modules/{first['id']}")
    assert "uploaded none" in site.call(product, "count", code=3)["message"]
    restored = Portal(tmp_path, new_database())
    restored.run("restore", tmp_path / "backup")
    with restored:
        flags = ("--portal", restored.url, *site.pin)
        assert site.cluster.run("call", product, "count", *flags).stdout == "\x01"
