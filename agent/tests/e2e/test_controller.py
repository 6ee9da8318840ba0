"""The agent on a machine that has node-locked licenses and no server."""

import json
import subprocess

import pytest
from agent_support import tokens
from local_support import User, Vendor, echoes
from test_ctrlx import APP, DAY, OPERATOR, Device

from conftest import eventually


@pytest.fixture(scope="module")
def vendor(cluster):
    return Vendor(cluster.home / "acme", cluster.dir / "vendor")


@pytest.fixture(scope="module")
def plant(cluster, vendor):
    user = User(cluster.home / "plant")
    user.run("local", "request", *vendor.pin, "-o", "request")
    return user


@pytest.fixture(scope="module")
def device(cluster, plant):
    accounts = plant.home / "accounts.toml"
    accounts.touch(0o600)
    accounts.write_text(
        f'[[account]]\nname = "app"\ntoken = "{APP}"\n'
        f'[[account]]\nname = "ana"\ntoken = "{OPERATOR}"\nlocal_operator = true\n'
    )
    flags = ["--https", "127.0.0.1:0", "--accounts", accounts]
    return Device(cluster, "controller", *flags, env=plant.env)


def upload(device, file, status=204, token=OPERATOR):
    device.https(status, "PUT", "/capabilities", token, files={"file": file.read_bytes()})


def test_an_uploaded_license_serves_across_a_restart(cluster, vendor, plant, device):
    device.take("SWL-Motion", 403)
    answer = vendor.answer(plant, "SWL-Motion", "--armor")
    upload(device, answer, 403, APP)
    upload(device, cluster.issue("SWL-Site", "--seats", 1), 403)
    upload(device, answer)
    license = device.take("SWL-Motion")
    assert license["name"] == "SWL-Motion" and license["isPermanent"]
    eventually(lambda: device.capability("SWL-Motion")["availableCount"] == 0)
    assert device.capability("SWL-Motion")["origin"] == "device"
    with device.killed():
        pass
    device.take("SWL-Motion", 403)
    assert plant.refusal("SWL-Motion") == "NO_SEAT_FREE"
    device.give_back(license)
    plant.uses("SWL-Motion", "--wait", "1m")


def test_emergency_mode_lifts_the_seat_limit(vendor, plant, device):
    def activate(status, activated=True, token=OPERATOR):
        body = {"temporaryUsageMode": {"activated": activated}}
        device.https(status, "PUT", "/settings", token, json=body)

    activate(400)
    upload(device, vendor.answer(plant, "SWL-Line", "--allow-emergency"))
    assert not device.take("SWL-Line")["tampered"]
    device.take("SWL-Line", 403)
    activate(403, token=APP)
    activate(204)
    activate(204)
    activate(400, activated=False)
    grant = device.take("SWL-Line")
    assert grant["tampered"] and not grant["isPermanent"]
    eventually(lambda: device.local(200, "GET", "/information")["mode"] == "TEMPORARY_USAGE_MODE")


def test_a_spare_without_a_license_has_one_emergency_mode_if_its_maker_allows(cluster, device):
    def activate(status):
        body = {"temporaryUsageMode": {"activated": True}}
        spare.https(status, "PUT", "/settings", OPERATOR, json=body)

    def mode():
        return spare.local(200, "GET", "/settings")["temporaryUsageMode"]

    def restart(saved_ms):
        with spare.killed():
            file = spare.state / "emergency.json"
            saved = json.loads(file.read_text())
            file.write_text(json.dumps(saved | {"date_ms": saved_ms(saved["date_ms"])}))

    env = User(cluster.home / "spare").env
    spare = Device(cluster, "spare", *device.flags, "--unlicensed-emergency", env=env)
    spare.take("SWL-Any", 403)
    activate(204)
    grant = spare.take("SWL-Any")
    assert (grant["name"], grant["tampered"], grant["isPermanent"]) == ("SWL-Any", True, False)
    assert spare.local(200, "GET", "/information")["mode"] == "TEMPORARY_USAGE_MODE"
    assert spare.call(None, "POST", "/v1/leases", {"product": "swl-any"}).get("id") is None

    # It was off for nine days. Then its clock was in 1990 until it restarted.
    restart(lambda saved: saved - 9 * DAY * 1_000)
    spare.give_back(grant)
    spare.give_back(grant, 404)
    restart(lambda _: 631_152_000_000)
    activate(204)
    assert DAY - 600 < mode()["remainingTime"] <= DAY
    restart(lambda saved: saved - DAY * 1_000)
    spare.take("SWL-Any", 403)
    activate(400)
    assert mode() == {"activated": False, "expired": True, "remainingTime": 0}


