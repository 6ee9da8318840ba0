"""The agent on a machine that has node-locked licenses and no server."""

import json
import subprocess
import time

import pytest
from agent_support import tokens
from local_support import FAKETIME, User, Vendor, at, echoes
from test_ctrlx import APP, BASE, DAY, OPERATOR, Device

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


class Controller(Device):
    """An agent with a clock that can be set."""

    def __init__(self, cluster, user, device, *flags):
        self.clock = user.home / "clock"
        self.set_clock("+0d")
        clock = {"LD_PRELOAD": FAKETIME, "FAKETIME_TIMESTAMP_FILE": str(self.clock)}
        clock |= {"FAKETIME_NO_CACHE": "1", "FAKETIME_DONT_FAKE_MONOTONIC": "1"}
        super().__init__(cluster, user.home.name, *device.flags, *flags, env=user.env | clock)

    def set_clock(self, offset):
        draft = self.clock.with_suffix(".new")
        draft.write_text(offset)
        draft.replace(self.clock)

    def activate(self, status=204):
        body = {"temporaryUsageMode": {"activated": True}}
        self.call(status, "PUT", f"{BASE}/settings", body, {"Authorization": f"Bearer {OPERATOR}"})

    def days_left(self):
        return round(self.local(200, "GET", "/information")["remainingTime"] / DAY, 1)

    def saved(self):
        return json.loads((self.state / "emergency.json").read_text())

    def reboot(self, offset):
        with self.killed():
            (self.state / "emergency.json").write_text(json.dumps(self.saved() | {"boot": "past"}))
            self.set_clock(offset)
        eventually(lambda: self.saved()["boot"] != "past")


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


def test_a_spare_serves_and_lists_its_other_apps_beside_a_license(cluster, vendor, device):
    user = User(cluster.home / "preinstalled")
    vendor.license(user, "SWL-Base", "--allow-emergency")
    vendor.license(user, "SWL-Later", "--activation", "2098-01-01")
    spare = Controller(cluster, user, device, "--unlicensed-emergency")
    spare.activate()
    assert not spare.capability("SWL-Other")
    grants = {name: spare.take(name) for name in ("SWL-Base", "SWL-Other")}
    assert all(grant["tampered"] for grant in grants.values())
    spare.give_back(grants["SWL-Other"])
    with spare.killed():
        pass
    for name in "SWL-Base", "SWL-Other", "SWL-Later":
        listed = spare.capability(name)
        assert (listed["isPermanent"], listed["origin"]) == (False, "device")
        assert listed["availableCount"] > 0 and listed["startsInSeconds"] == 0
        assert listed["expiresInSeconds"] == pytest.approx(10 * DAY, rel=0.01)

    # A license arrives on the fifth day, and is removed again.
    spare.reboot("+4d")
    vendor.license(user, "SWL-Other")
    assert spare.capability("SWL-Other")["isPermanent"]
    grant = spare.take("SWL-Other")
    assert not grant["tampered"]
    spare.give_back(grant)
    user.run("local", "deactivate", "SWL-Other", "--receipt", "receipt")
    assert spare.capability("SWL-Other")["expiresInSeconds"] == pytest.approx(6 * DAY, rel=0.01)
    assert spare.take("SWL-Other")["tampered"]

    # A later license's own ten days do not prolong the spare's.
    vendor.license(user, "SWL-Second", "--allow-emergency")
    spare.activate()
    assert spare.days_left() == 6
    spare.reboot("+11d")
    assert spare.days_left() == 3
    spare.take("SWL-Other", 403)
    assert not spare.capability("SWL-Other")


@pytest.mark.parametrize("wrong", ["-400d", "-13000d", "+400d"])
def test_correcting_a_spares_date_keeps_its_ten_days(cluster, device, wrong):
    spare = Controller(
        cluster, User(cluster.home / f"date{wrong}"), device, "--unlicensed-emergency"
    )
    spare.set_clock(wrong)
    spare.activate()
    with spare.killed():
        spare.set_clock("+0d")
    assert spare.days_left() == 10
    for offset in wrong, "+0d":
        spare.set_clock(offset)
        days = int(offset[:-1])
        eventually(
            lambda days=days: round((spare.saved()["date_ms"] / 1e3 - time.time()) / DAY) == days
        )
    spare.reboot("+2d")
    assert spare.days_left() == 8

    # An orderly shutdown directly after a correction.
    spare.set_clock("+50d")
    spare.process.terminate()
    spare.process.wait(60)
    spare.reboot("+50d")
    assert spare.days_left() == 8
    spare.reboot("+59d")
    spare.set_clock("+0d")
    spare.activate(400)
    spare.take("SWL-Any", 403)


def test_correcting_a_controllers_date_keeps_the_ten_days_of_its_license(cluster, vendor, device):
    user = User(cluster.home / "licensed")
    vendor.license(user, "SWL-Slow", "--allow-emergency")
    controller = Controller(cluster, user, device)
    controller.activate()
    controller.set_clock("+30d")
    assert controller.days_left() == 10 and controller.take("SWL-Slow")["tampered"]
    with controller.killed():
        controller.set_clock("+33d")
    assert controller.days_left() == 7
    with controller.killed():
        controller.set_clock("+41d")
    assert controller.days_left() == 0
    controller.activate(400)


def test_a_step_ahead_that_the_vendors_date_undoes_adds_no_days(cluster, vendor, device):
    user = User(cluster.home / "stepped")
    vendor.license(user, "SWL-Step", "--allow-emergency")
    controller = Controller(cluster, user, device)
    controller.activate()
    with controller.killed():
        controller.set_clock("+9d")
    assert controller.days_left() == 1
    controller.set_clock("+18d")
    assert controller.days_left() == 1 and controller.take("SWL-Step")["tampered"]
    with controller.killed():
        controller.set_clock("+9d")
        answer = vendor.answer(user, "SWL-Step", via=at("+9d"))
        user.run("local", "install", answer, via=at("+9d"))
    assert controller.days_left() == 1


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
