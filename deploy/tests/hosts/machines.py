"""Debian hosts with real systemd, booted by systemd-nspawn. Needs root.

Each host has its own root file system, control group and network namespace. The network is a
bridge in one more namespace, without a route out.
"""

import fcntl
import json
import os
import shlex
import shutil
import subprocess
import uuid
from contextlib import suppress
from pathlib import Path

from conftest import eventually

PACKAGES = "systemd,systemd-sysv,dbus,keepalived,iproute2,sudo,curl,procps,ca-certificates"
# Raise the number when PACKAGES changes.
TREE = Path(os.environ.get("TRINE_CACHE", Path.home() / ".cache/trine")) / "host-bookworm-1"
NET = "10.77.0"
# The hierarchies in which systemd tracks processes, for cgroup v1 or v2.
CGROUPS = [
    path
    for path in map(Path, ["/sys/fs/cgroup", "/sys/fs/cgroup/systemd", "/sys/fs/cgroup/unified"])
    if (path / "cgroup.procs").exists()
]
ENV = {
    "PATH": "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
    "HOME": "/root",
    "USER": "root",
    "TRINE_VENDOR_PASSPHRASE": "only-for-these-tests",
}


def debian_tree():
    """Bootstraps Debian once, into the cache."""
    TREE.parent.mkdir(parents=True, exist_ok=True)
    with TREE.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not TREE.exists():
            partial = TREE.with_suffix(".partial")
            shutil.rmtree(partial, ignore_errors=True)
            bootstrap = ["debootstrap", "--variant=minbase", f"--include={PACKAGES}", "bookworm"]
            subprocess.run(["unshare", "--mount", *bootstrap, partial], check=True)
            partial.rename(TREE)
    return TREE


class Namespace:
    """A network namespace that lasts until `close`."""

    def __init__(self):
        command = ["unshare", "--net", "sh", "-c", "echo && exec cat"]
        self.holder = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        assert self.holder.stdout.readline(), "these tests need root"
        self.path = f"/proc/{self.holder.pid}/ns/net"

    def ip(self, line):
        subprocess.run(["nsenter", f"--net={self.path}", "ip", *line.split()], check=True)

    def close(self):
        self.holder.communicate()


