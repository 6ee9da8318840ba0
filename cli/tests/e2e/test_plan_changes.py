"""A planned cluster over the years: node replacement, CA rotation, and the plan that follows."""

import json
import shutil
import signal
import subprocess

import test_plan
import tomllib
from test_plan import NODES, contents

from conftest import eventually

site, vendor = test_plan.site, test_plan.vendor


class Running:
    """A formed cluster with two seats of `cad`."""

    def __init__(self, site, *flags):
        self.site, self.processes = site, {}
        self.flags = ("--nodes=127.0.0.11,127.0.0.12,127.0.0.13", "--port", site.port, *flags)
        self.planned = site.json("cluster", "plan", "--vendor-root", site.vendor_root, *self.flags)
        for one in self.planned["bundles"]:
            self.start(one["server"], root=f"node-{one['server'][-1]}")
        site.run("cluster", "form")
        site.env |= {"TRINE_CONTEXT": "cluster/context.toml"}
        site.env["TRINE_VENDOR_PASSPHRASE"] = "development"
        (site.dir / "vendor").symlink_to(site.vendor_root.parent)
        eventually(lambda: site.run("license", "list", code=None).returncode == 0)
        site.request = site.json("license", "request")
        site.license("cad", "--seats", 2)

    def install(self, server, root=None, *flags):
        bundle = f"cluster/{server}.bundle"
        return self.site.json("cluster", "install", bundle, "--root", root or server, *flags)

    def start(self, server, root=None):
        installed = self.install(server, root)
        # Both balancers would listen on the same port of this machine.
        if server != "balancer-2":
            self.serve(server, root)
        return installed

    def serve(self, server, root=None):
        role = server.split("-")[0]
        config = self.site.home / (root or server) / f"etc/trine/{role}.toml"
        with (self.site.home / f"{server}.log").open("a") as log:
            self.processes[server] = self.site.start(role, "--config", config, stderr=log)
        self.site.stack.callback(self.processes[server].kill)

    def kill(self, server):
        self.processes[server].kill()
        self.processes[server].wait()

    def alive(self):
        status = self.site.run("--json", "cluster", "status", code=None)
        nodes = json.loads(status.stdout or "{}").get("nodes", [])
        return sorted(node["id"] for node in nodes if node.get("alive"))

    def refuses(self, *args):
        """Returns the error of a command that must leave the plan as it is."""
        before = contents(self.site.dir)
        error = self.site.error("cluster", *args)
        assert contents(self.site.dir) == before
        return error

    def members(self, root):
        config = tomllib.loads((self.site.home / root / "etc/trine/node.toml").read_text())
        return [member["id"] for member in config["members"]]

    def take_a_seat(self, credentials="cluster/app.credentials", code=0):
        return self.site.run("--context", credentials, "run", "cad", "--", "true", code=code)

    def cas(self):
        return [it for it in self.site.json("trust", "list")["anchors"] if it["kind"] == "ca"]


def servers(planned):
    return [one["server"] for one in planned["bundles"]]


