"""Idle seats, holders, alternatives and projects, through the nodes' gRPC calls in JSON."""

import base64
import os

import pytest
import requests

from conftest import eventually

POLICY = """
[[idle]]
products = ["cad", "guarded"]
timeout = "1s"

[[max_ttl]]
products = ["cad"]
ttl = "10m"

[[show_holders]]
users = ["bob"]
"""


def call(cluster, method, body):
    """The reply or the refusal, from whichever server gives one."""

    def ask():
        for host in cluster.hosts:
            url = f"https://{host.replace('127.0.0.1', 'localhost')}/trine.{method}"
            try:
                reply = requests.post(
                    url, json=body, cert=cluster.application, verify=cluster.ca, timeout=30
                )
            except requests.ConnectionError:
                continue
            if reply.status_code < 502 and reply.json().get("reason") != "OVERLOADED":
                print(method, reply.json())  # Shown if the test fails.
                return reply.json()
        return None

    return eventually(ask)


class Lease:
    def __init__(self, cluster, product, user, wait_ms=0, **fields):
        self.cluster, self.id = cluster, base64.b64encode(os.urandom(16)).decode()
        now = int(call(cluster, "v1.Licensing/Clock", {}).get("clusterTimeMs", 0))
        request = {"lease": self.id, "product": product, "ttl_ms": 86_400_000}
        request |= {"not_after_ms": now + 50_000, "wait_until_ms": wait_ms and now + wait_ms}
        self.body = {"request": request, "requester": {"user": user, "machine": f"{user}-pc"}}
        self.body |= fields
        self.acquire()

    def acquire(self):
        self.reply = call(self.cluster, "v2.Licensing/Acquire", self.body)
        self.granted = self.reply.get("reply", {}).get("granted")
        return self.granted

    def ticket(self):
        return {"lease": self.id, "token": self.granted["token"]}

    def renew(self, idle_ms=0):
        body = {"request": self.ticket(), "idle_ms": idle_ms}
        return call(self.cluster, "v2.Licensing/Renew", body)

    def release(self):
        assert "envelope" in call(self.cluster, "v1.Licensing/Release", self.ticket())


@pytest.fixture(scope="module", autouse=True)
def site(cluster):
    for product in ("cad", "pro", "lite"):
        cluster.license(product, "--seats", 1)
    (cluster.home / "policy.toml").write_text(POLICY)
    cluster.run("policy", "apply", "policy.toml")


def test_an_update_keeps_the_vendors_minimum_idle_timeout(cluster):
    cluster.license("guarded", "--seats", 1, "--min-idle-timeout", "30m")
    update = cluster.issue("guarded", "--seats", 2)
    assert "minimum idle timeout" in cluster.run("vendor", "inspect", update).stdout
    cluster.run("license", "install", update)
    lease = Lease(cluster, "guarded", "eve")
    assert eventually(lambda: lease.renew()["details"])["idleTimeoutMs"] == "1800000"
    cluster.license("guarded", "--min-idle-timeout", "none")
    eventually(lambda: lease.renew().get("details", {}).get("idleTimeoutMs") == "1000")
    lease.release()


def test_only_those_whom_the_policy_allows_see_the_holders(cluster):
    held = Lease(cluster, "pro", "ann")

    def holders(user):
        body = {"product": "pro", "requester": {"user": user}}
        return call(cluster, "v2.Catalog/Holders", body)

    (holder,) = eventually(lambda: holders("bob").get("holders"))
    assert (holder["user"], holder["machine"]) == ("ann", "ann-pc")
    assert holders("eve")["reason"] == "POLICY_DENIED"
    eventually(lambda: "held by ann on ann-pc" in Lease(cluster, "pro", "bob").reply["message"])
    assert Lease(cluster, "pro", "eve").reply["message"] == "the one seat of pro is taken"
    held.release()


@pytest.mark.parametrize(
    ("fields", "words"),
    [
        ({"project": "a\nb"}, "project"),
        ({"alternatives": [{"product": "pro"}]}, "remove the repeated alternative"),
        ({"alternatives": [{"product": f"p{n}"} for n in range(8)]}, "at most 7"),
        ({"alternatives": [{"product": "lite"}], "more": [{"product": "cad"}]}, "several"),
    ],
)
def test_a_bad_request_is_refused(cluster, fields, words):
    reply = Lease(cluster, "pro", "ann", **fields).reply
    assert reply["reason"] == "INVALID" and words in reply["message"]


def test_the_proof_is_that_of_the_granted_alternative(cluster):
    proved = ("acquire", "none", "--or", "lite", "--vendor-root", cluster.vendor_root)
    granted = cluster.json(*proved, "--ttl", "10m")
    assert granted["product"] == "lite"
    refused = cluster.run(*proved, code=3).stderr
    assert "the one seat of lite is taken; no alternative" in refused


@pytest.mark.failover
def test_an_idle_seat_goes_to_a_waiter_for_alternatives_after_a_failover(cluster):
    idle, busy = Lease(cluster, "cad", "Ann", project="bridge"), Lease(cluster, "pro", "ann")
    granted = idle.granted
    assert int(granted["deadlineMs"]) - int(granted["granted"]["stampMs"]) == 600_000
    eventually(lambda: idle.renew(idle_ms=3_600_000).get("reason") == "SEAT_IDLE")
    cluster.kill_leader()
    assert idle.renew(idle_ms=3_600_000)["reason"] == "SEAT_IDLE"

    seats = cluster.json("seats", "--user", "ANN")["seats"]
    facts = [(seat["product"], seat["project"], seat["reclaiming"]) for seat in seats]
    assert facts == [("cad", "bridge", True), ("pro", None, False)]
    table = cluster.run("seats", "--machine", "ann-pc").stdout
    assert all(words in table for words in ("idle for", "being reclaimed", "bridge"))

    waiter = Lease(cluster, "pro", "bob", wait_ms=600_000, alternatives=[{"product": "cad"}])
    assert waiter.reply["reply"]["queued"]["position"] == 1
    idle.release()
    assert waiter.acquire()["product"] == "cad"
    busy.release()
    assert waiter.acquire()["product"] == "cad"
    assert cluster.json("seats", "pro")["seats"] == []

    cluster.run("seats", "revoke", waiter.granted["token"])
    assert waiter.renew()["reason"] == "SEAT_REVOKED"
    waiter.release()
    assert cluster.json("seats", "cad")["seats"] == []
    cluster.run("usage", "verify")
