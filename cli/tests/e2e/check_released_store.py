"""This build and the release that TRINE_RELEASED names, on one machine.

This build reads what any release has stored. From 0.1.5 on, the two also share their stores.
"""

import json
import os
import subprocess
from contextlib import closing, contextmanager

import pytest
import test_serve
from agent_support import UnixConnection, receive, send
from hosts import Machine
from local_support import User, Vendor, at
from test_ctrlx import BASE, DAY, OPERATOR
from test_joining import invite

from conftest import read_json

site, vendor_keys = test_serve.site, test_serve.vendor_keys

RELEASED = os.environ["TRINE_RELEASED"]
VERSION = tuple(map(int, subprocess.check_output([RELEASED, "-V"]).split()[1].split(b".")))
SHARES = VERSION >= (0, 1, 5)
shared = pytest.mark.skipif(not SHARES, reason="stores are shared from 0.1.5 on")


def test_the_releases_charges_and_trial_carry_over(tmp_path):
    vendor, new, old = Vendor(tmp_path / "vendor"), User(tmp_path / "home"), User(tmp_path / "home")
    old.trine = RELEASED
    vendor.license(old, "cad", "--units", 10, "--contact-every", "30d")
    vendor.license(old, "tried", "--trial", "10d")
    old.uses("tried")
    charges = [(old, "a"), (new, "a"), (new, "b")]
    left = [it.json("units", "consume", "cad", 2, "--id", id)["remaining"] for it, id in charges]
    assert left == [8, 8, 6]
    assert new.refusal("tried", via=at("+11d")) == "USAGE_PERIOD_OVER"


@shared
def test_both_read_what_the_other_wrote(tmp_path):
    vendor, new, old = Vendor(tmp_path / "vendor"), User(tmp_path / "home"), User(tmp_path / "home")
    old.trine = RELEASED
    vendor.license(old, "cad", "--units", 10, "--contact-every", "30d")
    vendor.license(new, "line", "--allow-emergency")
    vendor.license(new, "tried", "--trial", "10d")
    for holder, other in [(new, old), (old, new)]:
        with holder.job("cad", *vendor.pin):
            assert other.refusal("cad") == "NO_SEAT_FREE"
    charges = [(new, "a"), (old, "a"), (old, "b"), (new, "b")]
    left = [it.json("units", "consume", "cad", 2, "--id", id)["remaining"] for it, id in charges]
    assert left == [8, 8, 6, 6]

    new.run("local", "emergency", "line", "--yes")
    new.uses("tried")
    later = {"via": at("+11d")}
    assert old.refusal("tried", **later) == "USAGE_PERIOD_OVER"
    old.run("units", "consume", "cad", 1, **later)
    assert {it["product"] for it in old.status(**later)} == {"cad", "line", "tried"}
    error = new.error("local", "emergency", "line", "--yes", **later)
    assert error["reason"] == "EMERGENCY_REFUSED"


@contextmanager
def spare(user):
    """Runs a spare's agent, and yields a function that calls it as an operator."""
    socket, accounts = user.home / "socket", user.home / "accounts.toml"
    accounts.touch(0o600)
    accounts.write_text(f'[[account]]\nname = "a"\ntoken = "{OPERATOR}"\nlocal_operator = true\n')
    flags = ["--socket", socket, "--accounts", accounts, "--unlicensed-emergency"]

    def call(status, method, path, body=None):
        with closing(UnixConnection(socket)) as connection:
            send(connection, method, BASE + path, body, {"Authorization": f"Bearer {OPERATOR}"})
            return receive(connection, status)

    command = user.command(["--json", "agent", *flags])
    with subprocess.Popen(command, env=user.env, stdout=subprocess.PIPE, text=True) as agent:
        try:
            read_json(agent.stdout)
            yield call
        finally:
            agent.terminate()


