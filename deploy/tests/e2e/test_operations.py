"""A planned cluster with real keepalived: late addresses, the doctor, logs and support bundles.

deploy/tests/hosts has the slower tests with systemd.
"""

import json
import re
import signal
import subprocess
import tarfile

import pytest
from containers import DEPLOY, new_site

from conftest import eventually

NODES = {f"node-{n}": f"10.244.1.1{n}" for n in (1, 2, 3)}
BALANCERS = {f"balancer-{n}": f"10.244.1.2{n}" for n in (1, 2)}
VIRTUAL_IP = "10.244.1.100"


class Deployment:
    """Five hosts' bundles, each staged in a directory and run in a network namespace."""

    def __init__(self, site):
        self.site, self.home, self.processes = site, site.home, {}
        self.hosts = {name: site.attach(ip) for name, ip in (NODES | BALANCERS).items()}
        site.run(
            *("trine", "cluster", "plan", "--vendor-root=vendor/vendor.root"),
            *("--nodes", ",".join(NODES.values()), "--balancers", ",".join(BALANCERS.values())),
            f"--virtual-ip={VIRTUAL_IP}/8",
        )
        for name, host in self.hosts.items():
            host.run("trine", "cluster", "install", f"cluster/{name}.bundle", "--root", name)
            self.start(name)
        for name in BALANCERS:
            self.start_keepalived(name)
        site.run("trine", "cluster", "form")
        site.run("trine", "cluster", "credentials", "bob", "--role=viewer")
        self.await_findings(("LICENSE_NONE", "cluster"))
        site.license(self.patiently)
        self.await_findings()

    def start(self, name):
        role = name.split("-")[0]
        config = self.home / name / f"etc/trine/{role}.toml"
        self.processes[name] = self.hosts[name].start(name, "trine", role, "--config", config)

    def start_keepalived(self, name):
        root, label = self.home / name, f"keepalived-{name}"
        eventually((root / "run/trine").is_dir)
        self.processes[label] = process = self.hosts[name].start(
            *(label, "keepalived", "--dont-fork", "--log-console", "--no-syslog", "--vrrp"),
            *(f"--use-file={root}/etc/keepalived/keepalived.conf", f"--pid={root}/keepalived.pid"),
            f"--vrrp_pid={root}/vrrp.pid",
        )
        self.site.stack.callback(process.wait)
        self.site.stack.callback(process.terminate)

    def stop(self, name):
        self.processes[name].terminate()
        self.processes[name].wait()

    def log(self, name):
        return (self.home / f"{name}.log").read_text()

    def trine(self, *args, context="cluster/context.toml", code=0):
        done = self.site.run("trine", "--json", "--context", context, *args, code=code)
        return json.loads(done.stdout or "{}")

    def patiently(self, *args):
        """Repeats a command during the elections and failovers of a busy machine."""
        return eventually(lambda: self.trine(*args, code=None))

    def await_findings(self, *expected, **options):
        def matches():
            report = self.trine("cluster", "doctor", code=None, **options)
            found = {(it["code"], it["about"]) for it in report.get("findings", [])}
            found = {it for it in found if not it[0].startswith(("DISK_", "BACKUP_"))}
            print(found if report else "no report")
            return report and found == set(expected)

        eventually(matches)

    def bundle(self, *flags):
        """The text of a new support bundle's files, by name."""
        done = self.trine("cluster", "support-bundle", "--since", "1h", *flags)
        file = self.home / done["file"]
        assert file.stat().st_mode & 0o077 == 0
        with tarfile.open(file) as archive:
            files = {it.name: archive.extractfile(it).read().decode() for it in archive}
        file.unlink()
        return {name.split("/", 1)[1]: text for name, text in files.items()}


@pytest.fixture(scope="module")
def deployment():
    with new_site() as site:
        yield Deployment(site)


def test_keepalived_is_not_started_before_the_host_has_its_address(deployment):
    root = deployment.home / "balancer-1"
    unit = (root / "etc/systemd/system/keepalived.service.d/trine.conf").read_text()
    command = re.search("^ExecStartPre=(.*)", unit, re.M)[1].replace(" /etc", f" {root}/etc")
    assert {"balancer", "check", "--address"} < set(command.split())
    deployment.hosts["balancer-1"].run(*command.split())
    elsewhere = deployment.site.attach()
    elsewhere.run("sysctl", "net.ipv4.ip_nonlocal_bind=1")
    assert BALANCERS["balancer-1"] in elsewhere.run(*command.split(), code=4).stderr


