"""`trine cluster plan`, `install`, `form` and `credentials`. The lab adds the virtual IP."""

import io
import json
import os
import shutil
import signal
import subprocess
import tarfile
from contextlib import ExitStack
from hashlib import sha256
from pathlib import Path

import pytest

from conftest import TRINE, Cluster, eventually, port_block, read_json

NODES = ["node-1", "node-2", "node-3"]


class Site(Cluster):
    """Five hosts on loopback addresses, each with its own root directory."""

    def __init__(self, home, stack, vendor):
        self.home, self.dir, self.stack = home, home / "cluster", stack
        self.env = {"HOME": str(home), "PATH": os.environ["PATH"]}
        self.vendor_root = vendor / "vendor.root"
        self.port = stack.enter_context(port_block())
        self.hosts = ",".join(f"127.0.0.1{n}:{self.port}" for n in (1, 2, 3))

    def plan(self, changes=None, code=0, net="127.0.0"):
        flags = {
            "--nodes": f"n1.example={net}.11,{net}.12,{net}.13",
            "--balancers": f"{net}.21,{net}.22",
            "--virtual-ip": f"{net}.100/24",
            "--vendor-root": self.vendor_root,
            "--port": self.port,
        } | (changes or {})
        return self.run("cluster", "plan", *(f"{k}={v}" for k, v in flags.items()), code=code)

    def install(self, server, *flags):
        return self.json("cluster", "install", f"cluster/{server}.bundle", "--root", server, *flags)

    def serve(self, server):
        role = server.split("-")[0]
        return self.start(role, "--config", self.home / server / f"etc/trine/{role}.toml")

    def error(self, *args, **options):
        return json.loads(self.run("--json", *args, code=None, **options).stderr)["error"]


@pytest.fixture(scope="module")
def vendor(tmp_path_factory):
    folder = tmp_path_factory.mktemp("vendor")
    command = [TRINE, "vendor", "init", "--dir", folder, "--name", "Acme", "--firm", "6000010"]
    subprocess.run(command, env={"TRINE_VENDOR_PASSPHRASE": "development"}, check=True)
    return folder


@pytest.fixture
def site(tmp_path, vendor):
    with ExitStack() as stack:
        yield Site(tmp_path, stack, vendor)


def contents(folder, pattern="*"):
    return {path: path.read_bytes() for path in folder.rglob(pattern) if path.is_file()}


def openssl(folder, line):
    return subprocess.check_output(["openssl", *line.split()], cwd=folder, text=True)


def test_a_bundle_holds_only_the_key_of_its_host(site):
    site.plan({"--san": "licenses.example"})
    keys = contents(site.dir, "*.key")
    for server in [*NODES, "balancer-1", "balancer-2"]:
        bundle = site.dir / f"{server}.bundle"
        held = [path.stem for path, key in keys.items() if key in bundle.read_bytes()]
        assert held == ([server] if server in NODES else [])
        assert bundle.stat().st_mode & 0o077 == 0
    names = openssl(site.dir, "x509 -in pki/node-1.pem -noout -ext subjectAltName")
    for name in ("n1.example", "licenses.example", "127.0.0.11", "127.0.0.22", "127.0.0.100"):
        assert name in names


def test_credentials_name_the_virtual_ip(site):
    site.plan({"--virtual-ip": "licenses.example=127.0.0.100/24"})
    site.run("cluster", "credentials", "app", "--role", "viewer")
    for name in ("app", "viewer-app"):
        text = (site.dir / f"{name}.credentials").read_text()
        assert f"Trine-Hosts: licenses.example:{site.port}\n" in text


def test_prometheus_discovers_every_server_with_the_labels_of_the_alerts(site):
    site.plan()
    page = (Path(__file__).parents[3] / "docs/operate/alerts.md").read_text()
    config = site.dir / "prometheus.yml"
    config.write_text(page.split("```yaml\n")[1].split("```")[0])
    subprocess.run(["promtool", "check", "config", config], check=True)
    discover = ["promtool", "check", "service-discovery", "--timeout=6s", config, "trine"]
    found = [it["labels"] for it in json.loads(subprocess.check_output(discover))]
    assert sorted((it["job"], it["instance"]) for it in found) == [
        *(("trine-balancer", f"127.0.0.2{n}:{site.port + 3}") for n in (1, 2)),
        *(("trine-node", f"127.0.0.1{n}:{site.port + 2}") for n in (1, 2, 3)),
    ]
    assert len({it["cluster"] for it in found}) == 1