def test_three_machines_replace_a_node_and_rotate_the_ca_while_a_seat_is_held(site):
    cluster = Running(site)
    assert servers(cluster.planned) == NODES
    farm = site.home / "farm"
    shutil.copy(site.home / site.json("cluster", "credentials", "farm")["credentials"], farm)
    assert f"Trine-Hosts: {site.hosts}\n" in farm.read_text()
    holder = site.start("--context", farm, "run", "cad", "--", "cat", stdin=subprocess.PIPE)
    held = eventually(lambda: [seat["seat"] for seat in site.json("seats")["seats"]])
    shutil.copytree(site.dir, site.home / "old", symlinks=True)

    for words, message in [
        ("3 --with 127.0.0.13", "still runs"),
        ("3 --with 127.0.0.12", "used twice"),
        ("3 2 --with 127.0.0.14", "used before"),
        ("7 --with 127.0.0.14", "not a member"),
    ]:
        assert message in cluster.refuses("replace", *words.split())["message"]
    cluster.kill("node-3")
    eventually(lambda: cluster.alive() == [1, 2])
    assert "node-3 is down" in cluster.refuses("rotate-ca")["message"]
    assert "node-3" in cluster.refuses("replace", 2, "--with", "127.0.0.14")["message"]

    # The first address is a mistake.
    for host in ("127.0.0.19", "n4.example=127.0.0.14"):
        waiting = site.error("cluster", "replace", 3, "--with", host, "--wait", "0s")
        assert "cluster/node-4.bundle" in waiting["next"]
    fingerprint = cluster.start("node-4")["fingerprint"]
    replace = ("cluster", "replace", 3, "--with", "n4.example=127.0.0.14", "--repair-shares")
    assert site.error(*replace, "--expect", "other")["reason"] == "CONTAINER_CHANGED"
    first = site.start(*replace, "--expect", fingerprint, stderr=subprocess.PIPE, cwd=site.home)
    assert any("begun" in line for line in first.stderr)
    first.kill()
    replaced = site.json(*replace)
    assert (replaced["new"], replaced["without_share"]) == (4, [])
    assert servers(replaced) == ["node-1", "node-2", "node-4"]
    assert site.json(*replace) == replaced
    assert [it["subject"] for it in site.json("pki", "revoked")["revoked"]] == ["node-3"]
    assert not list(site.dir.glob("node-3.*")) + list(site.dir.glob("pki/node-3.*"))
    assert f",n4.example:{site.port}\n" in (site.dir / "farm.credentials").read_text()
    assert cluster.refuses("plan", *cluster.flags)["reason"] == "PLAN_STALE"
    for node in ("node-1", "node-2"):
        cluster.install(node)
    stale = site.error("cluster", "install", "old/node-1.bundle", "--root=node-1", "--force")
    assert (stale["reason"], cluster.members("node-1")) == ("STALE_BUNDLE", [1, 2, 4])

    (old_ca,) = cluster.cas()
    laptop = {"HOME": str(site.home / "laptop")}
    site.run("join", site.json("machine", "invite", "lab")["code"], env=laptop)
    site.run("pki", "issue", "operator", "guest", "--days", 30, "--dir", "cluster/pki")
    eventually(lambda: cluster.alive() == [1, 2, 4])
    assert site.error("cluster", "rotate-ca", "--wait", "0s")["reason"] == "NOT_READY"
    # As if it had been killed between its two renames.
    (site.dir / "pki").rename(site.dir / "pki.next")
    site.run("cluster", "plan")
    shutil.copy(site.dir / "farm.credentials", farm)
    cluster.take_a_seat(farm)
    cluster.install("node-1")
    cluster.install("node-2")
    assert "node-4" in site.error("cluster", "rotate-ca", "--wait", "0s")["message"]
    cluster.install("node-4")
    assert site.json("cluster", "rotate-ca")["changed"]
    assert not site.json("cluster", "rotate-ca")["changed"]
    (new_ca,) = cluster.cas()
    assert new_ca["digest"] != old_ca["digest"]
    expiring = site.run("pki", "list", "--expiring-within", "31d", "--dir", "cluster/pki", code=3)
    assert "operator-guest" in expiring.stdout
    cluster.take_a_seat(farm)
    cluster.take_a_seat("old/farm.credentials", code=5)
    site.run("run", "cad", "--", "true", env=laptop)
    retired = next(site.dir.glob("pki.retired-*"))
    assert "used that CA before" in cluster.refuses("rotate-ca", "--from", retired)["message"]
    assert site.error("cluster", "plan", "--dir", "old")["reason"] == "PLAN_STALE"
    site.run("license", "request", "--force")

    # A new disk in the same host. Its container cannot derive the activation id from this CA.
    cluster.kill("node-2")
    eventually(lambda: cluster.alive() == [1, 4])
    site.error("cluster", "replace", 2, "--with", "127.0.0.12", "--wait", "0s")
    site.run("cluster", "replace", 2, 5, "--undo")
    assert not (site.dir / "node-5.bundle").exists()
    site.error("cluster", "replace", 2, "--with", "127.0.0.12", "--wait", "0s")
    used = site.error("cluster", "install", "cluster/node-6.bundle", "--root", "node-2")
    assert "data of node-2" in used["message"]
    shutil.rmtree(site.home / "node-2/var/lib/trine/node")
    cluster.start("node-6", root="node-2")
    assert servers(site.json("cluster", "replace", 2, 6)) == ["node-1", "node-6", "node-4"]
    assert [seat["seat"] for seat in site.json("seats")["seats"]] == held
    holder.communicate("")
    assert holder.returncode == 0


