"""Units come only from the pinned vendor, with a proof."""

import time
from concurrent.futures import ThreadPoolExecutor

from agent_support import Agent
from local_support import User, Vendor


def test_a_root_of_the_sites_own_adds_no_units_for_a_pinned_program(own_cluster, tmp_path):
    cluster, keys = own_cluster, tmp_path / "own"
    cluster.license("render", "--seats", 1, "--units", 100)
    cluster.run("vendor", "init", "--dir", keys, "--name", "Site", "--firm", 6000010)
    (old,) = (it for it in cluster.json("trust", "list")["anchors"] if it["kind"] == "vendor")
    cluster.run("trust", "rotate", keys / "vendor.root", "--old", old["fingerprint"])
    cluster.run(
        *("vendor", "issue", "--dir", keys, "--request", cluster.request["request"]),
        *("--ca-fingerprint", cluster.request["ca_fingerprint"], "-o", tmp_path / "own.license"),
        *("--product", "render", "--product-code", 77, "--seats", 1, "--units", 10_000),
    )
    cluster.run("license", "install", tmp_path / "own.license")

    user = User(tmp_path / "program")
    user.env = cluster.app_env
    consume, pin = ("units", "consume", "render"), ("--vendor-root", cluster.vendor_root)
    assert user.error(*consume, 10_000, *pin)["reason"] == "UNITS_EXHAUSTED"
    for _ in range(2):
        paid = user.json(*consume, 100, *pin, "--require-proof", "--id", "all")
        assert (paid["remaining"], paid["proved"]) == (0, True)
    assert user.error(*consume, 1, *pin)["reason"] == "UNITS_EXHAUSTED"

    # A charge to the site's license does not count for a pinned program that repeats its id.
    unpinned = user.json(*consume, 5, "--id", "frame-1")
    assert (unpinned["remaining"], unpinned["proved"]) == (9_995, False)
    repeated = user.error(*consume, 5, "--id", "frame-1", *pin, code=None)
    assert repeated["reason"] == "PROOF_REFUSED" and "--id" in repeated["next"]


def test_the_agent_takes_no_units_of_another_vendor(cluster, tmp_path):
    cluster.license("shade", "--seats", 1, "--units", 10)
    machine = User(tmp_path / "machine")
    Vendor(tmp_path / "other").license(machine, "shade", "--units", 1_000)
    agent = Agent(cluster, "shade", env=cluster.app_env | {"TRINE_LOCAL_DIR": str(machine.store)})
    user = User(tmp_path / "program")
    user.env["TRINE_HOST"] = f"unix:{agent.socket}"
    consume, pin = ("units", "consume", "shade"), ("--vendor-root", cluster.vendor_root)
    for _ in range(2):
        paid = user.json(*consume, 4, *pin, "--require-proof", "--id", "frame-1")
        assert (paid["remaining"], paid["proved"]) == (6, True)
    assert user.error(*consume, 7, *pin)["reason"] == "UNITS_EXHAUSTED"
    assert [it["units_left"] for it in machine.status()] == [1_000]


def test_the_agent_serves_a_vendor_that_also_has_a_license_on_the_machine(cluster, tmp_path):
    cluster.license("tint", "--seats", 1, "--units", 10)
    machine = User(tmp_path / "machine")
    Vendor(tmp_path / "other").license(machine, "tint", "--units", 1_000)
    Vendor(tmp_path / "pinned", cluster.dir / "vendor").license(machine, "viewer")
    direct, behind = User(tmp_path / "direct"), User(tmp_path / "behind")
    direct.env = cluster.app_env | {"TRINE_LOCAL_DIR": str(machine.store)}
    behind.env["TRINE_HOST"] = f"unix:{Agent(cluster, 'tint', env=direct.env).socket}"
    pin = ("--vendor-root", cluster.vendor_root, "--require-proof")
    for user, remaining in [(direct, 6), (behind, 2)]:
        paid = user.json("units", "consume", "tint", 4, *pin)
        assert (paid["remaining"], paid["proved"]) == (remaining, True)
    assert 1_000 in [it.get("units_left") for it in machine.status()]


def behind_two_vendors(cluster, tmp_path, product):
    """A program and its agent's machine. Another vendor's license there has the same name as the
    server's `product`, and the program's own vendor has a license of `viewer` there."""
    cluster.license(product, "--seats", 3, "--units", 10)
    machine, user = User(tmp_path / "machine"), User(tmp_path / "program")
    Vendor(tmp_path / "other").license(machine, product, "--units", 1_000)
    Vendor(tmp_path / "pinned", cluster.dir / "vendor").license(machine, "viewer", "--units", 50)
    agent = Agent(cluster, product, env=cluster.app_env | {"TRINE_LOCAL_DIR": str(machine.store)})
    user.env["TRINE_HOST"] = f"unix:{agent.socket}"
    return user, machine


def test_a_program_that_starts_in_an_outage_gets_its_own_vendors_product(cluster, tmp_path):
    user, _ = behind_two_vendors(cluster, tmp_path, "glow")
    pin = ("--vendor-root", cluster.vendor_root)
    with ThreadPoolExecutor() as pool:
        with cluster.frozen("node-1", "node-2", "node-3"):
            paid = pool.submit(user.json, "units", "consume", "glow", 4, *pin, "--require-proof")
            time.sleep(2)
        assert (paid.result()["remaining"], paid.result()["proved"]) == (6, True)
    assert "A start would succeed" in user.run("why", "glow", *pin).stdout
    user.run("run", "glow", *pin, "--", "true")


def test_a_container_uses_its_vendors_units_on_the_machine_in_an_outage(cluster, tmp_path):
    user, machine = behind_two_vendors(cluster, tmp_path, "fade")
    without_store = ["bwrap", "--dev-bind", "/", "/", "--tmpfs", machine.store]
    consume = ("units", "consume", "--vendor-root", cluster.vendor_root)
    refusal = user.error(*consume, "viewer", 5, via=without_store)
    assert refusal["reason"] == "LEVEL_TOO_LOW" and "allow unproved" in refusal["message"]
    with cluster.frozen("node-1", "node-2", "node-3"):
        paid = user.json(*consume, "viewer", 5, "--allow-unproved", via=without_store)
        assert paid["remaining"] == 45
    assert user.json(*consume, "fade", 5, via=without_store)["remaining"] == 5


def test_two_vendors_programs_behind_the_agent_may_use_the_same_id(cluster, tmp_path):
    cluster.license("blur", "--seats", 1, "--units", 10)
    machine, other = User(tmp_path / "machine"), Vendor(tmp_path / "other")
    other.license(machine, "blur", "--units", 1_000)
    agent = Agent(cluster, "blur", env=cluster.app_env | {"TRINE_LOCAL_DIR": str(machine.store)})
    user = User(tmp_path / "program")
    user.env["TRINE_HOST"] = f"unix:{agent.socket}"
    consume = ("units", "consume", "blur", 4, "--id", "blur-1", "--require-proof")
    for root, remaining in [(other.root, 996), (cluster.vendor_root, 6)] * 2:
        paid = user.json(*consume, "--vendor-root", root)
        assert (paid["remaining"], paid["proved"]) == (remaining, True)
