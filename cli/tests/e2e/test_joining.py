"""Join codes, and applications without a credential."""

import os
import shutil
import socket
import socketserver
import subprocess
import threading
from pathlib import Path

import pytest
import test_serve
from console_browser import http

from conftest import TRINE, eventually

site, vendor_keys = test_serve.site, test_serve.vendor_keys


def desktop(site, name):
    return site.bare_env | {"HOME": str(site.home / name), "TRINE_MACHINE": name}


def invite(site, name="lab", *flags):
    return site.json("machine", "invite", name, *flags)["code"]


def machines(site):
    return [it["name"] for it in site.json("machine", "list")["machines"]]


def pinned(site):
    return ("--vendor-root", site.vendor / "vendor.root")


def work(site, env, code=0):
    return site.run("run", "cad", *pinned(site), "--wait", "30s", "--", "true", env=env, code=code)


def hold(site, env):
    before = len(site.holders())
    program = ("run", "cad", *pinned(site), "--ttl", "10s", "--", "cat")
    holder = site.start(*program, env=env, stdin=subprocess.PIPE, stderr=subprocess.PIPE)
    eventually(lambda: len(site.holders()) > before)
    return holder


def is_paused(holder):
    return any("the job is paused" in line for line in holder.stderr)


def apply(site, policy):
    (site.home / "policy.toml").write_text(policy)
    site.run("policy", "apply", "policy.toml", "--yes")


def test_a_machine_joins_works_is_removed_and_joins_again(site):
    site.set_up()
    code, pc = invite(site, "lab", "--uses", 3), desktop(site, "pc")
    joined = site.json("join", code, env=pc)
    assert Path(joined["file"]).stat().st_mode & 0o777 == 0o600
    # A login script repeats the command, with a code that a mail program has wrapped.
    pasted = f" {code[:40]}\r\n{code[40:]}\u200b\n"
    assert site.json("join", "-", input=pasted, env=pc) == joined | {"changed": False}
    assert site.json("machine", "codes")["codes"][0]["used"] == 1
    assert "cad" in site.run("products", env=pc).stdout

    apply(site, '[[allow]]\nproducts = ["cad"]\ncredentials = ["joined/lab/*"]\n')
    work(site, site.as_user(), code=3)
    holder = hold(site, pc)
    site.run("machine", "remove", "PC")
    assert is_paused(holder) and machines(site) == []
    assert "join again" in work(site, pc, code=5).stderr
    assert "trine machine allow" in site.error("join", code, env=pc)["message"]
    refused = site.json("machine", "refused")
    assert [it["cause"] for it in refused["refused"]] == ["the machine was removed"]
    assert [it["name"] for it in refused["removed"]] == ["pc"]
    site.run("machine", "allow", "pc")
    assert site.json("join", code, env=pc)["changed"]
    work(site, pc)

    # The same host name after a reinstallation, now for all users.
    shared = {"TRINE_SERVERS_DIR": str(site.home / "etc/servers")}
    file = Path(site.json("join", "--all-users", code, env=pc | shared, umask=0o077)["file"])
    assert [it.stat().st_mode & 0o777 for it in (file, file.parent)] == [0o644, 0o755]
    work(site, desktop(site, "other-user") | shared)
    assert machines(site) == ["pc", "pc"]
    site.run("machine", "remove", "joined/lab", "--yes")
    assert machines(site) == []


def test_a_bad_code_changes_nothing_and_guessing_is_limited(site, cluster):
    site.set_up()
    used, withdrawn, good = (invite(site, name) for name in ("used", "withdrawn", "good"))
    ended = invite(site, "ended", "--for", "1s")
    site.run("join", used, env=desktop(site, "first"))
    site.run("machine", "withdraw", "withdrawn")
    eventually(lambda: "ended" not in site.run("machine", "codes").stdout)
    assert "has ended" in site.error("join", ended, env=desktop(site, "first"))["message"]
    pc = desktop(site, "pc")
    for code, words in [
        (good[:-2], "mistyped"),
        (used, "no uses left"),
        (ended, "has ended"),
        (invite(site, "far", "--subnet", "10.1.0.0/16"), "not valid from 127.0.0.1"),
        (invite(site, "wrong", "--address", cluster.hosts[0]), "does not have the CA"),
        *[(withdrawn, "withdrawn")] * 10,
        (good, "too many"),
    ]:
        error = site.error("join", code, env=pc)
        assert error["reason"] == "JOIN_REFUSED" and words in error["message"]
    assert machines(site) == ["first"] and not list((site.home / "pc").rglob("*.json"))
    work(site, desktop(site, "first"))


def test_a_rotation_names_old_callers_and_joined_machines_follow_it(site):
    site.set_up()
    code = invite(site, "lab", "--uses", 9)
    pc, laptop = desktop(site, "pc"), desktop(site, "laptop")
    site.run("join", code, env=pc)
    site.run("join", code, env=laptop)
    holders, held = [hold(site, pc), hold(site, site.as_user())], site.holders()
    shutil.copy(site.home / "alice.credentials", site.home / "old.credentials")

    rotate = ("serve", "rotate-ca", "--dir", site.dir)
    (new_file,) = site.json(*rotate)["credentials"]
    assert "app:alice from" in site.run(*rotate, "--finish", code=3).stdout
    shutil.copy(new_file, site.home / "alice.credentials")
    site.run("products", env=site.as_user())
    assert site.json(*rotate, "--finish")["finished"]
    site.serve()
    assert site.holders() == held
    for holder in holders:
        holder.communicate("")
        assert holder.returncode == 0
    assert site.holders() == []
    work(site, site.as_user("old"), code=5)
    assert site.error("join", code, env=desktop(site, "late"))["code"] == "JOIN_OTHER_CA"

    # The laptop is off during two rotations.
    site.run(*rotate)
    site.serve()
    assert "app:alice (not seen" in site.run(*rotate, "--finish", code=3).stdout
    site.run(*rotate, "--finish", "--force")
    work(site, laptop)
    site.license("cam", "--seats", 1, "--hosting", "server")


