"""Certificates that renew themselves, expiry warnings, and the viewer and backup roles."""

import os
import re
import signal
import socket
import ssl
import subprocess
import tempfile
from contextlib import ExitStack
from pathlib import Path

import pexpect
import pytest
from console_browser import http
from local_support import FAKETIME
from test_plan import NODES, Site

from conftest import TRINE, eventually

CERTIFICATE = re.compile("-----BEGIN CERTIFICATE-----.*?-----END CERTIFICATE-----\n", re.S)


class Aged(Site):
    """A running cluster whose plan was made 300 days ago, with certificates of one year."""

    def __init__(self, home, stack, day=-300, flags=("--days=365",)):
        super().__init__(home, stack, home / "vendor")
        self.pki, self.nodes = self.dir / "pki", {}
        self.bare_env = self.env = self.env | {"TRINE_VENDOR_PASSPHRASE": "development"}
        self.run("vendor", "init", "--dir", "vendor", "--name", "Acme", "--firm", 6000010)
        hosts = ("--nodes=127.0.0.11,127.0.0.12,127.0.0.13", "--port", self.port, *flags)
        self.run("cluster", "plan", *hosts, "--vendor-root", self.vendor_root, env=self.on(day))
        for node in NODES:
            self.install(node)
            self.restart(node)
        self.run("cluster", "form")
        self.env = self.env | {"TRINE_CONTEXT": "cluster/context.toml"}
        (self.dir / "vendor").symlink_to(home / "vendor")
        self.request = self.json("license", "request")
        self.license("cad", "--seats", 9)

    def on(self, day):
        clock = {"FAKETIME": f"{day:+}d", "FAKETIME_DONT_FAKE_MONOTONIC": "1"}
        return self.env | clock | {"LD_PRELOAD": FAKETIME}

    def config(self, node):
        return self.home / node / "etc/trine/node.toml"

    def stop(self, node):
        if process := self.nodes.pop(node, None):
            process.kill()
            process.wait()

    def restart(self, node):
        self.stop(node)
        with (self.home / "nodes.log").open("a") as log:
            self.nodes[node] = self.start("node", "--config", self.config(node), stderr=log)

    def log(self):
        return (self.home / "nodes.log").read_text()

    def client(self, role, name, day=-300, days=365):
        """Issues a certificate on that day, and returns its credentials file."""
        self.run("pki", "issue", role, name, "--days", days, "--dir", self.pki, env=self.on(day))
        parts = [f"{role}-{name}.pem", f"{role}-{name}.key", "ca.pem"]
        text = "".join((self.pki / part).read_text() for part in parts)
        file = self.home / f"{name}.credentials"
        file.write_text(f"Trine-Hosts: {self.hosts}\n{text}")
        return file

    def using(self, file, *args, **options):
        return self.run(*args, env=self.bare_env | {"TRINE_CREDENTIALS": str(file)}, **options)

    def autorenew(self, *flags):
        return {row["name"] for row in self.json("pki", "autorenew", *flags)["renewed"]}

    def is_current(self, file, name):
        return (self.pki / f"{name}.pem").read_text() in file.read_text()

    def serves_current(self, node):
        address = (f"127.0.0.1{node[-1]}", self.port)
        context = ssl.create_default_context(cafile=self.pki / "ca.pem")
        context.verify_flags &= ~ssl.VERIFY_X509_STRICT
        try:
            with context.wrap_socket(
                socket.create_connection(address), server_hostname=node
            ) as tls:
                shown = tls.getpeercert(binary_form=True)
        except OSError:
            return False
        return shown == ssl.PEM_cert_to_DER_cert((self.pki / f"{node}.pem").read_text())

    def ending(self):
        findings = self.json("cluster", "doctor", code=None)["findings"]
        return {it["about"] for it in findings if it["code"] == "CREDENTIAL_ENDING"}

    def metrics(self):
        return "".join(
            http().get(f"http://127.0.0.1{n}:{self.port + 2}/metrics").text for n in "123"
        )


@pytest.fixture(scope="module")
def site():
    with tempfile.TemporaryDirectory(prefix="trine-") as home, ExitStack() as stack:
        yield Aged(Path(home), stack)


