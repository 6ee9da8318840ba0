"""Scheduled backups of a planned cluster, and restores after losing two or three hosts."""

import json
import re
import shutil
import subprocess
import time
from urllib.request import urlopen

import test_plan
from hosts import Machine
from test_plan import NODES, contents
from test_plan_changes import Running

from conftest import TRINE, eventually, read_json

site, vendor = test_plan.site, test_plan.vendor

RESTORE = ("cluster", "restore", "--identity=key", "--quiet=0s")


def form(site):
    """A cluster with some history. Its backup key is moved out of the plan."""
    cluster = Running(site)
    (site.dir / "backup.key").rename(site.home / "key")
    take_a_seat(site)
    return cluster


def take_a_seat(site, *flags):
    proof = ("--vendor-root", site.vendor_root)
    eventually(
        lambda: not site.run(*flags, "run", "cad", *proof, "--", "true", code=None).returncode
    )


def back_up(site, *args, recipient="cluster/backup.pub"):
    return site.json("cluster", "backup", *args, "--recipient", recipient)


def rehearse(site, *args, code=0):
    """How many containers a restore would have, and what its only license would lack."""
    result = site.json(*RESTORE, "--rehearse", *args, code=code)
    (license,) = result["licenses"]
    return result["containers"], license["reason"]


def last_backup(site, host):
    with urlopen(f"http://{host}:{site.port + 2}/metrics") as page:
        text = page.read().decode()
    return float(re.search(r"^trine_last_backup_timestamp_seconds (\S+)", text, re.MULTILINE)[1])


def start_on(site, machine, root):
    config = site.home / root / "etc/trine/node.toml"
    with (site.home / f"{root}.log").open("a") as log:
        command = [*machine.prefix, TRINE, "node", "--config", config]
        process = site.stack.enter_context(subprocess.Popen(command, stderr=log))
    site.stack.callback(process.kill)


def test_one_file_and_its_key_restore_on_new_hosts(site):
    cluster = form(site)
    assert last_backup(site, "127.0.0.11") == 0
    credentials = site.json("cluster", "credentials", "timer", "--role", "backup")["credentials"]
    timer = ("--context", credentials, "cluster", "backup", "backups", "--keep=2")
    timer += ("--recipient", "cluster/backup.pub")
    assert site.error("--context", credentials, "seats")["reason"] == "WRONG_ROLE"
    first = site.json(*timer)
    assert first["included"] == {
        "containers": 3,
        "plan": True,
        "history": True,
        "incomplete": False,
        "warnings": [],
    }
    # Neither another cluster's file nor one that a wrong clock dated displaces a new backup.
    other = site.home / "backups/trine-00000000-20200101T000000.000Z.backup"
    future = site.home / re.sub(r"-\d{4}(?=\d{4}T)", "-2999", first["file"])
    other.touch()
    future.touch()
    history = site.run("usage", "--csv").stdout
    latest = site.json(*timer)
    assert latest["removed"] == [first["file"]]
    assert set(other.parent.iterdir()) == {other, future, site.home / latest["file"]}

    # An incomplete backup displaces none and is not recorded.
    copies = [site.home / node / "var/lib/trine/node/recovery.json" for node in NODES[:2]]
    for copy in copies:
        copy.rename(copy.with_suffix(".away"))
    assert site.error(*timer)["reason"] == "BACKUP_INCOMPLETE"
    assert (site.home / latest["file"]).exists() and future.exists()
    assert site.run("usage", "changes").stdout.count("backup:timer") == 2
    for copy in copies:
        copy.with_suffix(".away").rename(copy)

    # Whoever takes a backup cannot have the containers encrypted to a key of their own.
    own = site.run("cluster", "backup-key", "-o", "own").stdout.strip()
    back_up(site, "own.backup", recipient=own)
    unpack = ("cluster", "backup", "own.backup", "--verify", "--identity=own", "--unpack=parts")
    assert site.error(*unpack)["reason"] == "WRONG_KEY"
    site.run(*unpack, "--recovery-key=key")
    site.run("usage", "verify", "--file", "parts/history.trine")

    restore = (*RESTORE, latest["file"], "--dir=cluster")
    assert cluster.refuses(*restore[1:])["reason"] == "ALREADY_FORMED"
    leader = site.leader()
    cluster.kill(leader)
    survivor = next(f"127.0.0.1{node[-1]}" for node in NODES if node != leader)
    assert time.time() - last_backup(site, survivor) < 3600
    assert back_up(site, "two.backup")["included"]["containers"] == 2
    assert rehearse(site, "two.backup") == (2, "SHARES_MISSING")
    for node in NODES:
        cluster.kill(node)
    kept = contents(other.parent)
    shutil.copy(site.dir / "app.credentials", site.home / "app")
    for folder in ("cluster", *NODES):
        shutil.rmtree(site.home / folder)

    (site.home / "cut").write_bytes(kept[site.home / latest["file"]][:-40])
    assert site.error(*RESTORE, "cut", "--dir=cluster")["reason"] == "BACKUP_REFUSED"
    assert not site.dir.exists()
    hosts = ["127.0.0.31", "127.0.0.32", "127.0.0.33"]
    restore += ("--nodes", ",".join(hosts))
    machines = {node: Machine(site.home, node) for node in NODES}
    for node, machine in machines.items():
        site.run(*restore, "--wait=0s", code=4)
        bundle = f"cluster/restore/{node}.bundle"
        install = [*machine.prefix, TRINE, "cluster", "install", bundle, "--root", node]
        subprocess.run(install, cwd=site.home, check=True)
        start_on(site, machine, node)
    restored = site.json(*restore)
    assert (len(restored["licenses"]), restored["with_two_shares"]) == (1, [])
    assert restored["history"] and not (site.dir / "restore").exists()
    assert site.json(*restore)["already"]
    take_a_seat(site, "--context=app", "--host", f"{hosts[0]}:{site.port}")
    assert site.run("usage", "--csv").stdout.startswith(history)
    eventually(lambda: not site.run("usage", "verify", "--every-node", code=None).returncode)
    # Reports must not take the time between backup and restore for a time without use.
    assert site.json("usage", "--by=product")["incomplete_before_ms"]
    assert back_up(site, "next.backup")["included"]["plan"]
    assert (
        rehearse(site, "next.backup") == rehearse(site, "next.backup", "--dir=cluster") == (3, None)
    )

    # The containers are bound to the new hosts, as they were to the old ones.
    shutil.copytree(site.home / "node-1", site.home / "copy")
    config = site.home / "copy/etc/trine/node.toml"
    config.write_text(config.read_text().replace("/node-1/", "/copy/"))
    assert "changed too much" in site.run("node", "--config", config, code=6).stderr


