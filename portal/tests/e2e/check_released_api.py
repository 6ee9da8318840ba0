"""The API against each release's OpenAPI document. Needs oasdiff; `.ci/full api` runs it."""

import gzip
import json
import subprocess
from pathlib import Path

import pytest
from portal_fixtures import Portal

FIXTURES = Path(__file__).parents[3] / "cli/tests/fixtures"


@pytest.fixture
def document(tmp_path):
    with Portal(tmp_path) as portal:
        return portal.api.get("openapi.json")


def breaks(released, document, folder):
    (folder / "old.json").write_bytes(gzip.decompress(released.read_bytes()))
    (folder / "new.json").write_text(json.dumps(document))
    command = ["oasdiff", "breaking", "old.json", "new.json", "--format", "json"]
    command += ["--severity-levels", Path(__file__).with_name("oasdiff-levels.txt")]
    found = json.loads(subprocess.check_output(command, cwd=folder))
    return [f"{it['operation']} {it['path']}: {it['text']} ({it['id']})" for it in found]


def test_the_api_keeps_what_each_release_offered(document, tmp_path):
    # Release 0.1.0 had no portal.
    releases = [it for it in FIXTURES.glob("[0-9]*") if it.name != "0.1.0"]
    assert releases
    for released in (it / "portal.openapi.json.gz" for it in releases):
        assert breaks(released, document, tmp_path) == [], released


def test_the_comparison_finds_a_removed_route_and_field(document, tmp_path):
    del document["paths"]["/v1/audit-log"]
    del document["components"]["schemas"]["Product"]["properties"]["royalty"]
    found = str(breaks(FIXTURES / "0.1.2/portal.openapi.json.gz", document, tmp_path))
    assert "/v1/audit-log" in found and "royalty" in found