def test_nodes_renew_without_a_restart_also_one_that_was_down(own_site):
    site = own_site
    site.run("pki", "init", "--dir", "other")
    assert "does not trust" in site.run("pki", "autorenew", "--dir", "other", code=2).stderr
    (site.home / "other/ca.key").unlink()
    assert "company-ca.md" in site.run("pki", "autorenew", "--dir", "other", code=2).stderr

    check = ("node", "--config", site.config("node-3"), "--check")
    assert "expired" in site.run(*check, env=site.on(100), code=2).stderr
    site.stop("node-3")
    eventually(lambda: "node-3" in site.run("pki", "autorenew", code=4).stderr)
    eventually(lambda: site.serves_current("node-1") and site.serves_current("node-2"))
    site.restart("node-3")
    eventually(lambda: site.run("pki", "autorenew", code=None).returncode == 0)
    eventually(lambda: site.serves_current("node-3"))
    site.restart("node-3")
    eventually(lambda: site.serves_current("node-3"))
    site.run(*check, env=site.on(100))
    assert site.autorenew() == set()
    assert site.run("pki", "list", "--dir", site.pki, "--expiring-within", "300d").returncode == 0

    # Later bundles carry the renewal.
    site.run("cluster", "plan")
    site.install("node-1", "--no-start")
    assert site.is_current(site.home / "node-1/etc/trine/tls/node.pem", "node-1")


def test_clients_update_their_files(site):
    files = {name: site.client("application", name) for name in ("cad", "fixed")}
    site.client("viewer", "grafana")
    site.client("operator", "bob")
    site.client("application", "young", day=-100)
    site.client("application", "expired", day=-290, days=289)
    site.client("application", "contractor", day=-80, days=90)
    site.autorenew("--min-days", 9999)
    renewed = {name for name in site.autorenew() if not re.match("node|.*-(app|admin)$", name)}
    assert renewed == {"application-cad", "application-fixed", "viewer-grafana"}
    assert site.autorenew("--operators", "--min-days", 30) == {
        "operator-bob",
        "application-contractor",
    }

    # Several processes share the file through a link, and another machine has a copy.
    before, link, copy = files["cad"].read_text(), site.home / "link", site.home / "copy"
    copy.write_text(before)
    link.symlink_to(files["cad"])
    files["cad"].chmod(0o640)
    env = site.bare_env | {"TRINE_CREDENTIALS": str(link)}
    programs = [site.start("run", "cad", "--wait", "30s", "--", "true", env=env) for _ in range(3)]
    assert [program.wait() for program in programs] == [0, 0, 0]
    for file in (link, copy):
        eventually(
            lambda f=file: site.using(f, "products") and site.is_current(f, "application-cad")
        )
    assert link.is_symlink() and link.stat().st_mode & 0o777 == 0o640
    assert CERTIFICATE.sub("", link.read_text()) == CERTIFICATE.sub("", before)

    files["fixed"].chmod(0o400)
    site.using(files["fixed"], "products")
    assert not site.is_current(files["fixed"], "application-fixed")


def test_a_crash_while_the_file_is_replaced_leaves_it_usable(site):
    file = site.client("application", "crash")
    site.autorenew()
    before, command = file.read_text(), site.using(file, "--version").args[:1] + ["products"]
    calls = "/^rename"
    kill = ["strace", "-f", "-o", os.devnull, f"-etrace={calls}", f"-einject={calls}:signal=KILL"]
    env = site.bare_env | {"TRINE_CREDENTIALS": str(file)}
    eventually(lambda: subprocess.run(kill + command, env=env).returncode == -signal.SIGKILL)
    assert file.read_text() == before
    eventually(lambda: site.using(file, "products") and site.is_current(file, "application-crash"))


@pytest.mark.parametrize(
    ("group", "mode", "is_renewed"),
    [(0, 0o640, True), (4242, 0o600, True), (4242, 0o644, True), (4242, 0o640, False)],
)
def test_a_service_that_may_not_call_chown_renews_unless_a_group_would_lose_access(
    site, group, mode, is_renewed
):
    name = f"unit-{group}-{mode:o}"
    file = site.client("application", name)
    os.chown(file, -1, group)
    file.chmod(mode)
    site.autorenew()
    # As the units' SystemCallFilter does.
    forbid = ["strace", "-f", "-o", site.home / "calls", "-e/chown", "-einject=/chown:error=EPERM"]
    env = site.bare_env | {"TRINE_CREDENTIALS": str(file)}

    def has_tried():
        subprocess.run([*forbid, TRINE, "products"], env=env, check=True)
        is_refused = "EPERM" in (site.home / "calls").read_text()
        return is_refused or site.is_current(file, f"application-{name}")

    eventually(has_tried)
    assert site.is_current(file, f"application-{name}") == is_renewed
    assert file.stat().st_mode & 0o777 == mode