def test_balancers_can_be_added_to_three_machines(site):
    nodes = "--nodes=127.0.0.11,127.0.0.12,127.0.0.13"
    site.run("cluster", "plan", nodes, "--vendor-root", site.vendor_root, "--port", site.port)
    site.install("node-1")
    shared = ("cluster", "plan", "--balancers=127.0.0.11,127.0.0.12")
    assert "go together" in site.error(*shared)["message"]
    for node in NODES:
        (site.dir / f"pki/{node}.pem").unlink()
    site.run(*shared, "--virtual-ip=127.0.0.100")
    site.install("node-1")
    site.run("cluster", "install", "cluster/balancer-1.bundle", "--root", "node-1")
    assert "router = 100" in (site.home / "node-1/etc/trine/balancer.toml").read_text()


def test_planning_again_keeps_every_key(site):
    site.plan({"--operator": "alice", "--application": "cad", "--router-id": 7})
    before, keys = contents(site.dir), contents(site.dir, "*.key")
    (site.dir / "node-2.bundle").unlink()
    site.run("cluster", "plan")
    assert contents(site.dir) == before
    assert "new.example" in site.plan({"--san": "new.example"}, code=2).stderr
    assert contents(site.dir) == before
    for node in NODES:
        (site.dir / f"pki/{node}.pem").unlink()
    site.plan({"--san": "new.example"})
    assert contents(site.dir, "*.key") == keys


@pytest.mark.parametrize(
    ("flag", "value", "message"),
    [
        ("--nodes", "127.0.0.11,127.0.0.12", "3 hosts"),
        ("--balancers", "127.0.0.22,127.0.0.22", "used twice"),
        ("--virtual-ip", "127.0.0.11", "used twice"),
        ("--balancers", "127.0.0.21:80,127.0.0.22", "without a port"),
        ("--balancers", "a;b=127.0.0.21,127.0.0.22", "DNS name"),
        ("--virtual-ip", "127.0.0.100/33", "prefix"),
        ("--virtual-ip", "::1", "IPv6"),
        ("--application", "../x", "identity"),
        ("--port", 65535, "65532"),
        ("--vendor-root", __file__, "test_plan.py"),
    ],
)
def test_invalid_input_writes_nothing(site, flag, value, message):
    assert message in site.plan({flag: value}, code=2).stderr
    assert not site.dir.exists()


def with_extra_file(bundle, name):
    with tarfile.open(bundle) as archive:
        files = {entry.name: archive.extractfile(entry).read() for entry in archive} | {name: b"x"}
    del files["SHA256SUMS"]
    sums = (f"{sha256(data).hexdigest()}  {path}\n" for path, data in sorted(files.items()))
    files["SHA256SUMS"] = "".join(sums).encode()
    result = io.BytesIO()
    with tarfile.open(fileobj=result, mode="w") as archive:
        for path, data in files.items():
            entry = tarfile.TarInfo(path)
            entry.size = len(data)
            archive.addfile(entry, io.BytesIO(data))
    return result.getvalue()