def test_a_restore_keeps_machines_and_later_credentials_can_be_revoked(site):
    site.set_up()
    code = invite(site, "lab", "--uses", 9)
    early, late = desktop(site, "early"), desktop(site, "late")
    site.run("join", code, env=early)
    recipient = site.run("cluster", "backup-key", "-o", "key").stdout.strip()
    site.stop()
    flags = ("--dir", site.dir, "--recipient", recipient, "--retry-for", "2m")
    backup = site.start("serve", "backup", site.home / "backup", *flags, stderr=subprocess.PIPE)
    assert any("trying again" in line for line in backup.stderr)
    site.serve()
    assert backup.wait(60) == 0

    site.run("join", code, env=late)
    site.credentials("bob")
    site.stop()
    shutil.rmtree(site.dir)
    site.run("serve", "restore", "backup", "--dir", site.dir, "--identity", "key", "--quiet", "0s")
    site.serve()
    work(site, early)
    assert "join again" in work(site, late, code=5).stderr
    site.take_a_seat("bob")
    site.run("pki", "revoke", "application-bob", "--dir", site.dir / "pki", "--yes")
    eventually(lambda: work(site, site.as_user("bob"), code=None).returncode == 5)
    site.credentials("bob")
    site.take_a_seat("bob")


def test_a_listed_subnet_needs_no_credential_and_reaches_only_its_own_leases(site):
    site.set_up()
    host = f"127.0.0.1:{site.port}"
    env = site.bare_env | {"TRINE_HOST": host}
    assert "anonymous_subnets" in work(site, env, code=5).stderr
    apply(site, 'anonymous_subnets = ["10.0.0.0/8"]\n')
    work(site, env, code=5)
    apply(site, 'anonymous_subnets = ["127.0.0.0/8"]\n[[show_holders]]\n')
    work(site, env)
    work(site, site.bare_env | {"CODEMETER_HOST": host})
    assert site.run("run", "cad", "--", "true", env=env, code=None).returncode

    holder = hold(site, env)
    (seat,) = site.json("seats")["seats"]
    assert seat["subject"].startswith("app:anonymous/")
    (site.home / "token").write_text("trine_anonymous_" + "1" * 64)
    stranger = env | {"TRINE_CA": str(site.dir / "pki/ca.pem"), "TRINE_TOKEN_FILE": "token"}
    site.run("products", env=stranger)
    for command in ("seats", "usage", "machine list", f"seats revoke {seat['seat']}"):
        site.run(*command.split(), env=stranger, code=5)
    web = http(stranger["TRINE_CA"])
    assert web.post(f"https://{host}/v1/leases", json={"product": "cad"}).status_code == 401

    apply(site, "[[show_holders]]\n")
    assert is_paused(holder)


class NameServer(socketserver.BaseRequestHandler):
    """Knows the IPv4 address of trine.site.test, which is its own."""

    asked = []

    def handle(self):
        query, connection = self.request
        question = query[12 : query.index(0, 12) + 5]
        self.asked.append(question)
        is_known = question == b"\5trine\4site\4test\0\0\1\0\1"
        header = query[:2] + bytes([0x81, 0x80, 0, 1, 0, is_known, 0, 0, 0, 0])
        answer = b"\xc0\x0c\0\1\0\1\0\0\0\0\0\4" + socket.inet_aton(self.server.server_address[0])
        connection.sendto(header + question + answer * is_known, self.client_address)


@pytest.mark.skipif(os.getuid() != 0, reason="needs port 53")
def test_a_program_that_opts_in_finds_the_server_by_dns(site):
    site.host, site.port = f"127.53.{site.port // 256}.{site.port % 256}", 22450
    site.set_up()
    apply(site, 'anonymous_subnets = ["127.0.0.0/8"]\n')
    dns = site.stack.enter_context(socketserver.UDPServer((site.host, 53), NameServer))
    threading.Thread(target=dns.serve_forever).start()
    site.stack.callback(dns.shutdown)
    config = site.home / "resolv.conf"
    config.write_text(f"nameserver {site.host}\nsearch site.test\n")
    mounts = ("--dev-bind", "/", "/", "--ro-bind", config, os.path.realpath("/etc/resolv.conf"))
    command = ["bwrap", *mounts, TRINE, "run", "cad", *pinned(site), "--", "true"]
    assert subprocess.call(command, env=site.bare_env) != 0
    assert subprocess.call(command, env=site.bare_env | {"TRINE_DISCOVER": "1"}) == 0
    for other_software in ("127.0.0.1:1", "codemeter.site.test", "not a host"):
        env = site.bare_env | {"TRINE_DISCOVER": "1", "CODEMETER_HOST": other_software}
        assert subprocess.call(command, env=env) == 0

    # Without a record, the name is looked up once instead of for ten seconds.
    config.write_text(f"nameserver {site.host}\nsearch elsewhere.test\n")
    assert subprocess.call(command, env=site.bare_env | {"TRINE_DISCOVER": "1"}) == 4
    assert NameServer.asked.count(b"\5trine\11elsewhere\4test\0\0\1\0\1") == 1
    # The missing name does not hide the refusal of a real server.
    command[command.index("cad")] = "unlicensed"
    env = site.bare_env | {"TRINE_DISCOVER": "1", "CODEMETER_HOST": f"{site.host}:{site.port}"}
    assert subprocess.call(command, env=env) == 3
