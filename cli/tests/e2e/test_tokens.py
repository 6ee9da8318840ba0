"""Token pools, the licensee and custom fields, on a real cluster."""

import json
import re
import shutil
import subprocess

import pytest
import requests

from conftest import TRINE, OnOwnCluster, eventually


def used(cluster):
    return {it["name"]: it["used"] for it in cluster.json("products")["products"] if it["used"]}


@pytest.fixture
def pin(cluster, tmp_path):
    cluster.env["TRINE_BORROW_DIR"] = str(tmp_path / "borrowed")
    return "--vendor-root", cluster.vendor_root


class TestPriceChange(OnOwnCluster):
    def test_a_proved_holder_outlasts_a_price_change_and_is_listed_and_reported(self, cluster, pin):
        cluster.license("tokens", "--seats", 30, "--price", "draw=10,solver=25")
        job = cluster.start(
            "run",
            "draw",
            "--count",
            2,
            "--ttl",
            "4s",
            "--user",
            "ann",
            *pin,
            "--",
            "cat",
            stdin=subprocess.PIPE,
        )
        eventually(lambda: used(cluster) == {"draw": 2, "tokens": 20})
        refused = cluster.run("run", "solver", "--", "true", code=3).stderr
        assert "a seat of solver takes 25 from tokens, where 20 of 30 are in use" in refused
        waiter = cluster.start("run", "solver", "--wait", "60s", *pin, "--", "sleep", 6)
        eventually(lambda: "queued" in cluster.run("lmstat", "-f", "solver").stdout)
        (seat,) = cluster.json("seats", "tokens")["seats"]
        assert (seat["count"], seat["paid_for"]) == (20, "draw")
        (seat,) = cluster.json("seats")["seats"]
        assert (seat["product"], seat["count"], seat["tokens"]) == ("draw", 2, {"tokens": 20})
        status = cluster.run("lmstat", "-a").stdout
        # The free tokens are held back for the waiter, so a scheduler must not count on them.
        assert "Users of draw:  (Total of 3 licenses issued;  Total of 3 licenses in use)" in status
        assert status.count("    ann ") == 2

        cluster.license("tokens", "--price", "draw=30,solver=5")
        assert waiter.wait(60) == 0
        assert job.communicate("running\n", timeout=60)[0] == "running\n" and job.returncode == 0
        rows = cluster.json("usage", "--by", "token")["tokens"]
        assert {it["name"]: it["peak_seats"] for it in rows} == {"draw": 20, "solver": 5}
        (user,) = cluster.json("usage", "--by", "user", "--product", "draw")["users"]
        assert (user["name"], user["peak_seats"]) == ("ann", 2)
        records = cluster.run("usage", "--csv", "--details").stdout.splitlines()
        assert any(",released," in it and ",draw," in it for it in records)

        (cluster.home / "policy.toml").write_text("deny = [{ products = 'tokens', users = 'bob' }]")
        cluster.run("policy", "apply", "policy.toml")
        for user, code in (("ann", 0), ("bob", 3)):
            cluster.run("run", "draw", "--user", user, "--", "true", code=code)
            assert cluster.json("policy", "explain", "draw", "--user", user)["allowed"] == (
                code == 0
            )


class TestSharedPool(OnOwnCluster):
    def test_limits_and_views_speak_of_the_pool(self, cluster, pin):
        cluster.license("tokens", "--seats", 100, "--price", "draw=10,solver=25", "--borrow", "7d")
        cluster.license("plot", "--seats", 1)
        (cluster.home / "policy.toml").write_text(
            "unborrowable = [{ products = ['draw', 'solver'], seats = 1 }]\n"
            "reserve = [{ products = 'solver', users = 'eve', seats = 1 }]\n"
        )
        cluster.run("policy", "apply", "policy.toml", "--yes")

        def lmstat(product):
            """The count in use, and the reservations. With the holders, they add up to it."""
            text = cluster.run("lmstat", "-f", product).stdout
            everything = cluster.run("lmstat", "-a").stdout
            rows = re.findall(r"^\t((\d+) RESERVATIONs? for \w+ (\w+)) \(", text, re.MULTILINE)
            assert all(row in everything for row, _, _ in rows)
            (shown,) = re.findall(r"Total of (\d+) licenses in use", text)
            return int(shown), {name: int(count) for _, count, name in rows}

        assert lmstat("tokens") == (25, {"users_of_tokens": 25})
        assert lmstat("draw") == (3, {"users_of_tokens": 3})
        assert lmstat("solver") == (1, {"eve": 1})
        assert lmstat("plot") == (0, {})

        (cluster.home / "policy.toml").write_text(
            "unborrowable = [{ products = ['draw', 'solver'], seats = 1 }]\n"
            "show_holders = [{ products = ['tokens', 'draw'] }]\n"
        )
        cluster.run("policy", "apply", "policy.toml", "--yes")
        cluster.run("borrow", "solver", "--count", 3, "--for", "1d", "--user", "ann", *pin)
        refused = cluster.run("borrow", "draw", "--for", "1d", *pin, code=3).stderr
        assert "keeps 1 of the seats of solver from being borrowed" in refused

        cluster.run("acquire", "solver", "--ttl", "1h")
        assert lmstat("draw") == (10, {"users_of_tokens": 10})
        for user in range(12):
            refused = cluster.run("acquire", "draw", "--user", f"user-{user}", code=3).stderr
        assert "too few tokens are free for draw; a seat of draw takes 10 from tokens" in refused
        assert "(75 tokens, borrowed)" in refused
        why = json.loads(cluster.run("--json", "why", "draw:2", code=3).stdout)
        assert why["reason"] == "NO_SEAT_FREE"
        assert "too few tokens are free for 2 seats of draw" in why["message"]
        assert "all 4 seats of solver" in cluster.run("acquire", "solver", code=3).stderr
        assert "10 without available tokens" in cluster.run("products", "draw").stdout
        assert "products tokens --holders" in cluster.run("products", "draw", "--holders").stdout

        (pool,) = cluster.json("usage", "--by", "product", "--product", "tokens")["products"]
        assert pool["denial_reasons"]["no_seat_free"] >= 12
        assert pool["seats_p99"] > pool["capacity"]
        (draw,) = cluster.json("usage", "--by", "product", "--product", "draw")["products"]
        assert draw["pools"] == ["tokens"]


