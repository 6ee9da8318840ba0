"""The API against the OpenAPI document of 0.1.5. Needs oasdiff; `.ci/full api` runs it."""

import gzip
import json
import subprocess
from pathlib import Path

import pytest
from portal_fixtures import Portal

RELEASED = Path(__file__).parents[3] / "cli/tests/fixtures/0.1.5/portal.openapi.json.gz"


@pytest.fixture
def document(tmp_path):
    with Portal(tmp_path) as portal:
        return portal.api.get("openapi.json")


def breaks(document, folder):
    (folder / "old.json").write_bytes(gzip.decompress(RELEASED.read_bytes()))
    (folder / "new.json").write_text(json.dumps(document))
    command = ["oasdiff", "breaking", "old.json", "new.json", "--format", "json"]
    command += ["--severity-levels", Path(__file__).with_name("oasdiff-levels.txt")]
    found = json.loads(subprocess.check_output(command, cwd=folder))
    return [f"{it['operation']} {it['path']}: {it['text']} ({it['id']})" for it in found]


def test_the_api_keeps_what_the_release_offered(document, tmp_path):
    assert breaks(document, tmp_path) == []


def test_the_comparison_finds_a_removed_route_and_field(document, tmp_path):
    del document["paths"]["/v1/audit-log"]
    del document["components"]["schemas"]["Product"]["properties"]["royalty"]
    found = str(breaks(document, tmp_path))
    assert "/v1/audit-log" in found and "royalty" in found