def test_a_pinned_program_gets_the_agents_node_locked_seats(vendor, plant, device, tmp_path):
    upload(device, vendor.answer(plant, "SWL-Pinned"))
    program = User(tmp_path)
    program.env["TRINE_HOST"] = f"unix:{device.socket}"
    with program.job("SWL-Pinned", *vendor.pin):
        device.take("SWL-Pinned", 403)


def test_rest_and_grpc_share_the_seats_and_units(cluster, vendor, plant, device):
    vendor.license(plant, "vision", "--text", "gold", "--units", 10)
    program = User(cluster.home / "program")
    program.env["TRINE_HOST"] = f"unix:{device.socket}"
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as holder:
        lease = device.acquire("vision", pid=holder.pid, ttl=3)
        assert lease["features"]["text"] == "gold"
        device.renew(lease)
        assert program.refusal("vision") == "NO_SEAT_FREE"
    with program.job("vision", "--wait", "1m", "--ttl", "2s") as job:
        device.acquire("vision", 409, wait=3)
        assert echoes(job)
    consume = ["units", "consume", "vision", 3, "--id", "once"]
    assert [program.json(*consume)["remaining"] for _ in "ab"] == [7, 7]
    assert "vision" in [it["name"] for it in program.json("products")["products"]]


def test_a_seat_moves_to_the_server_and_keeps_its_id(cluster, vendor):
    user = User(cluster.home / "both")
    cluster.license("moved", "--seats", 1)
    vendor.license(user, "moved", "--usage-period", "3s")
    agent = Device(cluster, "both", env=cluster.app_env | {"HOME": str(user.home)})
    lease = agent.acquire("moved", ttl=6)
    eventually(lambda: cluster.json("seats", "moved")["seats"])
    agent.renew(lease)
    agent.release(lease)
    eventually(lambda: not cluster.json("seats", "moved")["seats"])


@pytest.mark.failover
def test_a_held_product_stays_listed_beside_a_local_one_during_an_outage(cluster, vendor):
    user = User(cluster.home / "listed")
    cluster.license("SWL-Held", "--seats", 1, "--outage-tolerance", "1h")
    vendor.license(user, "SWL-Own")
    device = Device(cluster, "listed", env=cluster.app_env | {"HOME": str(user.home)})
    license = device.take("SWL-Held")
    with cluster.frozen("balancer-1", "balancer-2"):
        assert device.capability("SWL-Held") and device.capability("SWL-Own")
    device.give_back(license)


def test_a_servers_lease_outlasts_a_restart_although_others_wait(cluster, vendor):
    user = User(cluster.home / "kept")
    cluster.license("kept", "--seats", 1)
    vendor.license(user, "kept", "--expiration", "2099-01-01", "--activation", "2098-01-01")
    agent = Device(cluster, "kept", env=cluster.app_env | {"HOME": str(user.home)})
    lease = agent.acquire("kept")
    before = tokens(cluster, "kept")
    waiter = cluster.start("run", "kept", "--wait", "2m", "--", "true")
    eventually(lambda: cluster.json("seats", "kept")["waiting"])
    with agent.killed():
        pass
    eventually(lambda: "expires_in" in agent.renew(lease, None))
    assert tokens(cluster, "kept") == before
    agent.release(lease)
    assert waiter.wait(60) == 0
