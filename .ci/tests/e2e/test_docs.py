"""The documentation site, and the manual's claims about the source."""

import json
import os
import re
import subprocess
from pathlib import Path

import pytest
from console_browser import new_tab
from playwright.sync_api import expect

from conftest import TRINE

pytest_plugins = ["console_browser"]

ROOT = Path(__file__).resolve().parents[3]


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    out = tmp_path_factory.mktemp("site")
    env = os.environ | {"PATH": f"{TRINE.parent}:{os.environ['PATH']}"}
    subprocess.run([ROOT / "deploy/site/build.py", out], env=env, check=True)
    return out


def test_every_link_and_anchor_exists(site):
    pages = [it for it in site.rglob("*.html") if it.name != "404.html"]
    readmes = subprocess.check_output(["git", "ls-files", "*README.md"], cwd=ROOT, text=True)
    check = ["lychee", "--offline", "--include-fragments", "--no-progress"]
    subprocess.run([*check, *pages, *readmes.split()], cwd=ROOT, check=True)


def test_the_reference_has_every_command(site, tmp_path):
    subprocess.run([TRINE, "man", tmp_path], check=True)
    reference = "".join(it.read_text() for it in site.glob("commands/*.html"))
    names = [it.stem for it in tmp_path.iterdir()] + ["trine-portal-serve"]
    assert len(names) > 100 and not [it for it in names if f'id="{it}"' not in reference]


@pytest.mark.parametrize(
    "words,page", [("--function-fuel", "trine-portal serve"), ("NO_SEAT_FREE", "Errors")]
)
def test_a_search_finds_flags_and_errors(site, chromium, words, page):
    with new_tab(chromium, None) as tab:
        tab.goto((site / "index.html").as_uri())
        tab.get_by_label("Toggle Searchbar").click()
        tab.get_by_role("searchbox").press_sequentially(words)
        tab.locator("#mdbook-searchresults a", has_text=page).first.click()
        expect(tab.locator("main")).to_contain_text(words)


def test_the_tests_of_the_guarantees_exist():
    page = (ROOT / "docs/guarantees.md").read_text()
    tests = re.findall(r"\[`(\w+)`\]\(\.\./(.*?)\)", page)
    assert len(tests) >= page.count("\n## ")
    for name, file in tests:
        assert re.search(rf"(fn|def) {name}\(", (ROOT / file).read_text()), name


def test_crates_depend_only_on_those_after_them_in_the_architecture():
    diagram = (ROOT / "docs/internals/architecture.md").read_text().split("```")[1]
    order = [name for line in diagram.splitlines() for name in line[17:].strip("-").split()]

    def name(directory):
        return str(Path(directory).resolve().relative_to(ROOT)).removeprefix("crates/")

    metadata = ["cargo", "metadata", "--no-deps", "--offline", "--format-version=1"]
    uses = {
        name(Path(crate["manifest_path"]).parent): {
            name(it["path"]) for it in crate["dependencies"] if "path" in it and it["kind"] != "dev"
        }
        for crate in json.loads(subprocess.check_output(metadata, cwd=ROOT))["packages"]
    }
    assert set(order) == set(uses) - {"benches", "chaos-tests", "ledger-model"}
    reaches = {}
    for crate in reversed(order):
        assert uses[crate] <= set(reaches), crate
        reaches[crate] = uses[crate].union(*(reaches[it] for it in uses[crate]))
    apart = {"node", "balancer", "client"}
    assert not any(reaches[it] & apart for it in apart) and "ledger" not in reaches["client"]
    assert reaches["ledger"] == {"license"}
