"""`trine local` against the portal, and one program on every kind of license."""

import base64
import os
import shutil
import subprocess
from contextlib import ExitStack
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from hosts import Machine
from local_support import User, Vendor, at
from portal_fixtures import Portal

from conftest import TRINE, eventually, free_port, read_json

EXAMPLE_ROOT = Path(__file__).parents[3] / "client/examples/pinned/vendor.root"


@pytest.fixture(scope="module")
def vendor(tmp_path_factory):
    # Its root is as long as the example's.
    return Vendor(tmp_path_factory.mktemp("vendor"), name="ACME Corp")


@pytest.fixture(scope="module")
def portal(vendor):
    with Portal(vendor.home) as portal:
        portal.run("import", vendor.keys)
        yield portal


@pytest.fixture
def laptop(tmp_path):
    return lambda name: User(tmp_path / name, Machine(tmp_path, f"{tmp_path.name}-{name}"))


def sell(portal, **terms):
    product = portal.api.product(defaults={"hosting": "machine"} | terms)
    ticket = portal.api.ticket(product)
    return product["name"], ticket, ["local", "activate", ticket["code"], "--portal", portal.url]


def test_a_ticket_moves_between_machines_and_survives_a_reinstallation(portal, vendor, laptop):
    product, _, activate = sell(portal, units=10, trial_days=10)
    first, second = laptop("first"), laptop("second")
    assert first.error("local", "activate", "WRONG", "--portal", portal.url)["reason"] == (
        "PORTAL_REFUSED"
    )
    first.run(*activate)
    first.uses(product, *vendor.pin)
    first.run("units", "consume", product, 4)
    [before] = first.json("local", "sync")["licenses"]
    assert second.error(*activate)["reason"] == "PORTAL_REFUSED"

    shutil.rmtree(first.store)
    [after] = first.json(*activate)["licenses"]
    assert (after["units_left"], after["ends"]) == (6, before["ends"])

    portal.stop()
    assert first.error("local", "deactivate", product, code=4)["reason"] == "PORTAL_UNAVAILABLE"
    first.uses(product)
    portal.start()
    for giver, taker in [(first, second), (second, first)]:
        giver.run("local", "deactivate", product)
        assert giver.status() == []
        taker.run(*activate)
        taker.uses(product, *vendor.pin)


def test_a_sync_brings_contact_the_date_and_revocations(portal, laptop):
    product, ticket, activate = sell(portal, contact_every="30d", machines=2)
    user, lost = laptop("user"), laptop("lost")
    user.env["TRINE_AUTO_SYNC"] = "0"
    lost.run(*activate)
    assert portal.api.get(f"tickets/{ticket['id']}")["delivery"] == "confirmed"
    [activation] = portal.api.get(f"tickets/{ticket['id']}/activations")["items"]
    user.run(*activate)
    portal.api.post(f"activations/{activation['id']}/free")
    lost.run("local", "sync", product)
    assert "freed" in lost.error("run", product, "--", "true")["message"]

    assert user.refusal(product, via=at("+20y")) == "CONTACT_OVERDUE"
    assert user.refusal(product) == "CLOCK_SET_BACK"
    user.run("local", "sync")
    user.uses(product)

    later = {"via": at("+40d")}
    assert user.refusal(product, **later) == "CONTACT_OVERDUE"
    portal.start(at=f"{datetime.now(UTC) + timedelta(40):%F %T}")
    try:
        user.run("local", "sync", **later)
        with user.job(product, "--ttl", "1s", **later) as job:
            portal.api.post(f"tickets/{ticket['id']}/revoke")
            user.run("local", "sync", **later)
            assert job.wait(60) == 3 and "revoked" in job.stderr.read()
    finally:
        portal.start()


def test_a_portal_with_a_private_ca_moves_to_another_address(vendor, laptop, tmp_path):
    openssl = "openssl req -x509 -newkey ed25519 -nodes -subj /CN=portal -out cert -keyout key"
    openssl += " -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE"
    subprocess.run(openssl.split(), cwd=tmp_path, check=True, capture_output=True)
    user, cert = laptop("user"), tmp_path / "cert"
    ca, tls = ["--portal-ca", cert], ["--tls-cert", cert, "--tls-key", tmp_path / "key"]
    with Portal(tmp_path) as portal:
        portal.run("import", vendor.keys)
        product, _, activate = sell(portal)
        portal.start(*tls)
        activate[-1] = portal.url
        assert "--portal-ca" in user.error(*activate, code=4)["next"]
        user.run(*activate, *ca)
        user.run("local", "sync")
        portal.url = "https://127.0.0.1:0"
        portal.start(*tls)
        user.run("local", "sync", "--portal", portal.url, *ca)
        user.run("local", "deactivate", product)


