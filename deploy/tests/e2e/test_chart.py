"""Checks of the Helm chart that need no API server."""

import subprocess

import pytest
from control_plane import CHART


@pytest.mark.parametrize(
    ("values", "message"),
    [
        ("replicas=5", "replicas"),
        ("node.ids={1,2}", "minItems"),
        ("serviceAccounts.allow.cad=cad", "does not match"),
        ("agent.tokenSeconds=60", "600"),
        ("external.hosts={licenses.test}", "--set-file external.ca"),
        ("external.hosts={licenses.test},external.ca=ca.pem", "--set-file external.ca"),
        ("console.url=https://licenses.test", "console.oidc.issuer"),
    ],
)
def test_wrong_values_are_refused(values, message):
    command = ["helm", "template", CHART, "--set", values]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode and message in done.stderr


def test_the_chart_passes_lint():
    subprocess.run(["helm", "lint", "--strict", CHART], check=True)