def test_the_plans_credentials_files_can_be_copied_again_after_a_renewal(site):
    site.run("cluster", "credentials", "nightly", "--role", "backup", env=site.on(-300))
    site.autorenew()
    assert site.is_current(site.dir / "backup-nightly.credentials", "backup-nightly")
    assert site.is_current(site.dir / "app.credentials", "application-app")


@pytest.mark.parametrize("kind", ["pki", "token"])
def test_revoking_a_credential_with_seats_warns_and_for_a_certificate_asks(site, kind):
    name = f"busy-{kind}"
    if kind == "pki":
        env = {"TRINE_CREDENTIALS": str(site.client("application", name, day=0))}
        revoke = ["pki", "revoke", f"application-{name}", "--dir", str(site.pki)]
    else:
        (site.home / name).write_text(site.run("token", "issue", name).stdout)
        env = {"TRINE_HOST": site.hosts, "TRINE_CA": site.pki / "ca.pem", "TRINE_TOKEN_FILE": name}
        revoke = ["token", "revoke", name]
    # The seat of a longer name does not count.
    site.using(site.client("application", f"{name}-2", day=0), "acquire", "cad", "--ttl", "1m")
    site.run("acquire", "cad", "--ttl", "1m", env=site.bare_env | env)

    with pexpect.spawn(str(TRINE), revoke, env=site.env, cwd=site.home, timeout=60) as terminal:
        terminal.expect(f"app:{name} holds 1 lease")
        if kind == "pki":
            terminal.expect("y/N")
            terminal.sendline("n")
            terminal.expect("nothing was done")
        terminal.expect(pexpect.EOF)
    if kind == "pki":
        site.run("products", env=site.bare_env | env)
        assert "holds 1 lease" in site.run(*revoke, stdin=subprocess.DEVNULL).stderr
    eventually(lambda: site.run("products", env=site.bare_env | env, code=None).returncode == 5)


@pytest.mark.parametrize("by", ["name", "file"])
def test_a_revoked_certificate_is_never_written_again(site, by):
    file, key = site.dir / f"by-{by}.credentials", site.pki / f"application-by-{by}.key"
    site.run("cluster", "credentials", f"by-{by}")
    old_key = key.read_text()
    # Without --dir, the plan's directory has no record of the revocation.
    site.run("pki", "revoke", *([key.stem, "--dir", site.pki] if by == "name" else [file]))
    rewritten = site.json("cluster", "plan")["all_credentials"] if by == "name" else []
    assert file.name not in [Path(path).name for path in rewritten]

    assert site.json("cluster", "credentials", f"by-{by}")["replaced_revoked"] == [key.stem]
    assert old_key not in file.read_text()
    site.using(file, "products")
    assert "replaced_revoked" not in site.json("cluster", "credentials", f"by-{by}")


def test_neither_a_renewal_by_date_nor_a_rotation_revives_a_revoked_name(own_site):
    site = own_site
    site.run("pki", "revoke", site.client("application", "gone"))
    site.run("pki", "revoke", "application-app", "--dir", site.pki)
    assert site.json("cluster", "plan")["replaced_revoked"] == ["application-app"]
    site.using(site.dir / "app.credentials", "products")

    renewed = site.json("pki", "renew", "--expiring-within", "90d", "--dir", site.pki)["renewed"]
    assert renewed and "trine://application/gone" not in [it["identity"] for it in renewed]

    site.run("pki", "revoke", site.client("application", "last"))
    site.run("cluster", "rotate-ca", "--wait", "0s", code=4)
    assert not (site.pki / "application-last.pem").exists()


@pytest.mark.parametrize("revoked", ["original", "renewal"])
def test_revoking_one_certificate_revokes_its_renewals_and_its_original(site, revoked):
    renewal, original = site.client("application", revoked), site.home / "stolen"
    original.write_text(renewal.read_text())
    site.autorenew()
    name = f"application-{revoked}"
    eventually(lambda: site.using(renewal, "products") and site.is_current(renewal, name))
    site.run("pki", "revoke", original if revoked == "original" else renewal)
    for file in (original, renewal):
        eventually(lambda file=file: site.using(file, "products", code=None).returncode == 5)


def test_a_revoked_certificate_is_not_signed_again(site):
    site.run("pki", "revoke", site.client("application", "lost"))
    assert "application-lost" not in site.autorenew()


