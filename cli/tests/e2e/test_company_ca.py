"""A cluster under an OpenSSL root and intermediate, whose keys Trine never reads."""

import json
import os
import shutil
import signal
import subprocess
import time
from contextlib import ExitStack

import pytest
import requests

from conftest import TRINE, eventually, port_block

CA_EXTENSIONS = "basicConstraints=critical,CA:TRUE\nkeyUsage=critical,keyCertSign\n"


def openssl(*args):
    command = ["openssl", *map(str, args)]
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout


class Ca:
    """An RSA CA, with a name like those of Active Directory."""

    def __init__(self, folder, name, parent=None, constraint=""):
        stem = folder / name
        self.key, self.file = f"{stem}.key", stem.with_suffix(".pem")
        stem.with_suffix(".ext").write_text(CA_EXTENSIONS + constraint)
        subject = f"/DC=example/DC=acme/CN={name}"
        new = ("req", "-newkey", "rsa:2048", "-nodes", "-keyout", self.key, "-subj", subject)
        if parent:
            openssl(*new, "-out", f"{stem}.csr")
            parent.sign(stem)
        else:
            openssl(*new, "-x509", "-out", self.file)
        self.pem = self.file.read_text()

    def sign(self, stem, *flags, before="", after=""):
        pem = openssl(
            *("x509", "-req", "-in", f"{stem}.csr", "-extfile", f"{stem}.ext"),
            *("-CA", self.file, "-CAkey", self.key, *flags),
        )
        stem.with_suffix(".pem").write_text(before + pem + after)


class Company:
    def __init__(self, folder):
        self.vendor = folder / "vendor"
        self.root = Ca(folder, "root")
        self.issuing = Ca(folder, "issuing", self.root)
        self.sibling = Ca(folder, "sibling", self.root)


class Site:
    def __init__(self, home, company, stack):
        self.home, self.pki, self.company, self.stack = home, home / "pki", company, stack
        self.port = stack.enter_context(port_block())
        self.nodes = {}
        self.pki.mkdir()
        (self.pki / "ca.pem").write_text(company.root.pem + company.issuing.pem)
        self.env = {
            "PATH": os.environ["PATH"],
            "HOME": str(home),
            "TRINE_HOST": ",".join(map(self.host, (1, 2, 3))),
            "TRINE_CA": "pki/ca.pem",
            "TRINE_VENDOR_PASSPHRASE": "only for this test",
        } | identity("operator-ana")

    def host(self, node, listener=0):
        return f"127.0.0.1:{self.port + 3 * node + listener}"

    def run(self, *args, code=0, **env):
        """Returns the JSON result, or the error text."""
        done = subprocess.run(
            [TRINE, "--json", *map(str, args)],
            env=self.env | env,
            cwd=self.home,
            capture_output=True,
            text=True,
            timeout=120,
            check=False,
        )
        assert code in (None, done.returncode), (args, done.stdout, done.stderr)
        return json.loads(done.stdout) if done.stdout else done.stderr

    def certify(self, *who, ca=None, **chain):
        stem = self.home / self.run("pki", "request", *who, "--dir", "pki")["request"]
        (ca or self.company.issuing).sign(stem.with_suffix(""), **chain)

    def configure(self, node, members=(1, 2, 3), extra=""):
        tables = "".join(
            f'[[members]]\nid = {n}\nclient = "{self.host(n)}"\npeer = "{self.host(n, 1)}"\n'
            for n in members
        )
        (self.home / f"{node}.toml").write_text(f"""
            id = {node}
            data = "data-{node}"
            {extra}
            listen.client = "{self.host(node)}"
            listen.peer = "{self.host(node, 1)}"
            listen.health = "{self.host(node, 2)}"
            tls = {{ ca = "pki/ca.pem", cert = "pki/node-{node}.pem", key = "pki/node-{node}.key" }}
            # Covers the operator and the peers, which send no PROXY header.
            proxy.trusted = ["127.0.0.0/8"]
            trust.vendor_roots = ["{self.company.vendor}/vendor.root"]
            {tables}""")

    def start(self, node):
        log = self.home / f"{node}.log"
        with log.open("w") as file:
            command = [TRINE, "node", "--config", f"{node}.toml"]
            process = subprocess.Popen(command, cwd=self.home, env=self.env, stderr=file)
        self.nodes[node] = self.stack.enter_context(process)
        self.stack.callback(process.kill)
        eventually(lambda: "node is up" in log.read_text() or process.poll() is not None)
        assert process.poll() is None, log.read_text()

    def stop(self, node):
        self.nodes[node].terminate()
        self.nodes[node].wait()

    def check(self, node, code=0):
        return self.run("node", "--config", f"{node}.toml", "--check", code=code)

    def enroll(self, *flags):
        return [one["changed"] for one in self.run("cluster", "enroll", *flags)["containers"]]

    def form(self):
        def formed():
            result = self.run("cluster", "init", code=None)
            return isinstance(result, dict) or "ALREADY_FORMED" in result

        eventually(formed)

    def prove_seat(self, product):
        """Requests, issues and installs a license, and takes a seat with a proof."""
        vendor = self.company.vendor
        request = self.run("license", "request", "-o", f"{product}.request")
        self.run(
            *("vendor", "issue", "--dir", vendor, "--request", request["request"]),
            *("--ca-fingerprint", request["ca_fingerprint"], "--product", product),
            *("--seats", 5, "-o", f"{product}.license"),
        )
        self.run("license", "install", f"{product}.license")
        self.run("acquire", product, "--wait", "60s", "--vendor-root", vendor / "vendor.root")
        return request["ca_fingerprint"]


