"""Trine on lab hosts, installed as the manual says. TRINE_DEB names the package."""

import atexit
import functools
import json
import os
import re
import shutil
import subprocess
import tempfile
import time
from contextlib import contextmanager, suppress
from pathlib import Path

from machines import NET, Lab, debian_tree

from conftest import eventually

SOURCE = Path(__file__).parents[3]
VIRTUAL_IP = f"{NET}.100"


def package():
    assert "TRINE_DEB" in os.environ, "set TRINE_DEB to the output of `deploy/package deb`"
    return Path(os.environ["TRINE_DEB"]).resolve()


@functools.cache
def installed_layers():
    """Debian, and above it the files that installing the package adds."""
    home = tempfile.mkdtemp(prefix="trine-image-")
    atexit.register(shutil.rmtree, home)
    lab = Lab(Path(home), [debian_tree()])
    try:
        [host] = lab.boot(image=2)
        host.write("/run/trine.deb", package().read_bytes())
        host.run("dpkg -i /run/trine.deb; rm -rf /var/log/journal/*")
    finally:
        lab.close()
    return [host.disk, debian_tree()]


@contextmanager
def new_site():
    with tempfile.TemporaryDirectory(prefix="trine-hosts-") as home:
        site = Site(Path(home), installed_layers())
        try:
            site.open()
            yield site
        finally:
            with suppress(subprocess.SubprocessError, AttributeError):
                site.print_logs()
            site.close()


def manual(page):
    """The shell blocks of a page of the manual."""
    return re.findall(r"^```sh\n(.*?)^```", (SOURCE / "docs" / page).read_text(), re.M | re.S)


def block(page, words):
    """The one block of `page` that contains `words`."""
    [found] = [text for text in manual(page) if words in text]
    # The shell would ignore a failure before `&&`.
    return found.replace(" && ", "\n")


def addresses(hosts):
    return ",".join(host.address for host in hosts)


class Site(Lab):
    """A lab with an operator's machine, which also plays the vendor."""

    def open(self):
        [self.operator] = self.boot(operator=5)
        self.nodes, self.balancers = [], []
        self.operator.run("trine vendor init --dir vendor --name Test --firm 6000010")
        self.operator.run("cp vendor/vendor.root .")

    def trine(self, line, **options):
        """Runs an operator's command with the plan's context."""
        return self.operator.trine(f"--context cluster/context.toml {line}", **options)

    def install(self, host, bundle, flags="", **options):
        """What `ssh HOST sudo trine cluster install - < BUNDLE` does."""
        content = self.operator.read(f"cluster/{bundle}.bundle")
        return host.run(f"sudo trine --json cluster install - {flags}", stdin=content, **options)

    def install_all(self, role, hosts, numbers=(1, 2, 3)):
        for number, host in zip(numbers, hosts, strict=False):
            self.install(host, f"{role}-{number}")

    def create(self, nodes, balancers=(), plan_flags=""):
        """The commands of docs/operate/install.md, and a license."""
        self.nodes, self.balancers = list(nodes), list(balancers)
        flags = f"--nodes {addresses(nodes)} --vendor-root vendor.root"
        if balancers:
            flags += f" --balancers {addresses(balancers)} --virtual-ip {VIRTUAL_IP}"
        self.operator.run(f"trine cluster plan {flags} {plan_flags}")
        self.install_all("node", nodes)
        self.install_all("balancer", balancers)
        self.operator.run("trine cluster form")
        self.license(self.operator, "--context cluster/context.toml")
        self.await_health()

    def license(self, host, flags="", terms=""):
        """Licenses 20 seats of `cad`, with the operator's commands running on `host`."""
        request = host.trine(f"{flags} license request -o cad.request")
        self.operator.write("cad.request", host.read("cad.request"))
        self.operator.run(
            "trine vendor issue --dir vendor --product cad --seats 20 --request cad.request"
            f" --ca-fingerprint {request['ca_fingerprint']} -o cad.license {terms}"
        )
        host.write("cad.license", self.operator.read("cad.license"))
        host.run(f"trine {flags} license install cad.license")

    def findings(self, flags="--context cluster/context.toml"):
        """The doctor's findings as (code, about), without those of a busy test machine."""
        done = self.operator.run(f"trine --json {flags} cluster doctor", code=None)
        if not done.stdout:
            return done.stderr
        found = {(it["code"], it["about"]) for it in json.loads(done.stdout)["findings"]}
        return {it for it in found if not it[0].startswith(("DISK_", "BACKUP_"))}

    def await_findings(self, expected, **options):
        deadline = time.monotonic() + 60
        while (found := self.findings(**options)) != set(expected):
            assert time.monotonic() < deadline, f"the doctor finds {found}"
            time.sleep(0.5)

    def await_seat(self, credentials="cluster/app.credentials"):
        run = f"TRINE_CREDENTIALS={credentials} trine run cad -- true"
        eventually(lambda: self.operator.succeeds(run), 90)

    def await_health(self):
        self.await_findings([])
        self.await_seat()

    def holders(self):
        """The balancers that have the virtual IP."""
        return [host for host in self.balancers if f" {VIRTUAL_IP}/" in host.text("ip address")]