def test_the_survivor_of_a_replacement_and_a_rotation_is_restored(site):
    cluster = form(site)
    shutil.copytree(site.dir, site.home / "old", symlinks=True)
    back_up(site, "first")
    cluster.kill("node-3")
    eventually(lambda: cluster.alive() == [1, 2])
    replace = ("cluster", "replace", 3, "--with", "127.0.0.14", "--repair-shares")
    site.run(*replace, "--wait=0s", code=4)
    cluster.start("node-4")
    site.run(*replace)
    eventually(lambda: cluster.alive() == [1, 2, 4])
    assert back_up(site, "nightly")["included"]["containers"] == 3
    assert rehearse(site, "nightly", "--dir=cluster") == (3, None)
    # The backup has the plan of node-1, whose new bundle is not installed yet.
    assert "--nodes" in site.error(*RESTORE, "nightly", "--rehearse")["message"]
    assert rehearse(site, "nightly", "--nodes=127.0.0.31,127.0.0.32,127.0.0.34") == (3, None)
    assert rehearse(site, "first", "--dir=cluster") == (2, "SHARES_MISSING")
    site.run("cluster", "rotate-ca", "--wait=0s", code=4)
    nodes = ("node-1", "node-2", "node-4")
    for node in nodes:
        cluster.install(node)
    site.run("cluster", "rotate-ca")
    take_a_seat(site)
    history = site.run("usage", "--csv").stdout
    eventually(lambda: not site.run("usage", "verify", "--every-node", code=None).returncode)
    cluster.kill("node-2")
    cluster.kill("node-4")

    data = site.home / "node-1/var/lib/trine/node"
    save = ("cluster", "backup", "last", "--from-data", data, "--recipient=cluster/backup.pub")
    assert "in use" in site.error(*save)["message"]
    cluster.kill("node-1")
    site.run(*save)
    restore = (*RESTORE, "last", "--containers-from=nightly")
    assert cluster.refuses(*RESTORE[1:], "last", "--dir=cluster")["reason"] == "SHARES_MISSING"
    assert site.error(*restore, "--dir=old")["reason"] == "PLAN_STALE"
    assert site.error(*restore, "--dir=old", "--rehearse")["reason"] == "PLAN_STALE"
    assert rehearse(site, "last", code=3) == (1, "SHARES_MISSING")
    # The only plan in these backups is from before the rotation.
    assert site.error(*restore, "--rehearse")["reason"] == "PLAN_STALE"
    assert rehearse(site, "last", "--containers-from=nightly", "--dir=cluster") == (3, None)
    restore += ("--dir=cluster", "--nodes=127.0.0.11,127.0.0.32,127.0.0.34")
    site.run(*restore, "--wait=0s", code=4)

    before = contents(site.home / "node-1")
    install = ("cluster", "install", "cluster/restore/node-1.bundle", "--root=node-1")
    assert "--replace-data" in json.dumps(site.error(*install))
    assert contents(site.home / "node-1") == before
    site.run(*install, "--replace-data")
    cluster.serve("node-1")
    site.run(*install, "--replace-data")
    assert len(list(data.glob("before-restore-*/engine"))) == 1
    for node in nodes[1:]:
        site.run("cluster", "install", f"cluster/restore/{node}.bundle", "--root", f"new-{node}")
        cluster.serve(node, f"new-{node}")
    restored = site.json(*restore)
    assert (len(restored["licenses"]), restored["with_two_shares"]) == (1, [])
    take_a_seat(site)
    assert site.run("usage", "--csv").stdout.startswith(history)
    site.run("usage", "verify")