def identity(name):
    return {"TRINE_CERT": f"pki/{name}.pem", "TRINE_KEY": f"pki/{name}.key"}


@pytest.fixture(scope="module")
def company(tmp_path_factory):
    folder = tmp_path_factory.mktemp("company")
    company = Company(folder)
    with ExitStack() as stack:
        init = ("vendor", "init", "--dir", company.vendor, "--name", "ACME", "--firm", 6000042)
        Site(folder, company, stack).run(*init)
    return company


@pytest.fixture
def site(tmp_path, company):
    with ExitStack() as stack:
        yield Site(tmp_path, company, stack)


def test_a_cluster_is_formed_renewed_and_repaired_without_the_ca_key(site, company):
    root, issuing = company.root.pem, company.issuing.pem
    for name in ("node-2", "enroller"):
        openssl("genpkey", "-algorithm", "RSA", "-out", site.pki / f"{name}.key")
    site.certify("node", 1, "--san", "licenses.example.com")
    site.certify("node", 2, after=issuing + root)
    site.certify("node", 3, before=root + issuing)
    site.certify("operator", "ana")
    site.certify("application", "user=o'neil,machine=pc$", after=issuing)
    site.certify("enroller")
    checked = site.run("pki", "check", "--dir", "pki")
    assert len(checked["valid"]) == 6
    for node in (1, 2, 3):
        site.configure(node)
    # One container is made before its node's first start, and enrolled by file.
    site.run("node", "enroll", "--config", "1.toml")
    site.run("pki", "enroll", "node-1.enroll")
    shutil.copy(site.pki / "node-1.container.pem", site.home / "data-1/container.pem")
    for node in (1, 2, 3):
        site.start(node)

    # Another cluster's operator under the same root is not admitted.
    site.certify("operator", "eve", ca=company.sibling, after=company.sibling.pem)
    assert "different CAs" in site.run("pki", "check", code=2)
    assert "CERTIFICATE_REFUSED" in site.run(
        "cluster", "init", code=None, **identity("operator-eve")
    )
    assert site.enroll() == [False, True, True]
    assert site.enroll() == [False] * 3
    site.form()
    assert site.prove_seat("cad") == checked["ca_fingerprint"]
    # Node 1 presents the intermediate that its certificate file lacks.
    only_root = {"TRINE_CA": str(company.root.file), "TRINE_HOST": site.host(1)}
    site.run("acquire", "cad", **only_root, **identity("application-user=o'neil,machine=pc$"))

    def doctor_reaches_all():
        findings = json.dumps(site.run("cluster", "doctor", code=None)["findings"])
        return not any(code in findings for code in ("NODE_", "NO_QUORUM", "DOOR_"))

    eventually(doctor_reaches_all)

    site.certify("node", 1, after=issuing)
    assert "licenses.example.com" in openssl("x509", "-text", "-in", site.pki / "node-1.pem")
    eventually(lambda: "a new certificate is in use" in (site.home / "1.log").read_text())

    site.run("pki", "revoke", "enroller")
    assert "revoked" in site.run("license", "request", "-o", "refused", code=3)
    assert "revoked" in site.run("cluster", "enroll", code=3)
    (site.pki / "enroller.key").unlink()
    site.certify("enroller")
    assert site.enroll() == [True] * 3

    act = site.run("cluster", "status")["cluster"]["activation_id"]
    site.certify("node", 4)
    site.configure(4, (1, 2, 4), f"act = {act}")
    site.start(4)
    assert site.enroll("--host", site.host(4)) == [True]
    site.run("cluster", "replace", 3, 4, "--at", site.host(4, 1), "--repair-shares")
    site.prove_seat("cam")
    assert "not_enrolled" not in site.check(4)