class Host:
    """A host at NET.`number`. Its disk is an overlay on the directories `layers`."""

    def __init__(self, lan, home, layers, name, number):
        self.lan, self.layers, self.name, self.number = lan, layers, name, number
        self.dir, self.address, self.process = home / name, f"{NET}.{number}", None
        self.disk, self.env = self.dir / "disk", dict(ENV)
        machine_id = uuid.uuid4().hex
        self.cgroups = [root / f"trine-host-{machine_id}" for root in CGROUPS]
        for directory in (self.disk / "etc", self.dir / "work", self.dir / "root"):
            directory.mkdir(parents=True)
        (self.disk / "etc/machine-id").write_text(f"{machine_id}\n")
        (self.disk / "etc/hostname").write_text(f"{name}\n")
        (self.disk / "etc/hosts").write_text(f"127.0.0.1 localhost {name}\n")

    def power_on(self, with_address=True):
        """Starts booting, with new kernel network settings as after a real reset."""
        self.network = Namespace()
        peer = f"name eth0 address 02:00:00:00:00:{self.number:02x} netns {self.network.holder.pid}"
        self.lan.ip(f"link add port{self.number} up master lan type veth peer {peer}")
        self.network.ip("link set lo up")
        self.network.ip("link set eth0 up")
        if with_address:
            self.add_address()
        lower = ":".join(map(str, self.layers))
        script = "".join(f"mkdir {it}; echo $$ >{it}/cgroup.procs\n" for it in self.cgroups)
        script += f"""
            mount -t tmpfs tmpfs /run
            mount -t overlay -o lowerdir={lower},upperdir=disk,workdir=work overlay root
            # Of the kernel's settings, only those of the host's own network are writable.
            export SYSTEMD_NSPAWN_API_VFS_WRITABLE=network
            exec systemd-nspawn --boot --directory=root --machine={self.name} --register=no \
                --keep-unit --link-journal=no --resolv-conf=off --timezone=off \
                --console=read-only --network-namespace-path={self.network.path} \
                --capability=CAP_NET_ADMIN
        """
        with (self.dir / "console.log").open("a") as log:
            streams = {"stdin": subprocess.DEVNULL, "stdout": log, "stderr": log}
            command = ["unshare", "--mount", "sh", "-ec", script]
            self.process = subprocess.Popen(command, cwd=self.dir, **streams)

    def add_address(self):
        self.network.ip(f"address add {self.address}/24 dev eth0")

    def init(self):
        """The pid of the host's systemd, once it runs."""
        assert self.process.poll() is None, (self.dir / "console.log").read_text()
        pid = self.process.pid
        for child in Path(f"/proc/{pid}/task/{pid}/children").read_text().split():
            with suppress(OSError):
                if Path(f"/proc/{child}/comm").read_text() == "systemd\n":
                    return int(child)
        return None

    def await_boot(self):
        self.pid = eventually(self.init)
        eventually(lambda: self.succeeds("systemctl is-active multi-user.target"), 120)

    def power_off(self, clean=False):
        """Cuts the power, or shuts down first if `clean`."""
        if self.process is None:
            return
        if clean:
            self.run("systemctl poweroff", code=None)
        elif self.process.poll() is None:
            os.kill(eventually(self.init), 9)
        self.process.wait(120)
        self.process = None
        self.lan.ip(f"link delete port{self.number}")
        self.network.close()
        for cgroup in self.cgroups:
            for directory, _, _ in os.walk(cgroup, topdown=False):
                os.rmdir(directory)

    def run(self, script, code=0, stdin=b""):
        """Runs a shell script as root in /root, and checks its exit code unless that is None."""
        enter = ["nsenter", f"--target={self.pid}", "--all", "--root", "--wd"]
        command = [*enter, "bash", "-ec", f"cd\n{script}"]
        options = {"env": self.env, "input": stdin, "capture_output": True, "timeout": 300}
        done = subprocess.run(command, check=False, **options)
        output = (done.stdout + done.stderr).decode(errors="replace")[-3000:]
        assert code in (None, done.returncode), f"{self.name}: {script}\n{output}"
        return done

    def text(self, script, **options):
        return self.run(script, **options).stdout.decode().strip()

    def succeeds(self, script):
        return self.run(script, code=None).returncode == 0

    def trine(self, line, **options):
        return json.loads(self.text(f"trine --json {line}", **options) or "{}")

    def read(self, path):
        return self.run(f"cat {path}").stdout

    def write(self, path, content, mode=644):
        content = content.encode() if isinstance(content, str) else content
        self.run(f"install -D -m {mode} /dev/null {path}; cat >{path}", stdin=content)

    def unit(self, name, property):
        return self.text(f"systemctl show --value -p {property} {name}")

    def journal(self, unit):
        return self.text(f"journalctl --boot --output=cat --unit={shlex.quote(unit)}")


class Lab:
    """A network and its hosts."""

    def __init__(self, home, layers):
        self.home, self.layers, self.hosts, self.lan = home, layers, [], Namespace()
        self.lan.ip("link add lan up type bridge")

    def boot(self, **numbers):
        """Boots new hosts, given as NAME=NUMBER."""
        hosts = [Host(self.lan, self.home, self.layers, *it) for it in numbers.items()]
        self.hosts += hosts
        start(hosts)
        return hosts

    def print_logs(self):
        for host in self.hosts:
            if host.process:
                lines = "journalctl --lines=25 --unit='trine-*' --unit=keepalived"
                print(f"== {host.name}\n{host.text(lines, code=None)}")

    def close(self):
        for host in self.hosts:
            host.power_off()
        self.lan.close()


def start(hosts, **options):
    for host in hosts:
        host.power_on(**options)
    for host in hosts:
        host.await_boot()


def reboot(hosts, clean=True, **options):
    for host in hosts:
        host.power_off(clean)
    start(hosts, **options)