def test_a_plan_with_shared_hosts_follows_the_step_by_step_commands(site):
    cluster = Running(site, "--balancers=127.0.0.11,127.0.0.12", "--virtual-ip=127.0.0.100")
    cluster.take_a_seat()
    other = site.error("cluster", "install", "cluster/balancer-2.bundle", "--root", "node-1")
    assert other["reason"] == "WRONG_HOST"
    assert cluster.install("node-1")["written"] == []
    assert cluster.install("balancer-1", "node-1")["written"] == []
    site.env["TRINE_HOST"] = ",".join(f"127.0.0.1{n}:{site.port + 4}" for n in (1, 3))

    def by_hand(text):
        return text.replace("id = 2", "id = 4").replace("127.0.0.12", "127.0.0.14")

    def copy_certificate(pki, node):
        for source, name in ((f"{node}.pem", "node.pem"), (f"{node}.key", "node.key")):
            shutil.copy(site.home / pki / source, site.home / node / "etc/trine/tls" / name)
        shutil.copy(site.home / pki / "ca.pem", site.home / node / "etc/trine/tls")

    cluster.kill("node-2")
    shutil.copytree(site.home / "node-2/etc", site.home / "node-4/etc")
    (site.home / "node-4/var/lib/trine").mkdir(parents=True)
    for record in site.home.glob("node-4/etc/trine/installed*.json"):
        record.unlink()
    for node in ("node-1", "node-4"):
        config = site.home / node / "etc/trine/node.toml"
        config.write_text(by_hand(config.read_text()).replace("/node-2/", "/node-4/"))
    site.run("pki", "issue", "node", 4, "--dir", "cluster/pki")
    copy_certificate("cluster/pki", "node-4")
    cluster.serve("node-4")
    enroll = ("cluster", "enroll", "--dir", "cluster/pki", f"--host=127.0.0.14:{site.port + 4}")
    eventually(lambda: site.run(*enroll, code=None).returncode == 0)
    eventually(lambda: cluster.alive() == [1, 3])
    site.run("cluster", "replace", 2, 4, "--at", f"127.0.0.14:{site.port + 1}")

    install = ("cluster", "install", "cluster/node-1.bundle", "--root=node-1", "--force")
    site.run("cluster", "plan", "--offline")
    assert site.error(*install)["reason"] == "STALE_BUNDLE"
    hosts = {one["server"]: one["host"] for one in site.json("cluster", "plan")["bundles"]}
    assert list(hosts) == ["node-1", "node-4", "node-3", "balancer-1", "balancer-2"]
    assert hosts["node-4"] == hosts["balancer-2"] == "127.0.0.14"
    nodes = ("node-1", "node-3", "node-4")
    for node in nodes:
        cluster.install(node, node, "--force")
        assert cluster.members(node) == [1, 4, 3]

    site.run("pki", "init", "--dir", "new")
    site.run("pki", "issue", "operator", "admin", "--dir", "new")
    eventually(lambda: cluster.alive() == [1, 3, 4])
    site.run("trust", "rotate", "new/ca.pem", "--yes")
    for node in nodes:
        site.run("pki", "issue", "node", node[-1], "--dir", "new")
        copy_certificate("new", node)
        cluster.processes[node].send_signal(signal.SIGHUP)
    new = {"TRINE_CERT": "new/operator-admin.pem", "TRINE_KEY": "new/operator-admin.key"}
    env = site.env | new | {"TRINE_CA": "new/ca.pem"}
    finish = ("trust", "rotate", "new/ca.pem", "--finish")
    eventually(lambda: site.run(*finish, env=env, code=None).returncode == 0)

    assert "rotate-ca --from" in cluster.refuses("plan")["next"]
    assert site.error(*install)["reason"] == "STALE_BUNDLE"
    site.run("pki", "init", "--dir", "wrong")
    assert cluster.refuses("rotate-ca", "--from", "wrong")["reason"] == "PLAN_STALE"
    assert site.json("cluster", "rotate-ca", "--from", "new")["changed"]
    assert "cluster form" not in site.run("cluster", "plan").stdout
    site.run(*install)
    cluster.kill("node-1")
    cluster.serve("node-1")
    eventually(lambda: cluster.alive() == [1, 3, 4])
    site.run("license", "request", "--force")

    for node in nodes:
        cluster.kill(node)
    assert "not compared" in site.json("cluster", "plan")["warning"]
