"""The `trine` in TRINE_RELEASED verifies the proofs of leases that tokens pay for."""

import os
import subprocess

from conftest import eventually


def test_a_released_client_verifies_mixed_moved_and_extended_leases(cluster, tmp_path):
    env = cluster.app_env | {"TRINE_BORROW_DIR": str(tmp_path)}

    def command(*words):
        verb, *rest = map(str, words)
        return [os.environ["TRINE_RELEASED"], verb, "--vendor-root", cluster.vendor_root, *rest]

    def tokens():
        return cluster.json("products", "tokens")["products"][0]["used"]

    cluster.license("tokens", "--seats", 100, "--price", "fem=10,mesh=3", "--borrow", "7d")
    subprocess.run(command("borrow", "mesh", "--for", "1d"), env=env, check=True)
    own = cluster.license("fem", "--seats", 2)["license"]
    run = command("run", "fem:5", "--ttl", "4s", "--", "cat")
    with subprocess.Popen(run, env=env, stdin=subprocess.PIPE) as job:
        eventually(lambda: tokens() == 33)
        cluster.license("tokens", "--price", "fem=12,mesh=4")
        eventually(lambda: tokens() == 39)
        subprocess.run(command("borrow", "mesh", "--for", "2d", "--extend"), env=env, check=True)
        cluster.run("license", "remove", own, "--yes")
        eventually(lambda: tokens() == 64)
        later = cluster.json("seats", "fem")["seats"][0]["until_ms"] + 8_000
        eventually(lambda: cluster.json("seats", "fem")["seats"][0]["until_ms"] > later)
    assert job.returncode == 0