def test_ending_credentials_are_reported_until_they_are_replaced(site):
    used = site.client("application", "used", day=0, days=2)
    site.using(used, "products")
    (site.pki / "application-used.pem").rename(site.home / "used.pem")
    (site.pki / "application-used.key").unlink()
    site.client("operator", "unused", day=0, days=2)
    site.run("token", "issue", "ci", "--days", 2)
    old = site.client("application", "old", day=-10, days=5)
    site.using(old, "products", code=5)

    wanted = {
        "certificate app:used",
        "certificate op:unused",
        "token app:ci",
        "certificate app:old",
    }
    eventually(lambda: wanted <= site.ending())
    assert re.search("refused an expired certificate.*trine://application/old", site.log())
    series = 'trine_credential_expiry_timestamp_seconds{subject="app:%s",kind="%s"}'
    eventually(lambda: series % ("used", "certificate") in site.metrics())
    eventually(lambda: series % ("ci", "token") in site.metrics())

    # A restart is no all-clear.
    for node in NODES:
        site.restart(node)
    eventually(lambda: site.run("cluster", "status", code=None).returncode == 0)
    eventually(lambda: wanted <= site.ending())

    site.using(site.client("application", "used", day=0), "products")
    site.run("token", "issue", "ci")
    site.run("pki", "revoke", "operator-unused", "--dir", site.pki)
    site.run("pki", "revoke", old)
    eventually(lambda: not wanted & site.ending())
    eventually(lambda: 'subject="app:ci"' not in site.metrics())


@pytest.mark.parametrize("kind", ["certificate", "token"])
def test_viewers_only_read_and_backup_credentials_only_back_up(site, kind):
    def environment(role):
        if kind == "certificate":
            return {"TRINE_CREDENTIALS": str(site.client(role, role, day=0))}
        (site.home / role).write_text(site.run("token", "issue", "x", "--role", role).stdout)
        return {"TRINE_HOST": site.hosts, "TRINE_CA": site.pki / "ca.pem", "TRINE_TOKEN_FILE": role}

    viewer, backup = (site.bare_env | environment(role) for role in ("viewer", "backup"))
    for read in ["cluster status", "seats", "lmstat -a", "products", "usage", "license list"]:
        site.run(*read.split(), env=viewer)
    assert site.json("cluster", "doctor", env=viewer, code=None)["nodes_answering"] == 3
    recipient = site.run("cluster", "backup-key", "-o", f"{kind}.key").stdout.strip()
    back_up = ["cluster", "backup", f"{kind}.backup", "--recipient", recipient]
    for env in (viewer, backup):
        for change in ["acquire cad", "token issue y", "cluster transfer-leader"]:
            assert site.error(*change.split(), env=env)["reason"] == "WRONG_ROLE"
    site.run(*back_up, env=viewer, code=5)
    site.run("seats", env=backup, code=5)
    site.run(*back_up, env=backup)

    if kind == "token":
        assert {"viewer/x", "backup/x"} <= {
            it["name"] for it in site.json("token", "list")["tokens"]
        }
        site.run("token", "revoke", "x", "--role", "viewer")
        eventually(lambda: site.run("seats", env=viewer, code=None).returncode == 5)
    else:
        site.run("pki", "issue", "backup", "backup", "--dir", site.pki, "--days", 90, "--force")
        site.run("pki", "revoke", "backup-backup", "--superseded", "--dir", site.pki)
        site.run(*back_up, "--force", env=backup, code=5)
        site.run("pki", "renew", "viewer-viewer", "--dir", site.pki)
        rows = site.json("pki", "list", "--dir", site.pki)["certificates"]
        assert {it["identity"] for it in rows if it["name"] == "viewer-viewer"} == {
            "trine://viewer/viewer"
        }


@pytest.fixture
def own_site():
    with tempfile.TemporaryDirectory(prefix="trine-") as home, ExitStack() as stack:
        yield Aged(Path(home), stack)


def test_the_second_year(own_site):
    site = own_site
    file = site.client("application", "later")
    site.autorenew()
    eventually(lambda: site.using(file, "products") and site.is_current(file, "application-later"))
    for node in NODES:
        site.stop(node)
    site.env = site.on(320)
    site.bare_env = {name: it for name, it in site.env.items() if name != "TRINE_CONTEXT"}
    for node in NODES:
        site.restart(node)
    eventually(lambda: site.run("cluster", "status", code=None).returncode == 0)
    site.using(file, "run", "cad", "--wait", "60s", "--", "true")
    assert {*NODES, "application-later"} <= site.autorenew()
    eventually(lambda: site.using(file, "products") and site.is_current(file, "application-later"))
    eventually(lambda: all(map(site.serves_current, NODES)))
    site.run("node", "enroll", "--config", site.config("node-2"))
    site.run("cluster", "plan")
    site.install("node-2")