def test_a_spare_keeps_its_days_across_an_upgrade_and_a_rollback(tmp_path):
    new, old = User(tmp_path), User(tmp_path)
    old.trine = RELEASED
    if "--unlicensed-emergency" not in old.run("agent", "--help").stdout:
        pytest.skip("this release has no emergency mode without a license")
    start, wish = {"temporaryUsageMode": {"activated": True}}, {"name": "SWL-Any"}
    with spare(old) as call:
        call(204, "PUT", "/settings", start)
        grant = call(200, "POST", "/license", wish)
    file = tmp_path / ".local/state/trine/agent/emergency.json"
    file.write_text(json.dumps(json.loads(file.read_text()) | {"left_ms": 6_000 * DAY}))
    for user in (new, old, new) if SHARES else (new,):
        with spare(user) as call:
            call(204, "PUT", "/settings", start)
            assert 5.9 * DAY < call(200, "GET", "/information")["remainingTime"] <= 6 * DAY
            call(204, "DELETE", f"/license/{grant['id']}")
            grant = call(200, "POST", "/license", wish)


def on_one_machine(tmp_path):
    machine = Machine(tmp_path, "pc")
    new, old = User(tmp_path / "home", machine), User(tmp_path / "home", machine)
    old.trine = RELEASED
    return new, old


def test_a_boards_license_gains_its_processor_id_and_serves_both(tmp_path):
    vendor, (new, old) = Vendor(tmp_path / "vendor"), on_one_machine(tmp_path)
    new.machine.make_board("240f31d4e1fdfca7")
    vendor.license(old, "cad", "--expiration", "2099-01-01")
    for image in ("the next image", "the last image"):
        for user in (new, old) if SHARES else (new,):
            user.uses("cad")
        new.machine.set_id(image)
    for offset in ("+30d", "+0d"):
        new.uses("cad", via=at(offset))
    (old if SHARES else new).uses("cad", via=at("+31d"))
    new.machine.make_board("240f31d4e1fdfca8")
    assert new.refusal("cad") == "OTHER_MACHINE"


@pytest.mark.parametrize("first", ["0A1B2C3D4E5F6071", "55AA0000112233440A1B2C3D4E5F6071"])
def test_a_released_license_outlasts_a_kernel_update_and_its_rollback(tmp_path, first):
    vendor, (new, old) = Vendor(tmp_path / "vendor"), on_one_machine(tmp_path)
    new.machine.make_imx8mp(first)
    vendor.license(old, "cad")
    for serial in (first, "55AA000011223344" + first[-16:], first[-16:], first):
        new.machine.make_imx8mp(serial)
        new.uses("cad")
    if SHARES:
        old.uses("cad")


def test_the_releases_borrow_carries_over(site, tmp_path):
    site.set_up()
    site.license("cam", "--seats", 1, "--borrow", "7d", "--hosting", "server")
    new, old = on_one_machine(tmp_path)
    new.env = old.env = site.as_user() | {"HOME": str(new.home)}
    old.run("borrow", "cam", "--for", "1d")
    new.uses("cam")
    new.run("return", "cam")
    assert site.json("seats", "cam")["seats"] == []


@shared
def test_both_are_one_station_and_share_a_borrow(site, tmp_path):
    site.set_up()
    terms = ("--seats", 1, "--counting", "per-machine", "--borrow", "7d", "--hosting", "server")
    site.license("cam", *terms)
    new, old = on_one_machine(tmp_path)
    new.env = old.env = site.as_user() | {"HOME": str(new.home)}
    with old.job("cam"), new.job("cam"):
        new.machine.rename("renamed")
        new.uses("cam")
        old.uses("cam")
    for borrower, other in [(old, new), (new, old)]:
        borrower.run("borrow", "cam", "--for", "1d")
        other.uses("cam")
        other.run("return", "cam")


def test_a_released_join_keeps_its_identity_and_its_borrow(site, tmp_path):
    new, old = on_one_machine(tmp_path)
    if VERSION < (0, 1, 3):
        pytest.skip("this release has no `trine join`")
    site.set_up()
    site.license("cam", "--seats", 1, "--borrow", "7d", "--hosting", "server")
    subject = old.json("join", invite(site, "lab"))["subject"]
    old.run("borrow", "cam", "--for", "1d")
    assert new.json("join", invite(site, "lab"))["subject"] == subject
    new.run("return", "cam")
    for user in (old, new) if SHARES else (new,):
        user.uses("cam")
    assert len(site.json("machine", "list")["machines"]) == 1