def test_one_old_container_is_kept_under_a_new_ca(site):
    cluster = form(site)
    back_up(site, "nightly")
    site.run("cluster", "backup", "nightly", "--verify", "--identity=key", "--unpack=parts")
    for node in NODES:
        cluster.kill(node)
        shutil.rmtree(site.home / node)
    shutil.rmtree(site.dir)
    site.run("cluster", "plan", "--vendor-root", site.vendor_root, *cluster.flags)
    assert cluster.refuses(*RESTORE[1:], "nightly", "--dir=cluster")["reason"] == "PLAN_STALE"

    def prepare(node, file):
        config = f"{node}/etc/trine/node.toml"
        return ("node", "prepare-restore", f"parts/{file}.restore", "--config", config)

    cluster.install("node-1", None, "--no-start")
    assert site.error(*prepare("node-1", "node-2"))["reason"] == "WRONG_HOST"
    assert not site.json(*prepare("node-1", "node-1"), "--check")["changed"]
    site.run(*prepare("node-1", "node-1"))
    for node in NODES:
        cluster.start(node)
    enroll = ("cluster", "enroll", "--dir=cluster/pki")
    eventually(lambda: not site.run(*enroll, code=None).returncode)
    advice = site.error(*RESTORE, "nightly")["next"]
    assert advice.startswith("leave node-1 unchanged; start node-2 and node-3")
    for node in NODES[1:]:
        cluster.kill(node)
        shutil.rmtree(site.home / node / "var/lib/trine/node")
        config = site.home / node / "etc/trine/node.toml"
        config.write_text(re.search(r"act = \d+", advice)[0] + "\n" + config.read_text())
        cluster.serve(node)
    eventually(lambda: not site.run(*enroll, code=None).returncode)
    # Only one node is given the history, and the others fetch it.
    assert site.json("--host", f"127.0.0.12:{site.port}", *RESTORE, "nightly")["history"]
    eventually(lambda: not site.run("usage", "verify", "--every-node", code=None).returncode)
    assert ",granted," in site.run("usage", "--csv").stdout


def test_a_backup_that_reaches_one_container_is_written_and_fails(site):
    form(site)
    for node in NODES[:2]:
        (site.home / node / "var/lib/trine/node/recovery.json").unlink()
    error = site.error("cluster", "backup", "one", "--recipient=cluster/backup.pub")
    assert "1 of the 3" in error["message"] and "--without-containers" in error["next"]
    assert rehearse(site, "one", code=3) == (1, "SHARES_MISSING")
    assert back_up(site, "accepted", "--without-containers")["included"]["containers"] == 1


def test_hosts_keep_their_containers_if_the_backup_has_none(site):
    cluster = form(site)
    back_up(site, "plain", "--ledger-only")
    for node in NODES:
        cluster.kill(node)
    restore = (*RESTORE, "plain", "--dir=cluster", "--without-containers")
    site.run(*restore, "--wait=0s", code=4)
    for node in NODES:
        bundle = f"cluster/restore/{node}.bundle"
        site.run("cluster", "install", bundle, "--root", node, "--replace-data")
        cluster.serve(node)
    restored = site.json(*restore)
    assert (len(restored["licenses"]), restored["history"]) == (1, False)
    take_a_seat(site)


def test_a_single_server_keeps_its_latest_backups_and_can_be_saved_from_its_disk(site):
    folder = site.home / "server"
    server = site.start("--json", "serve", "--dir", folder, "--listen", f"127.0.0.1:{site.port}")
    read_json(server.stdout)
    recipient = site.run("cluster", "backup-key", "-o", "key").stdout.strip()
    command = ("serve", "backup", "--dir", folder, "--recipient", recipient)
    first = site.json(*command, "backups", "--keep=1", "--ledger-only")
    latest = site.json(*command, "backups", "--keep=1")
    assert (first["included"]["history"], latest["removed"]) == (False, [first["file"]])
    # A server without licenses would not serve.
    rehearsal = (
        "serve",
        "restore",
        latest["file"],
        "--dir",
        folder,
        "--identity=key",
        "--rehearse",
    )
    result = site.json(*rehearsal, code=3)
    assert (result["containers"], result["licenses"]) == (3, [])
    server.terminate()
    server.wait()
    site.run(*command, "saved", "--from-data", folder / "node-1")
    keys = ("--identity=key", "--recovery-key=key")
    site.run("serve", "backup", "saved", "--verify", *keys, "--unpack=parts")
    site.run("usage", "verify", "--file", "parts/history.trine")
    assert site.json("serve", "restore", latest["file"], "--dir=new", *keys, "--yes")["history"]