def test_an_air_gapped_machine_exchanges_files_with_the_portal(portal, vendor, laptop):
    def upload(user, file):
        request = base64.b64encode((user.home / file).read_bytes()).decode()
        answer = portal.api.post(f"tickets/{ticket['id']}/activate", request=request)["license"]
        (user.home / "answer").write_bytes(base64.b64decode(answer))
        return user.json("local", "install", "answer")["licenses"]

    product, ticket, activate = sell(portal)
    user = laptop("plant")
    user.run("local", "request", *vendor.pin)
    upload(user, "machine.request")
    user.uses(product, *vendor.pin)
    user.run("local", "deactivate", product, "--receipt", "receipt")
    assert upload(user, "receipt") == []
    laptop("next").run(*activate)


def test_one_program_runs_on_a_machine_a_server_and_a_cluster(cluster, portal, vendor, tmp_path):
    example = TRINE.parent / "examples/pinned"
    assert example.exists(), "run `cargo build --workspace --example pinned`"
    # This takes the place of compiling it with the new root.
    program, roots = tmp_path / "cad", (EXAMPLE_ROOT.read_bytes(), vendor.root.read_bytes())
    assert len(roots[0]) == len(roots[1])
    program.write_bytes(example.read_bytes().replace(*roots))
    program.chmod(0o755)

    allowed = {"seats": "1..100", "hosting": "any"}
    product = portal.api.product(name="cad-pro", allowed=allowed, unrestricted=False)

    def ticket(**terms):
        return portal.api.ticket(product, terms=terms)["code"], "--portal", portal.url

    with ExitStack() as stack:

        def start(command, env):
            process = subprocess.Popen(command, env=env, stdout=subprocess.PIPE, text=True)
            stack.enter_context(process)
            stack.callback(process.terminate)
            return process

        laptop, office = User(tmp_path / "laptop"), User(tmp_path / "office")
        laptop.run("local", "activate", *ticket(hosting="machine", seats=1))
        running = {1: start(program, laptop.env)}

        root = portal.json("import", vendor.keys)["root_fingerprint"]
        trust, server = ["--root-fingerprint", root], office.home / "server"
        serve = ["--json", "serve", "--dir", server, "--listen", f"127.0.0.1:{free_port()}"]
        read_json(start(office.command(serve), office.env).stdout)
        activate = ["license", "activate", *ticket(hosting="server", seats=5), *trust]
        office.run("--context", server / "context.toml", *activate)
        office.run("serve", "credentials", "alice", "--dir", server)
        credentials = {"TRINE_CREDENTIALS": os.fspath(office.home / "alice.credentials")}
        running[5] = start(program, office.env | credentials)

        cluster.run("license", "activate", *ticket(seats=50), *trust)
        running[50] = start(program, cluster.app_env)
        for seats, process in running.items():
            assert process.stdout.read() == f"Licensed by ACME Corp: {seats} seats\n"
            assert process.wait() == 0


def test_a_ticket_moves_from_a_single_server_to_a_cluster_and_back(
    cluster, portal, vendor, tmp_path
):
    product = portal.api.product(defaults={"hosting": "server", "seats": 2, "moves": 2})
    name, ticket = product["name"], (portal.api.ticket(product)["code"], "--portal", portal.url)
    root = portal.json("import", vendor.keys)["root_fingerprint"]
    activate = ["license", "activate", *ticket, "--root-fingerprint", root]
    office = User(tmp_path / "office")
    server = office.home / "server"
    serve = ["--json", "serve", "--dir", server, "--listen", f"127.0.0.1:{free_port()}"]
    command = office.command([*serve, "--while-stdin-open"])
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}

    def on_server(*args, **options):
        return office.run("--context", server / "context.toml", *args, **options)

    with subprocess.Popen(command, env=office.env, **pipes) as process:
        read_json(process.stdout)
        on_server(*activate)
        for old, new in [(on_server, cluster.run), (cluster.run, on_server)]:
            new(*activate, code=3)
            old("license", "deactivate", *ticket, "--yes")
            old("acquire", name, code=3)
            new(*activate)
            new("acquire", name)

        laptop = User(tmp_path / "laptop")
        on_server("license", "install", vendor.license(laptop, "cam"), code=3)
        process.communicate(timeout=60)


def test_a_single_server_fetches_a_renewal_by_itself(portal, vendor, tmp_path):
    terms = {"hosting": "server", "seats": 2, "subscription": "monthly", "renew_on_payment": True}
    ticket, office = (
        portal.api.ticket(portal.api.product(defaults=terms)),
        User(tmp_path / "office"),
    )
    server = office.home / "server"
    serve = ["--json", "serve", "--dir", server, "--listen", f"127.0.0.1:{free_port()}"]
    command = office.command([*serve, "--while-stdin-open", "--sync-every", "1s"])
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    root = portal.json("import", vendor.keys)["root_fingerprint"]
    with subprocess.Popen(command, env=office.env, **pipes) as process:
        read_json(process.stdout)
        activate = ["license", "activate", ticket["code"], "--portal", portal.url]
        office.run("--context", server / "context.toml", *activate, "--root-fingerprint", root)
        path = f"tickets/{ticket['id']}"
        assert portal.api.post(f"{path}/renew")["delivery"] == "issued"
        eventually(lambda: portal.api.get(path)["delivery"] == "confirmed")
        process.communicate(timeout=60)
