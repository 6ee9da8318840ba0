"""Directories that are the root of a file system count as empty."""

import shutil
import subprocess

import test_plan
from test_backup import RESTORE, back_up, form, take_a_seat
from test_plan import NODES

from conftest import TRINE

site, vendor = test_plan.site, test_plan.vendor


def test_a_cluster_forms_and_is_restored_on_mount_points(site):
    entries = [
        site.home / node / "var/lib/trine/node" / name
        for node, name in zip(NODES, ["lost+found", "lost+found", ".snapshot"], strict=True)
    ]
    for entry in entries:
        entry.mkdir(parents=True)
    cluster = form(site)
    back_up(site, "last.backup")
    for node in NODES:
        cluster.kill(node)

    shutil.rmtree(site.dir)
    (site.dir / "lost+found").mkdir(parents=True)
    restore = (*RESTORE, "last.backup", "--dir=cluster")
    mounted = ["bwrap", "--dev-bind", "/", "/", "--bind", site.dir, site.dir, TRINE]
    waiting = subprocess.run([*mounted, *restore, "--wait=0s"], cwd=site.home, env=site.env)
    assert waiting.returncode == 4
    for node in NODES:
        bundle = f"cluster/restore/{node}.bundle"
        site.run("cluster", "install", bundle, "--root", node, "--replace-data")
        cluster.serve(node)
    site.run(*restore)
    take_a_seat(site)
    assert all(entry.is_dir() for entry in entries)