def test_a_proved_job_takes_seats_and_tokens_and_outlasts_its_own_license(cluster, pin):
    cluster.license("credits", "--seats", 50, "--price", "fem=10")
    cluster.license("fem", "--seats", 2)
    job = cluster.start("run", "fem:5", "--ttl", "4s", *pin, "--", "cat", stdin=subprocess.PIPE)
    eventually(lambda: used(cluster).get("credits") == 30)
    (own,) = (it for it in cluster.json("license", "list")["licenses"] if it["product"] == "fem")
    cluster.run("license", "remove", own["id"], "--yes")
    eventually(lambda: used(cluster).get("credits") == 50)
    # The job accepts the proofs of the moved lease for longer than its TTL.
    (moved,) = cluster.json("seats", "fem")["seats"]
    later = moved["until_ms"] + 8_000
    eventually(lambda: cluster.json("seats", "fem")["seats"][0]["until_ms"] > later)
    assert cluster.json("seats", "fem")["seats"][0]["seat"] == moved["seat"]
    assert job.communicate("running\n", timeout=60)[0] == "running\n" and job.returncode == 0


def test_a_top_up_without_prices_is_reported(cluster):
    cluster.license("points", "--seats", 10, "--price", "flow=10")
    cluster.license("points", "--seats", 10, "--tmr-id", 2)
    findings = json.loads(cluster.run("--json", "cluster", "doctor", code=None).stdout)["findings"]
    assert "TOKENS_UNPRICED" in [it["code"] for it in findings]


def test_the_longest_price_list_is_proved(cluster, pin):
    names = [f"{number:064}" for number in range(200)]
    cluster.license("all", "--seats", 1, "--price", ",".join(f"{it}=1" for it in names))
    cluster.run("run", names[-1], *pin, "--", "true")


def test_tokens_open_only_the_granted_products_files_also_when_borrowed(cluster, pin):
    for name in ("mesh", "plot"):
        keys = "--dir", cluster.dir / "vendor", "--product", name
        cluster.run("vendor", "protect", shutil.which("echo"), *keys, "-o", name)
    cluster.license(
        "suite",
        "--seats",
        4,
        "--price",
        "mesh=3,plot=1,art=1",
        "--borrow",
        "7d",
        "--borrow-content",
        "yes",
    )
    program = *pin, "--protected", "--", cluster.home / "mesh", "hi"
    assert cluster.run("run", "mesh", *program).stdout == "hi\n"
    for other in ("plot", "suite"):
        assert cluster.run("run", other, *program, code=None).stdout == ""

    assert cluster.json("borrow", "mesh", "--for", "1d", *pin)["count"] == 1
    cluster.license("suite", "--price", "mesh=4")
    cluster.run("borrow", "mesh", "--for", "2d", "--extend", *pin)
    assert used(cluster)["suite"] == 4
    offline = "unshare", "--map-root-user", "--net", TRINE, "run", "mesh", *program
    assert subprocess.check_output(offline, env=cluster.env) == b"hi\n"
    cluster.run("return", "mesh")
    assert "suite" not in used(cluster)


def test_an_update_keeps_the_licensee_and_other_fields(cluster, pin):
    cluster.license(
        "mixer",
        "--seats",
        3,
        "--licensee",
        "Müller AG",
        "--field",
        "channels=8",
        "--field",
        "old=1",
    )
    cluster.license("mixer", "--field", "old=", "--field", "mode=a=b")
    for flags in ((), pin):
        shown = cluster.run(
            "run", "mixer", *flags, "--", "printenv", "TRINE_LICENSEE", "TRINE_FIELDS"
        )
        assert shown.stdout == "Müller AG\nchannels=8\nmode=a=b\n\n"
    url = f"https://{cluster.hosts[0].replace('127.0.0.1', 'localhost')}/v1/leases"
    tls = {"cert": cluster.application, "verify": cluster.ca, "timeout": 30}
    lease = requests.post(url, json={"product": "mixer"}, **tls).json()
    assert (lease["licensee"], lease["fields"]["channels"]) == ("Müller AG", "8")
    assert requests.delete(f"{url}/{lease['id']}", **tls).ok