@pytest.mark.failover
def test_the_doctor_finds_faults_of_the_pair_with_only_credentials(deployment):
    bob = {"context": "cluster/viewer-bob.credentials"}
    first, second = BALANCERS.values()
    # Their VRRP messages go to a hardware address that nobody has.
    hosts = {second: deployment.hosts["balancer-1"], first: deployment.hosts["balancer-2"]}
    for peer, host in hosts.items():
        host.ip(f"neighbor replace {peer} dev eth0 lladdr 02:00:00:00:ff:ff")
    deployment.await_findings(("VIRTUAL_IP_DUPLICATE", f"virtual IP {VIRTUAL_IP}"), **bob)
    for peer, host in hosts.items():
        host.ip(f"neighbor del {peer} dev eth0")
    deployment.stop("balancer-2")
    deployment.await_findings(("BALANCER_DOWN", f"balancer {second}"), **bob)
    deployment.start("balancer-2")
    deployment.await_findings()


def test_a_missing_virtual_ip_is_not_a_lost_quorum(deployment):
    expected = [("VIRTUAL_IP_MISSING", f"virtual IP {VIRTUAL_IP}")]
    for name, address in BALANCERS.items():
        deployment.stop(f"keepalived-{name}")
        expected.append(("KEEPALIVED_DOWN", f"balancer {address}"))
    deployment.await_findings(*expected, ("DOOR_CLOSED", f"{VIRTUAL_IP}:22450"))
    for name in BALANCERS:
        # keepalived makes another FIFO, as it does after it has removed one of its own.
        (deployment.home / name / "run/trine/keepalived.fifo").unlink(missing_ok=True)
        deployment.start_keepalived(name)
    deployment.await_findings()


def test_a_stopped_follower_is_logged_once(deployment):
    number = eventually(lambda: deployment.patiently("cluster", "status")["cluster"])["leader"]
    follower = f"node-{number % 3 + 1}"
    starts = {name: len(deployment.log(name)) for name in NODES}

    def since_stop():
        return "".join(deployment.log(name)[start:] for name, start in starts.items())

    deployment.processes[follower].send_signal(signal.SIGKILL)

    def unheard():
        nodes = deployment.patiently("cluster", "status")["nodes"]
        return any(node["alive"] is False for node in nodes)

    # About thirty heartbeats have failed by then.
    eventually(unheard)
    deployment.start(follower)
    # The leader may have changed meanwhile.
    eventually(lambda: f'recovered peer="{follower}' in since_stop())
    lines = since_stop().splitlines()
    logs = [deployment.log(name)[start:] for name, start in starts.items()]
    outages = [log.partition(f'recovered peer="{follower}')[0] for log in logs]
    assert 1 <= max(log.count(f'failing peer="{follower}') for log in outages) <= 4
    assert "Connection refused" in since_stop()
    assert not [line for line in lines if "WARN openraft" in line]


@pytest.fixture
def own_deployment():
    with new_site() as site:
        yield Deployment(site)