def test_a_cluster_under_the_root_keeps_it_when_the_ca_file_grows(site, company):
    (site.pki / "ca.pem").write_text(company.root.pem)
    for who in ("node 1", "node 2", "node 3", "operator ana", "enroller"):
        site.certify(*who.split(), after=company.issuing.pem)
    root = site.run("pki", "check")["ca_fingerprint"]
    for node in (1, 2, 3):
        site.configure(node)
        site.start(node)
    site.enroll()
    site.form()
    site.stop(2)
    (site.pki / "ca.pem").write_text(company.root.pem + company.issuing.pem)
    site.check(2)
    site.start(2)
    eventually(lambda: isinstance(site.run("license", "request", "-o", "up", code=None), dict))
    assert site.prove_seat("mill") == root
    assert site.nodes[2].poll() is None


def test_only_an_enroller_of_the_cluster_ca_certifies_a_container(site, company):
    for who in ("node 1 --san 127.0.0.1", "operator ana", "enroller"):
        site.certify(*who.split())
    site.configure(1)
    site.start(1)
    site.env["TRINE_HOST"] = site.host(1)
    asked = site.run("node", "enroll", "--config", "1.toml")
    assert "CONTAINER_CHANGED" in site.run("cluster", "enroll", "--expect", "0000", code=3)
    assert site.enroll("--expect", asked["fingerprint"]) == [True]
    stored = site.home / "data-1/container.pem"
    public, extensions = site.home / "container.pub", site.home / "container.ext"
    public.write_text(openssl("x509", "-in", stored, "-pubkey", "-noout"))
    extensions.write_text(f"subjectAltName=URI:trine://container/node-1/{asked['container']}\n")

    def install(signer, presented):
        """Signs the container's certificate again with another key, and uploads it."""
        key, issuer = site.pki / f"{signer}.key", site.pki / f"{signer}.pem"
        chain = openssl(
            *("x509", "-new", "-subj", "/CN=container", "-force_pubkey", public),
            *("-extfile", extensions, "-CA", issuer, "-CAkey", key),
        )
        chain += (site.pki / f"{presented}.pem").read_text() + company.issuing.pem
        with requests.Session() as session:
            session.trust_env = False
            return session.post(
                f"https://{site.host(1)}/trine.v2.Enrollment/InstallEnrollment",
                json={"chain": chain},
                cert=(site.pki / "operator-ana.pem", site.pki / "operator-ana.key"),
                verify=str(company.root.file),
                timeout=60,
            )

    assert install("enroller", "enroller").ok
    for signer, presented in [("node-1",) * 2, ("operator-ana",) * 2, ("node-1", "enroller")]:
        assert "NOT_ENROLLED" in install(signer, presented).text

    site.certify("enroller", ca=company.sibling, after=company.sibling.pem)
    assert "NOT_ENROLLED" in install("enroller", "enroller").text
    assert "another CA" in site.run("cluster", "enroll", code=3)
    site.run("pki", "enroll", "node-1.enroll")
    shutil.copy(site.pki / "node-1.container.pem", stored)
    # A warning, because every node is in this state during a CA rotation.
    assert "another CA" in site.check(1)["warnings"][0]

    site.certify("enroller")
    site.stop(1)
    (site.home / "data-1/container").unlink()
    site.start(1)
    assert "CONTAINER_CHANGED" in site.run("cluster", "enroll", code=3)
    assert site.enroll("--force") == [True]
    site.check(1)


