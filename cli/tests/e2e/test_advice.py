"""Types the commands in the doctor's advice, for a plan outside the default directory."""

import json
import re
import shlex
import tempfile
from contextlib import ExitStack
from pathlib import Path

import pytest
from local_support import FAKETIME
from test_plan import NODES, Site

from conftest import eventually

PLAN = "the plan"


class Advised(Site):
    """Three running nodes that are not formed, with certificates that end in ten days."""

    def __init__(self, home, stack):
        super().__init__(home, stack, home / "vendor")
        self.env |= {"TRINE_VENDOR_PASSPHRASE": "development"}
        self.run("vendor", "init", "--dir", "vendor", "--name", "Acme", "--firm", 6000010)
        hosts = ("--nodes=127.0.0.11,127.0.0.12,127.0.0.13", "--port", self.port)
        past = {"FAKETIME": "-355d", "FAKETIME_DONT_FAKE_MONOTONIC": "1", "LD_PRELOAD": FAKETIME}
        plan = ("cluster", "plan", *hosts, "--vendor-root", self.vendor_root, "--dir", PLAN)
        self.run(*plan, "--days=365", env=self.env | past)
        for node in NODES:
            self.install(node)
            stack.callback(self.serve(node).kill)

    def install(self, server):
        self.run("cluster", "install", f"{PLAN}/{server}.bundle", "--root", server)

    def operate(self, *args, **options):
        return self.run("--context", f"{PLAN}/context.toml", *args, **options)

    def advice(self, code, about):
        report = self.operate("--json", "cluster", "doctor", code=None).stdout or '{"findings":[]}'
        findings = json.loads(report)["findings"]
        return [it["advice"] for it in findings if (it["code"], it["about"]) == (code, about)]

    def follow(self, code, about, then=lambda: None):
        """Types every command in a finding's advice, and waits until the finding is gone."""
        advice = eventually(lambda: self.advice(code, about))[0]
        commands = re.findall("`trine (.*?)`", advice)
        assert commands, advice
        for command in commands:
            self.run(*shlex.split(command))
        then()
        eventually(lambda: not self.advice(code, about))


@pytest.fixture
def site():
    with tempfile.TemporaryDirectory(prefix="trine-") as home, ExitStack() as stack:
        yield Advised(Path(home), stack)


def test_the_advised_commands_end_their_findings(site):
    site.follow("NOT_FORMED", "cluster")
    site.follow("CERTIFICATE_ENDING", "node-1", then=lambda: site.install("node-1"))

    site.operate("token", "issue", "it's", "--role", "viewer", "--days", 2)
    site.follow("CREDENTIAL_ENDING", "token viewer:it's")

    site.operate("pki", "revoke", "node-3", "--dir", f"{PLAN}/pki", "--yes")
    site.follow("NODE_REVOKED", "node-3", then=lambda: site.install("node-3"))