def test_a_support_bundle_has_no_secret_whether_the_cluster_is_up_or_down(own_deployment):
    deployment = own_deployment
    home, site = deployment.home, deployment.site
    token = re.search(r"trine_\w+", json.dumps(deployment.patiently("token", "issue", "ci")))[0]
    etc, key = home / "node-1/etc/trine", (home / "cluster/pki/node-1.key").read_text()
    (etc / "ci.token").write_text(token)
    (etc / "sync.env").write_text("TRINE_HOST=kept\nSMTP_URL=smtp://me:hunter2@mail\nA_B=hunter2\n")
    (etc / "trine.log").write_text(f"{key}Bearer {token}\nGET https://hooks.example/hunter2\nend\n")
    (etc / "000012.log").write_text("hunter2")
    (etc / "settings.toml").symlink_to("000012.log")
    with (etc / "node.toml").open("a") as config:
        config.write("# the password is hunter2\nnot valid TOML\n")

    secrets = {token, "hunter2", site.env["TRINE_VENDOR_PASSPHRASE"]}
    for file in [*home.rglob("*.key"), *home.rglob("*.credentials")]:
        text = file.read_text(errors="replace")
        for block in re.findall(r"BEGIN[A-Z ]* PRIVATE KEY-----(.*?)-----END", text, re.S):
            secrets.update(re.findall(r"[\w+/=]{20,}", block))
        secrets.update(re.findall(r"AGE-SECRET-KEY-\w+", text))
    assert len(secrets) > 15 and any(it.startswith("AGE-") for it in secrets)

    def check(files):
        assert not [(name, it) for name, text in files.items() for it in secrets if it in text]
        # No binary file, such as a container or the ledger, and no file of secrets.
        assert not [name for name, text in files.items() if "\0" in text or "\ufffd" in text]
        assert not [name for name in files if name.endswith((".key", ".credentials", ".token"))]
        assert "not valid TOML" in files[f"host{etc}/node.toml"]
        assert "TRINE_HOST=kept" in files[f"host{etc}/sync.env"]
        assert files[f"host{etc}/trine.log"].endswith("end\n")
        return json.loads(files["manifest.json"])["missing"]

    deployment.await_findings()
    files = deployment.bundle("--dir", home)
    assert not [name for name in check(files) if name.startswith("cluster")]
    assert json.loads(files["cluster/cluster-status.json"])["quorum"]
    assert "cad" in files["cluster/license-list.json"]
    for name, address in NODES.items():
        assert "node is up" in files[f"cluster/{name}/node.log"]
        assert f'health = "{address}:22452"' in files[f"cluster/{name}/node.toml"]

    for name in NODES:
        deployment.processes[name].kill()
    missing = check(deployment.bundle("--dir", home, "--output", "down.tar.gz"))
    assert "cluster/license-list.json" in missing

    site.run("trine", "cluster", "support-bundle", "-o", "cad.license", code=2)
    site.run("trine", "cluster", "support-bundle", "--dir", "nowhere", code=2)


@pytest.mark.parametrize("unit", sorted(DEPLOY.glob("systemd/*.service")), ids=lambda it: it.name)
def test_a_unit_that_restarts_never_gives_up(unit):
    lines = unit.read_text().split("[Service]")
    restarts = "\nRestart=" in lines[1] and "\nType=oneshot" not in lines[1]
    assert not restarts or "\nStartLimitIntervalSec=0\n" in lines[0]


@pytest.mark.parametrize(
    ("page", "unit", "before", "after"),
    [
        (
            "operate/manual-install.md",
            "trine-node",
            "install -D key /etc/trine/tls/node.key",
            "sudo -u trine test -w /var/lib/trine",
        ),
        (
            "integrate/agent.md",
            "trine-agent",
            "touch ca.pem agent.token",
            "sudo -u trine-agent cat $(grep -o '/etc/.*' /etc/trine/agent.env)",
        ),
    ],
    ids=["node", "agent"],
)
def test_the_manuals_commands_prepare_a_fresh_host(page, unit, before, after):
    """Runs the block that installs files and starts `unit`, without Trine and systemd."""
    blocks = re.findall(r"```sh\n(.*?)```", (DEPLOY.parent / "docs" / page).read_text(), re.S)
    [block] = [text for text in blocks if f"enable --now {unit}" in text and "install " in text]
    block = re.sub(r"(?m)^(systemctl|sudo -u trine trine) .*", "", block).replace(" && ", "\n")
    script = f"""
        sudo() {{ setpriv --reuid=$2 --regid=$2 --clear-groups "${{@:3}}"; }}
        mkdir /etc /var /var/lib /root; cd /root; touch key; systemd-sysusers - </users.conf
        {before}\n{block}\n{after}
    """
    sandbox = ["bwrap", "--unshare-net", "--cap-add", "ALL", "--dev", "/dev", "--proc", "/proc"]
    for path in ("/usr", "/bin", "/lib", "/lib64"):
        sandbox += ["--ro-bind-try", path, path]
    sandbox += ["--ro-bind", DEPLOY / "systemd/trine.conf", "/users.conf"]
    subprocess.run([*sandbox, "bash", "-ec", script], check=True, umask=0o022)
