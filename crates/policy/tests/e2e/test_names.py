"""Projects, pseudonyms, and names as people write them."""

import re

import pytest

from conftest import eventually


def apply(cluster, policy):
    (cluster.home / "policy.toml").write_text(policy)
    cluster.run("policy", "apply", "policy.toml", "--yes")


def imported(cluster, options, *flags, code=0):
    (cluster.home / "site.opt").write_text(options)
    return cluster.run("policy", "import", "site.opt", *flags, code=code)


def test_a_listed_project_is_required_and_all_views_add_up(cluster):
    cluster.license("fem", "--seats", 2, "--units", 100)
    apply(cluster, 'projects = ["Apollo"]\n[[require_project]]\nproducts = ["fem"]\n')
    for project, code in [("", 3), ("gemini", 3), ("Apollo", 0), ("apollo ", 0)]:
        env = cluster.env | {"TRINE_PROJECT": project}
        for command in ("run fem -- true", "units consume fem 5"):
            done = cluster.run(*command.split(), env=env, code=code)
            assert ("TRINE_PROJECT" in done.stderr) == bool(code)
    report = cluster.json("usage", "--summary", "--product", "fem")
    for view in ("products", "projects", "users", "machines", "months"):
        assert [(it["granted"], it["units"]) for it in report[view] if it["granted"]] == [(2, 10)]
    report = cluster.json("usage", "--summary", "--project", "APOLLO")
    assert sum(it["units"] for it in report["products"]) == 10


def test_pseudonyms_are_stable_and_leave_no_name(cluster):
    cluster.license("secret", "--seats", 1, "--units", 9, "--named-users", 5)
    env = cluster.env | {"TRINE_USER": "zelda", "TRINE_MACHINE": "zelda-pc"}
    for code in (0, 3):
        cluster.run("acquire", "secret", "--holder", "zelda-job", env=env, code=code)
    cluster.run("units", "consume", "secret", 1, env=env)
    key, by_user = ("--pseudonyms", "key"), ("--by", "user", "--product", "secret")
    for flags in ("--csv", "--json", "--summary --json", "--by machine --csv"):
        assert "zelda" in cluster.run("usage", *flags.split()).stdout
        assert "zelda" not in cluster.run("usage", *flags.split(), *key).stdout
    cluster.run("usage", "export", "hidden.history", *key)
    assert b"zelda" not in (cluster.home / "hidden.history").read_bytes()
    cluster.run("usage", "verify", "--file", "hidden.history")

    def name(*flags):
        return cluster.json("usage", *by_user, *flags)["users"][0]["name"]

    assert name(*key) == name("--file", "hidden.history") != name("--pseudonyms", "other-key")
    assert name(*key) in cluster.run("usage", "--json", *key).stdout


def test_invisible_characters_exempt_nobody(cluster):
    converted = imported(cluster, "EXCLUDE demo USER eve\u200b\n").stdout
    for policy in (converted, '[[deny]]\nusers = ["\u2060eve"]\n'):
        apply(cluster, policy)
        for user in ("eve", "e\u00adve"):
            cluster.run("run", "demo", "--user", user, "--", "true", code=3)


def test_an_import_asks_for_the_format_when_it_matters(cluster):
    options = "group design ann\nincludeall internet 10.1.*.*\ninclude cad group design\n"
    assert "--format" in imported(cluster, options, code=2).stderr
    imported(cluster, options, "--strict", "--format", "flexnet")
    assert "deny_borrow" in imported(cluster, "ROAM_MAX_DAYS -1 cad\n").stdout
    done = imported(cluster, "INCLUDE cad user ann _id=7\n", "--format", "rlm", code=2)
    assert "_id=7" in done.stderr


@pytest.mark.parametrize("user", ["jürgen", "CORP\\bob"])
def test_a_credential_names_any_login(cluster, user):
    pki = cluster.dir / "pki"
    before = set(pki.glob("*.key"))
    cluster.run("pki", "issue", "application", f"user={user}", "--dir", pki)
    (key,) = set(pki.glob("*.key")) - before
    env = cluster.app_env | {"TRINE_KEY": str(key), "TRINE_CERT": str(key.with_suffix(".pem"))}
    cluster.run("run", "demo", "--", "true", env=env)
    apply(cluster, f"[[deny]]\nusers = ['{user}']\n")
    cluster.run("run", "demo", "--", "true", env=env, code=3)
    cluster.run("pki", "revoke", f"application-user={user}", "--dir", pki)
    eventually(lambda: cluster.run("products", env=env, code=None).returncode == 5)


def test_a_user_on_three_machines_is_one_seat_in_every_view(cluster):
    cluster.license("viewer", "--seats", 2, "--counting", "per-user")
    for machine in "abc":
        cluster.run("acquire", "viewer", "--user", "ann", "--machine", machine, "--ttl", "1h")
    status = cluster.run("lmstat", "-f", "viewer").stdout
    assert re.search("Total of 1 licenses? in use", status) and status.count("    ann ") == 1
    assert "per-user" in cluster.run("license", "show", "viewer").stdout
