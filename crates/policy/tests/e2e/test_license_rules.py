"""A site with Standard and Premium: rules that name a license, and the second year."""

import json
import urllib.request
from datetime import UTC, datetime, timedelta

from conftest import eventually

NOW = datetime.now(UTC)


def day(days):
    return (NOW + timedelta(days=days)).strftime("%Y-%m-%d")


def sell(cluster, product, code, tmr, *terms):
    return cluster.license(product, "--product-code", code, "--tmr-id", tmr, *terms)["license"]


def found(cluster, code):
    findings = cluster.json("cluster", "doctor", code=None)["findings"]
    return [it for it in findings if it["code"] == code]


def test_premium_is_kept_for_its_group(own_cluster):
    site = own_cluster
    standard = sell(site, "cad", 70, 1, "--seats", 1)
    premium = sell(site, "cad", 70, 2, "--seats", 2, "--feature-map", 3, "--expiration", day(10))
    (site.home / "cad.opt").write_text('GROUP design ann\nINCLUDE "cad SIGN=AB" GROUP design\n')
    assert "--license" in site.run("policy", "import", "cad.opt", code=2).stderr
    mapping = ("--license", f"cad:SIGN=AB={premium}")
    site.run("policy", "import", "cad.opt", *mapping, "-o", "policy.toml")
    assert site.json("policy", "apply", "policy.toml")["warnings"] == []
    (site.home / "shown.toml").write_text(site.run("policy", "show").stdout)
    assert not site.json("policy", "apply", "shown.toml")["applied"]

    explained = site.json("policy", "explain", "cad", "--user", "bob")
    assert explained["allowed"] and explained["denied_licenses"] == [premium]
    why = site.json("why", "cad", "--user", "bob", "--features", 2, code=3)
    assert why["reason"] == "POLICY_DENIED" and premium in why["message"]
    assert site.json("acquire", "cad", "--user", "bob")["license"] == standard
    refused = site.run("--json", "acquire", "cad", "--user", "cy", code=3)
    assert json.loads(refused.stderr)["error"]["reason"] == "NO_SEAT_FREE"
    assert site.json("acquire", "cad", "--user", "ann")["license"] == premium

    assert not found(site, "POLICY_LICENSE_OUTDATED")
    successor = sell(site, "cad", 70, 3, "--seats", 2, "--feature-map", 3, "--activation", day(10))
    assert successor in found(site, "POLICY_LICENSE_OUTDATED")[0]["what"]
    site.run("license", "remove", premium, "--yes")
    warnings = site.json("policy", "check", "policy.toml")["warnings"]
    assert f"{premium} is not installed" in warnings[0]["message"]


def test_a_product_shows_its_next_loss_until_successors_cover_it(cluster):
    def loss():
        return cluster.json("products", "fem")["products"][0]["next_loss"]

    def is_warned():
        return any(annual in it["about"] for it in found(cluster, "LICENSE_EXPIRING"))

    def has_series():
        node = next(it for it in cluster.ready["servers"] if it["server"] == cluster.leader())
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with opener.open(f"http://{node['health']}/metrics") as reply:
            return f'license_remaining_seconds{{license="{annual}"' in reply.read().decode()

    sell(cluster, "fem", 71, 1, "--seats", 4)
    annual = sell(cluster, "fem", 71, 2, "--seats", 2, "--expiration", day(10))
    assert eventually(loss) == {"date": f"{day(10)}T00:00:00Z", "seats": 2}
    assert f"{day(9)} 23:59:59 UTC (2 seats)" in cluster.run("products", "fem").stdout

    sell(cluster, "fem", 71, 3, "--seats", 2, "--activation", day(11))
    sell(cluster, "fem", 71, 4, "--seats", 1, "--activation", day(10))
    eventually(lambda: loss()["seats"] == 1)
    assert is_warned() and has_series()

    sell(cluster, "fem", 71, 5, "--seats", 1, "--activation", day(9))
    eventually(lambda: loss() is None)
    assert not is_warned() and not has_series()
