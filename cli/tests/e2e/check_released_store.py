"""This build and the release that TRINE_RELEASED names, on one node-locked store."""

import os

from local_support import User, Vendor, at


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
