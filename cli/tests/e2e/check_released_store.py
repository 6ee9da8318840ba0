"""This build and the release that TRINE_RELEASED names, on one machine."""

import os

import pytest
import test_serve
from hosts import Machine
from local_support import User, Vendor, at
from test_joining import invite

site, vendor_keys = test_serve.site, test_serve.vendor_keys


def test_both_read_what_the_other_wrote(tmp_path):
    vendor, new, old = Vendor(tmp_path / "vendor"), User(tmp_path / "home"), User(tmp_path / "home")
    old.trine = os.environ["TRINE_RELEASED"]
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


def on_one_machine(tmp_path):
    machine = Machine(tmp_path, "pc")
    new, old = User(tmp_path / "home", machine), User(tmp_path / "home", machine)
    old.trine = os.environ["TRINE_RELEASED"]
    return new, old


def test_a_boards_license_gains_its_processor_id_and_serves_both(tmp_path):
    vendor, (new, old) = Vendor(tmp_path / "vendor"), on_one_machine(tmp_path)
    new.machine.make_board("240f31d4e1fdfca7")
    vendor.license(old, "cad", "--expiration", "2099-01-01")
    for image in ("the next image", "the last image"):
        for user in (new, old):
            user.uses("cad")
        new.machine.set_id(image)
    for offset in ("+30d", "+0d"):
        new.uses("cad", via=at(offset))
    old.uses("cad", via=at("+31d"))
    new.machine.make_board("240f31d4e1fdfca8")
    assert new.refusal("cad") == "OTHER_MACHINE"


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
    if "0.1.2" in old.run("--version").stdout:
        pytest.skip("this release has no `trine join`")
    site.set_up()
    site.license("cam", "--seats", 1, "--borrow", "7d", "--hosting", "server")
    subject = old.json("join", invite(site, "lab"))["subject"]
    old.run("borrow", "cam", "--for", "1d")
    assert new.json("join", invite(site, "lab"))["subject"] == subject
    new.run("return", "cam")
    for user in (old, new):
        user.uses("cam")
    assert len(site.json("machine", "list")["machines"]) == 1