def test_a_refused_bundle_changes_nothing(site):
    site.plan()
    site.plan({"--dir": "other"})
    site.plan({"--dir": "remote"}, net="198.51.100")
    site.install("node-1")
    before = contents(site.home)
    bundle = site.dir / "node-1.bundle"
    good = bundle.read_bytes()
    for data, message in [
        (b"", "damaged"),
        (good[: len(good) // 2], "damaged"),
        (good.replace(b"127.0.0.12", b"127.0.0.19"), "checksums"),
        (with_extra_file(bundle, "../extra"), "other files"),
        ((site.dir / "node-2.bundle").read_bytes(), "not node-2"),
        ((site.home / "remote/node-1.bundle").read_bytes(), "not an address of this host"),
        ((site.home / "other/node-1.bundle").read_bytes(), "another cluster"),
    ]:
        command = ("cluster", "install", "-", "--root", "node-1", "--force")
        assert message in site.error(*command, input=data, text=False)["message"]
        assert contents(site.home) == before
    (site.home / "node-1/etc/trine/installed.json").unlink()
    assert site.error("cluster", "install", bundle, "--root", "node-1")["reason"] == "OTHER_CLUSTER"


def test_installing_again_keeps_the_container_and_local_edits(site):
    site.plan()
    assert site.install("node-1", "--no-start")["fingerprint"] is None
    first = site.install("node-1")
    assert first["written"] == []
    config = site.home / "node-1/etc/trine/node.toml"
    edited = config.read_text() + '[log]\nlevel = "debug"\n'
    config.write_text(edited)
    site.run("pki", "renew", "node-1", "--dir", "cluster/pki")
    site.plan()
    renewed = site.install("node-1")
    written = [Path(path).name for path in renewed["written"]]
    assert written == ["plan.encrypted", "node.key", "node.pem"]
    assert (renewed["fingerprint"], config.read_text()) == (first["fingerprint"], edited)
    site.plan({"--port": site.port + 4})
    conflict = site.error("cluster", "install", "cluster/node-1.bundle", "--root", "node-1")
    assert conflict["reason"] == "LOCAL_CHANGES"
    assert site.install("node-1", "--force")["written"][0] == str(config)
    assert config.with_name("node.toml.old-1").read_text() == edited


def test_a_bundle_from_a_new_ca_installs_on_an_enrolled_node(site):
    site.plan()
    first, state = site.install("node-1"), site.home / "node-1/var/lib/trine"
    site.run("pki", "enroll", state / "node-1.enroll", "--dir", "cluster/pki")
    shutil.copy(site.dir / "pki/node-1.container.pem", state / "node/container.pem")
    shutil.rmtree(site.dir / "pki")
    site.run("pki", "init", "--dir", "cluster/pki")
    site.plan()
    assert site.install("node-1")["fingerprint"] == first["fingerprint"]


def test_from_a_plan_to_a_seat_without_a_substituted_container(site, vendor):
    site.plan()
    expected = ",".join(site.install(node)["fingerprint"] for node in NODES)
    assert site.error("cluster", "form", "--wait", "0s")["reason"] == "UNREACHABLE"

    def substitute(number):
        """Runs a node from a copy of its bundle, which gives it another container."""
        site.run("cluster", "install", f"cluster/node-{number}.bundle", f"--root=node-{number}b")
        return site.serve(f"node-{number}b")

    def stop(process):
        process.terminate()
        process.wait()

    site.serve("node-1")
    second, third = site.serve("node-2"), substitute(3)
    assert site.error("cluster", "form", "--expect", expected)["reason"] == "CONTAINER_CHANGED"
    # The plan remembers the containers that it has enrolled.
    stop(second)
    second = substitute(2)
    assert site.error("cluster", "form")["reason"] == "CONTAINER_CHANGED"
    assert not list(site.home.glob("node-?b/**/container.pem"))
    stop(second)
    stop(third)

    site.serve("node-2")
    site.serve("node-3")
    formed = site.json("cluster", "form")
    assert ",".join(node["fingerprint"] for node in formed["nodes"]) == expected
    assert site.json("cluster", "form") == formed | {"changed": False, "nodes": []}

    application = site.env.copy()
    site.env |= {"TRINE_CONTEXT": "cluster/context.toml", "TRINE_HOST": site.hosts}
    site.env["TRINE_VENDOR_PASSPHRASE"] = "development"
    (site.dir / "vendor").symlink_to(vendor)
    site.request = site.json("license", "request")
    site.license("cad", "--seats", 2)

    # No balancer runs here, so the file must name the nodes.
    text = (site.home / site.json("cluster", "credentials", "farm")["credentials"]).read_text()
    file = site.home / "farm"
    file.write_text(text.replace(f"127.0.0.100:{site.port}", site.hosts), newline="\r\n")
    shutil.rmtree(site.dir)
    site.env = application
    site.run("--context", file, "run", "cad", "--", "true")
    site.env["TRINE_CREDENTIALS"] = str(file)
    site.run("run", "cad", "--", "true")
    flags = ("--socket", "agent.sock", "--state-dir", "agent")
    read_json(site.start("--json", "agent", *flags, cwd=site.home).stdout)
    site.run("--host", f"unix:{site.home}/agent.sock", "run", "cad", "--", "true")
    file.write_text(text[: text.index("-----END PRIVATE")])
    assert "not a complete credentials file" in site.error("products")["message"]


def test_a_company_ca_signs_the_requests_of_a_plan(site):
    new_ca = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
    openssl(site.home, f"{new_ca} -subj /CN=Root -keyout root.key -out root.pem")
    by_root = "-CA root.pem -CAkey root.key"
    openssl(site.home, f"{new_ca} -subj /CN=Issuing -keyout ca.key -out ca.pem {by_root}")
    chain = site.home / "chain.pem"
    chain.write_bytes(b"".join(contents(site.home).values()))
    assert "private key" in site.plan({"--ca": chain}, code=2).stderr
    chain.write_text((site.home / "root.pem").read_text() + (site.home / "ca.pem").read_text())
    site.plan({"--ca": chain})
    keys = contents(site.dir / "pki", "*.key")
    assert not contents(site.dir, "*.bundle")

    def sign(requests, ca):
        for one in requests:
            request = Path(one["request"])
            files = f"-in {request} -extfile {request.with_suffix('.ext')}"
            signer = f"-CA {ca}.pem -CAkey {ca}.key"
            openssl(site.home, f"x509 -req {signer} {files} -out {one['certificate']}")

    sign(site.json("cluster", "plan")["requests"], "ca")
    site.plan({"--ca": chain})
    assert contents(site.dir / "pki", "*.key") == keys
    assert len(site.json("cluster", "credentials", "farm")["requests"]) == 1
    for node in NODES:
        site.install(node)
        site.serve(node)
    site.env |= {"TRINE_CONTEXT": "cluster/context.toml", "TRINE_HOST": site.hosts}
    assert site.json("cluster", "form", "--dir", "cluster/pki")["changed"]
    site.run("license", "request")
    site.run("--context", "cluster/app.credentials", "products")

    assert "--ca" in site.error("cluster", "rotate-ca", "--again")["next"]
    openssl(site.home, f"{new_ca} -subj /CN=Issuing2 -keyout ca2.key -out ca2.pem {by_root}")
    text = (site.home / "root.pem").read_text() + (site.home / "ca2.pem").read_text()
    chain.write_text(text, encoding="utf-8-sig", newline="\r\n")
    rotate = ("cluster", "rotate-ca", "--ca", chain)
    sign(site.json(*rotate)["requests"], "ca2")
    eventually(lambda: site.error(*rotate, "--wait", "0s")["reason"] == "NOT_READY")
    for node in NODES:
        site.install(node)
    assert site.json(*rotate)["changed"]
    anchors = site.json("trust", "list")["anchors"]
    assert [anchor["name"] for anchor in anchors if anchor["kind"] == "ca"] == ["Issuing2"]
    site.run("license", "request", "--force")
    site.run("--context", "cluster/app.credentials", "products")


def test_the_guard_survives_sigterm_and_reports_the_exit(site):
    weight = site.home / "weight"
    guard = site.start("balancer", "guard", "--track-file", weight, stdin=subprocess.PIPE)
    eventually(weight.exists)
    weight.write_text("15\n")
    guard.send_signal(signal.SIGTERM)
    guard.stdin.close()
    assert (guard.wait(), weight.read_text()) == (0, "-100\n")


# A host in private mount and network namespaces. Only systemctl is a stand-in.
HOST = """
ip link add ens7 type veth
ip address add "$2/24" dev ens7
for dir in etc run var/lib usr/local/bin; do mount -n --bind "host/$dir" "/$dir"; done
mount -n --bind "$1" /usr/local/bin/trine
umask 077
trine cluster install - <"cluster/$3.bundle"
systemd-analyze verify --man=no /etc/systemd/system/trine-*.service
"""


@pytest.mark.parametrize(("server", "address"), [("node-1", 11), ("balancer-2", 22)])
def test_a_system_installation(site, server, address):
    if subprocess.run(["unshare", "-mn", "true"], check=False).returncode:
        pytest.skip("needs permission to create namespaces")
    site.plan(net="198.51.100")
    host, unit = site.home / "host", f"trine-{server[:-2]}"
    for folder in ("etc", "run/systemd/system", "var/lib", "usr/local/bin"):
        (host / folder).mkdir(parents=True)
    (host / "etc/passwd").write_text("root:x:0:0::/root:/bin/sh\n")
    (host / "etc/group").write_text("root:x:0:\n")
    (host / "etc/machine-id").write_text(os.urandom(16).hex())
    (host / "usr/local/bin/trine").touch()
    systemctl = host / "usr/local/bin/systemctl"
    systemctl.write_text('#!/bin/sh\necho "$*" >>/run/calls\n[ "$1" != "$FAIL" ]\n')
    systemctl.chmod(0o755)

    def install(fail=""):
        (host / "run/calls").write_text("")
        command = ["unshare", "-mn", "sh", "-ec", HOST, "-", TRINE, f"198.51.100.{address}", server]
        env = {"PATH": "/usr/local/bin:/usr/sbin:/usr/bin", "FAIL": fail}
        done = subprocess.run(command, cwd=site.home, env=env, check=False)
        assert bool(done.returncode) == bool(fail)
        return set((host / "run/calls").read_text().splitlines())

    assert install(fail="daemon-reload") == {"daemon-reload"}
    assert install() >= {f"enable {unit}", f"restart {unit}"}
    assert not any(call.startswith("restart") for call in install())
    service = (host / f"etc/systemd/system/{unit}.service").read_text()
    assert "ExecStart=/usr/local/bin/trine " in service
    if server == "node-1":
        for path in ("etc/trine/tls/node.key", "var/lib/trine/node/container"):
            status = (host / path).stat()
            assert f"\ntrine:x:{status.st_uid}:" in (host / "etc/passwd").read_text()
            assert status.st_mode & 0o777 == 0o600
    else:
        assert "interface ens7\n" in (host / "etc/keepalived/keepalived.conf").read_text()
