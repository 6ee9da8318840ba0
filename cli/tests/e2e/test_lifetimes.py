"""Certificates last as long as their CA, unless the site asks for less."""

import json
import tempfile
from contextlib import ExitStack, contextmanager
from pathlib import Path

import test_plan
from test_credentials import Aged
from test_plan import NODES

from conftest import eventually

site, vendor = test_plan.site, test_plan.vendor

CENTURY = 36_500


def days(site, folder="cluster/pki"):
    """The days that each current certificate has left, rounded up."""
    rows = site.json("pki", "list", "--dir", folder)["certificates"]
    return {row["name"]: round(row["days_left"] + 1, -1) for row in rows}


@contextmanager
def planned(day, *flags):
    with tempfile.TemporaryDirectory(prefix="trine-") as home, ExitStack() as stack:
        yield Aged(Path(home), stack, day, flags)


def move_to(site, day):
    """Restarts the nodes with the clock of that day, which later commands have too."""
    for node in NODES:
        site.stop(node)
    site.env = site.on(day)
    site.bare_env = {name: it for name, it in site.env.items() if name != "TRINE_CONTEXT"}
    for node in NODES:
        site.restart(node)


def run_a_job(site, credentials="cluster/app.credentials"):
    site.using(credentials, "run", "cad", "--wait", "60s", "--", "true")


def test_pki_commands_issue_until_the_end_of_the_ca(site):
    """The chart's create-secrets, compose and the manual installation use these."""
    site.run("pki", "init")
    site.run("pki", "init", "--dir=short", "--days=500")
    for folder, end in [("pki", CENTURY), ("short", 500)]:
        for whom in ["node 1", "operator a", "application b", "viewer c", "backup d", "enroller"]:
            site.run("pki", "issue", *whom.split(), "--dir", folder)
        assert set(days(site, folder).values()) == {end}
    issue = ("pki", "issue", "operator", "guest", "--dir=short")
    site.run(*issue, "--days=30")
    assert days(site, "short")["operator-guest"] == 30
    too_long = site.json(*issue, "--days=900", "--force")["expires"]
    assert too_long == site.json("pki", "renew", "node-1", "--dir=short")["renewed"][0]["expires"]


def test_a_plan_keeps_the_lifetime_that_the_site_asks_for(site):
    site.plan()
    site.run("cluster", "credentials", "farm")
    assert set(days(site).values()) == {CENTURY}

    site.plan({"--days": 90})
    site.run("cluster", "plan", "--offline")
    site.run("cluster", "credentials", "desk")
    site.run("pki", "issue", "viewer", "grafana", "--dir=cluster/pki")
    site.run("pki", "renew", "node-1", "--dir=cluster/pki")
    site.run("cluster", "credentials", "farm", "--days=30")
    others = {name: left for name, left in days(site).items() if left != 90}
    assert others == {"ca": CENTURY, "application-farm": 30}

    site.plan({"--days": CENTURY})
    assert days(site)["node-1"] == CENTURY
    assert "days" not in json.loads((site.dir / "plan.json").read_text())
    external = site.plan({"--dir": "other", "--ca": "cluster/pki/ca.pem", "--days": 90}, code=2)
    assert "your own CA" in external.stderr and not (site.home / "other").exists()


def test_a_planned_cluster_works_after_twelve_years_and_so_does_its_next_ca():
    with planned(0) as site:
        site.run("cluster", "credentials", "farm")
        move_to(site, 12 * 365)
        run_a_job(site)
        # A request needs the containers' certificates.
        site.request = site.json("license", "request", "--force")
        site.license("cam", "--seats", 1)
        assert "ENDING" not in site.run("--json", "cluster", "doctor", code=None).stdout

        site.run("cluster", "credentials", "contractor", "--days=30")
        site.run("cluster", "rotate-ca", "--wait=0s", code=4)
        others = {name: left for name, left in days(site).items() if left != CENTURY}
        assert others == {"application-contractor": 30}


def test_autorenew_covers_a_plan_of_less_than_a_year():
    with planned(-80, "--days=90") as site:
        assert site.autorenew() == {*NODES, "operator-admin", "application-app"}


def test_the_upgrade_step_repairs_a_plan_of_one_year_even_after_its_end():
    with planned(-300, "--days=365") as site:
        # As release 0.1.5 wrote it.
        spec = json.loads((site.dir / "plan.json").read_text())
        del spec["days"]
        (site.dir / "plan.json").write_text(json.dumps(spec))
        move_to(site, 66)
        assert site.using("cluster/app.credentials", "products", code=None).returncode

        site.run("pki", "renew", "--dir=cluster/pki", "--expiring-within=366d")
        site.run("cluster", "plan")
        for node in NODES:
            site.install(node)
        move_to(site, 5 * 365)
        run_a_job(site)
        eventually(lambda: site.run("cluster", "status", code=None).returncode == 0)