@pytest.mark.parametrize(
    ("old", "new", "flags", "remedy"),
    [
        ("= trine\n", "= other\n", (), "alternative name `trine`"),
        ("= node-1\n", "= other\n", (), "alternative name `node-1`"),
        ("URI =", "# ", (), "keep the URI"),
        ("peer/node-1", "peer/node-2", (), "node-2"),
        ("serverAuth, ", "", (), "usage serverAuth"),
        (", clientAuth", "", (), "usage clientAuth"),
        ("digitalSignature", "keyAgreement", (), "usage digitalSignature"),
        ("CA:FALSE", "CA:TRUE", (), "company-ca.md"),
        ("", "", ("-sha1",), "SHA-256"),
    ],
)
def test_checks_refuse_a_wrong_profile_with_the_remedy(site, company, old, new, flags, remedy):
    extensions = site.home / site.run("pki", "request", "node", 1)["extensions"]
    extensions.write_text(extensions.read_text().replace(old, new))
    company.issuing.sign(site.pki / "node-1", *flags)
    site.configure(1)
    assert remedy in site.check(1, code=2)
    assert remedy in site.run("pki", "check", "node-1", code=2)


@pytest.mark.parametrize(
    ("constraint", "remedy"),
    [
        ("nameConstraints=permitted;DNS:example.com", "use a CA that permits"),
        ("extendedKeyUsage=clientAuth", "usage serverAuth"),
    ],
)
def test_check_refuses_a_ca_that_may_not_sign_for_nodes(site, company, constraint, remedy):
    ca = Ca(site.home, "constrained", company.root, constraint)
    (site.pki / "ca.pem").write_text(ca.pem)
    site.certify("node", 1, ca=ca)
    site.configure(1)
    assert remedy in site.check(1, code=2)


def test_the_request_carries_the_profile_and_a_missing_intermediate_is_named(site, company):
    site.run("pki", "request", "node", 1)
    (site.pki / "node-1.ext").write_text("subjectKeyIdentifier=hash\n")
    company.issuing.sign(site.pki / "node-1", "-copy_extensions", "copy")
    site.run("pki", "check")
    (site.pki / "ca.pem").write_text(company.root.pem)
    assert "intermediate" in site.run("pki", "check", code=2)


def test_the_built_in_commands_issue_under_an_intermediate_with_its_key(site, company):
    stem = site.pki / "ca"
    openssl("req", "-new", "-key", company.sibling.key, "-subj", "/CN=ours", "-out", f"{stem}.csr")
    shutil.copy(company.sibling.key, f"{stem}.key")
    stem.with_suffix(".ext").write_text(CA_EXTENSIONS)
    company.root.sign(stem, before=company.root.pem)
    site.run("pki", "issue", "node", 1)
    site.run("pki", "issue", "enroller")
    assert site.run("pki", "check")["valid"] == ["enroller", "node-1"]
    site.configure(1)
    site.run("node", "enroll", "--config", "1.toml")
    site.run("pki", "enroll", "node-1.enroll")
    shutil.copy(site.pki / "node-1.container.pem", site.home / "data-1/container.pem")
    assert "not_enrolled" not in site.check(1)


def test_a_node_of_a_sibling_ca_is_not_enrolled(site, company):
    site.certify("node", 1, ca=company.sibling, after=company.sibling.pem)
    site.certify("operator", "ana")
    site.certify("enroller")
    site.configure(1)
    config = site.home / "1.toml"
    config.write_text(config.read_text().replace("pki/ca.pem", str(company.root.file)))
    site.start(1)
    refusal = site.run("cluster", "enroll", "--host", site.host(1), code=None)
    assert not (site.home / "data-1/container.pem").exists()
    assert "the CA that issued yours" in refusal


def test_a_missing_peer_name_stops_a_reload_but_not_a_start(site, company):
    site.certify("node", 1)
    site.configure(1)
    site.start(1)
    extensions, log = site.pki / "node-1.ext", site.home / "1.log"
    extensions.write_text(extensions.read_text().replace("= node-1\n", "= other\n"))
    company.issuing.sign(site.pki / "node-1")
    site.nodes[1].send_signal(signal.SIGHUP)
    eventually(lambda: "were rejected" in log.read_text())
    site.stop(1)
    site.start(1)
    assert "alternative name `node-1`" in log.read_text()


def test_an_expired_copy_of_the_intermediate_in_the_ca_file_does_no_harm(site, company):
    issuing = Ca(site.home, "renewed", company.root)
    company.root.sign(site.home / "renewed", "-days", 0)
    time.sleep(1.1)
    (site.pki / "ca.pem").write_text(company.root.pem + issuing.file.read_text())
    site.certify("node", 1, ca=issuing, after=issuing.pem)
    site.configure(1)
    site.check(1)
    site.start(1)
