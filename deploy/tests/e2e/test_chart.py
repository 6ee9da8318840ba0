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
        ("serviceAccounts.keysUrl=https://eks.test/id/1/keys", "needs serviceAccounts.issuer"),
    ],
)
def test_wrong_values_are_refused(values, message):
    command = ["helm", "template", CHART, "--set", values]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode and message in done.stderr


def test_keys_outside_the_api_server_are_fetched_without_its_token_and_ca():
    issuer = "https://eks.test/id/1"
    values = f"serviceAccounts.issuer={issuer},serviceAccounts.keysUrl={issuer}/keys"
    command = ["helm", "template", CHART, "-s", "templates/node-config.yaml", "--set", values]
    table = subprocess.check_output(command, text=True).split("[[clusters]]")[1].split("[")[0]
    assert [line.strip() for line in table.strip().splitlines()] == [
        'audience = "trine"',
        f'issuer = "{issuer}"',
        f'keys_url = "{issuer}/keys"',
    ]


def test_the_chart_passes_lint():
    subprocess.run(["helm", "lint", "--strict", CHART], check=True)
