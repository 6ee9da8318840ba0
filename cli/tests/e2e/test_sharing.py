"""Idle seats, revocation, holders, alternatives and projects, with one node down."""

import json
import os
import pty
import socket
import subprocess
import sys
import threading
from pathlib import Path

import pytest
import requests
from agent_support import Agent, seats, tokens
from local_support import User, Vendor

from conftest import TRINE, eventually

POLICY = """
[[idle]]
products = ["editor"]
timeout = "3s"

[[idle]]
products = ["window", "shell", "busy", "web"]
timeout = "1s"

[[idle]]
products = ["polite", "recalled"]
timeout = "1s"
only_if_waiting = true

[[max_ttl]]
products = ["capped"]
ttl = "4s"

[[show_holders]]
products = ["pro"]
users = ["ann"]
"""
SINGLE = ["editor", "window", "shell", "polite", "recalled", "web", "capped", "pro"]
# Counts the lines that it gets from standard input or a socket, and saves on SIGTERM.
EDITOR = """
import os, signal, socket, sys
signal.signal(signal.SIGTERM, lambda *_: sys.exit(print("saved")))
events = sys.stdin
if sys.argv[1:]:
    display = socket.socket(socket.AF_UNIX)
    display.connect(sys.argv[1])
    events = display.makefile()
print(os.getpid())
for number, _ in enumerate(events, 1):
    print(number)
"""
IDLE = ["--idle-cpu", 20, "--ttl", "1h"]


@pytest.fixture(scope="module", autouse=True)
def site(cluster):
    rows = ["product,seats", *(f"{product},1" for product in SINGLE), "busy,2", "basic,2"]
    (cluster.home / "products.csv").write_text("\n".join(rows))
    cluster.run(
        *("vendor", "issue", "--dir", cluster.dir / "vendor", "--from", "products.csv"),
        *("--request", cluster.request["request"], "--borrow", "1d", "-o", "all.license"),
        *("--ca-fingerprint", cluster.request["ca_fingerprint"]),
    )
    cluster.run("license", "install", "all.license")
    (cluster.home / "policy.toml").write_text(POLICY)
    cluster.run("policy", "apply", "policy.toml")
    with cluster.frozen("node-2" if cluster.leader() == "node-1" else "node-1"):
        yield


@pytest.fixture(scope="module")
def agent(cluster):
    return Agent(cluster, "agent")


@pytest.fixture(params=["node", "agent"])
def api(request, cluster, agent):
    def send(status, method, path, body=None):
        if request.param == "agent":
            return agent.call(status, method, f"/v1/{path}", body, tcp=True)
        url = f"https://{cluster.hosts[0].replace('127.0.0.1', 'localhost')}/v1/{path}"
        tls = {"verify": cluster.ca, "cert": cluster.application}
        reply = requests.request(method, url, json=body, timeout=60, **tls)
        assert status in (None, reply.status_code), reply.text
        return reply.json() if reply.content else None

    return send


class Editor:
    def __init__(self, cluster, *flags, args=(), stdin=subprocess.PIPE, **options):
        command = ["run", *flags, "--", sys.executable, "-uc", EDITOR, *args]
        self.process = cluster.start(*command, stdin=stdin, stderr=subprocess.PIPE, **options)
        # Ends a read that would hang.
        watchdog = threading.Timer(120, self.process.kill)
        watchdog.start()
        cluster.stack.callback(watchdog.cancel)
        cluster.stack.callback(self.process.kill)
        self.pid = int(self.process.stdout.readline())

    def is_stopped(self):
        return Path(f"/proc/{self.pid}/stat").read_text().rsplit(") ")[-1].startswith("T")

    def says(self, text):
        assert any(text in line for line in self.process.stderr), text

    def type(self):
        print(file=self.process.stdin, flush=True)

    def output(self):
        return self.process.stdout.readline().strip()


def take(cluster, *wish):
    return cluster.json("acquire", *wish, "--ttl", "1h")


def release(cluster, *leases):
    for lease in leases:
        cluster.run("release", lease["lease"], "--token", lease["token"])


def refusal(cluster, *args, code=3):
    return json.loads(cluster.run("--json", *args, code=code).stderr.splitlines()[-1])["error"]


def history(cluster, product):
    return cluster.run("usage", "--product", product, "--csv", "--details").stdout


def test_an_idle_job_is_stopped_and_keeps_its_work_until_it_has_a_seat_again(cluster):
    editor = Editor(cluster, "editor", *IDLE, "--wait", "1s", "--vendor-root", cluster.vendor_root)
    editor.type()
    assert editor.output() == "1"
    editor.says("the job is idle")
    other = take(cluster, "editor", "--wait", "1m")
    assert editor.is_stopped()

    editor.type()
    editor.says("place 1 of 1")
    assert editor.is_stopped()
    release(cluster, other)
    assert editor.output() == "2"
    assert "reclaimed" in history(cluster, "editor")

    editor.says("the idle job is stopped")
    editor.process.terminate()
    assert (editor.output(), editor.process.wait(60)) == ("saved", 0)
    assert seats(cluster, "editor") == []


def test_an_event_from_the_display_continues_a_job_and_it_saves_without_a_free_seat(cluster):
    path = cluster.home / "display"
    with socket.create_server(str(path), family=socket.AF_UNIX) as display:
        editor = Editor(cluster, "window", *IDLE, args=[path], stdin=subprocess.DEVNULL)
        with display.accept()[0] as events:
            eventually(lambda: not seats(cluster, "window"))
            events.sendall(b"click\n")
            assert editor.output() == "1"

            other = take(cluster, "window", "--wait", "1m")
            editor.process.terminate()
            assert (editor.output(), editor.process.wait(60)) == ("saved", 0)
    release(cluster, other)


def test_typing_at_the_terminal_continues_a_job(cluster):
    keyboard, terminal = pty.openpty()
    command = ["setsid", "--ctty", TRINE, "run", "shell", *map(str, IDLE), "--", "head", "-1"]
    with subprocess.Popen(command, env=cluster.env, stdin=terminal, stdout=subprocess.PIPE) as job:
        try:
            eventually(lambda: "reclaimed" in history(cluster, "shell"))
            os.write(keyboard, b"back\n")
            assert job.communicate(timeout=60)[0] == b"back\n"
        finally:
            job.kill()
            os.close(keyboard)
            os.close(terminal)


def test_a_job_with_a_timer_is_retried_and_others_keep_their_seats(cluster):
    silent = Editor(cluster, "busy", "--ttl", "4s")
    unwanted = Editor(cluster, "polite", *IDLE)
    before = tokens(cluster, "busy"), tokens(cluster, "polite")
    # Only the short-lived children use CPU.
    work = "timeout 4 sh -c 'while :; do cksum /bin/sh; done' >/dev/null; echo $TRINE_TOKEN"
    done = cluster.run("run", "busy", "--idle-cpu", 0.5, "--", "sh", "-c", work)
    assert "stopped and" not in done.stderr
    retried = Editor(cluster, "busy", *IDLE, "--idle-retry", "1s")
    retried.says("continuing the job")
    retried.says("still idle")
    retried.process.communicate(timeout=60)
    assert (tokens(cluster, "busy"), tokens(cluster, "polite")) == before

    release(cluster, take(cluster, "polite", "--wait", "1m"))
    assert unwanted.is_stopped() and not silent.is_stopped()


def test_rest_callers_report_their_idle_time(api):
    lease = api(201, "POST", "leases", {"product": "web", "ttl": 3600})
    renew = f"leases/{lease['id']}/renew"
    eventually(lambda: api(None, "POST", renew, {"idle": 600}).get("reason") == "SEAT_IDLE")
    api(409, "POST", renew, {"idle": 600})
    api(200, "POST", renew, {"idle": 0})
    assert api(400, "POST", renew, {"idle": -1})["field"] == "idle"
    api(204, "DELETE", f"leases/{lease['id']}")


def test_the_agents_own_renewals_do_not_keep_an_idle_lease(cluster, agent):
    lease = agent.acquire("web", ttl=4)
    agent.renew(lease, None, body={"idle": 600})
    eventually(lambda: not seats(cluster, "web"))


def test_holders_follow_a_capped_ttl_and_free_a_revoked_seat(cluster, agent):
    def deadline():
        (seat,) = seats(cluster, "capped")
        return seat["seat"], seat["until_ms"]

    def outlasts_the_cap():
        token, first = deadline()
        eventually(lambda: deadline()[1] > first + 4_000)
        assert deadline()[0] == token
        return token

    lease = agent.acquire("capped", ttl=86_400)
    assert lease["expires_in"] <= 4
    outlasts_the_cap()
    agent.release(lease)

    editor = Editor(cluster, "capped", "--ttl", "24h", "--vendor-root", cluster.vendor_root)
    cluster.run("seats", "revoke", outlasts_the_cap())
    assert (editor.output(), editor.process.wait(60)) == ("saved", 3)
    assert seats(cluster, "capped") == []


def test_a_suspended_job_acknowledges_a_revocation_once_it_has_stopped(cluster):
    # Reporting activity makes it renew long before a third of the TTL.
    editor = Editor(cluster, "recalled", *IDLE, "--reacquire")
    (token,) = tokens(cluster, "recalled")
    cluster.run("seats", "revoke", token)
    eventually(lambda: token not in tokens(cluster, "recalled"))
    editor.says("revoked")
    editor.process.kill()


def test_a_refusal_names_the_holders_only_to_those_who_may_list_them(cluster, api):
    lease = take(cluster, "pro", "--user", "bob", "--machine", "ws7")
    told, untold = (refusal(cluster, "acquire", "pro", "--user", user) for user in ("ann", "eve"))
    assert "bob" in told["message"] and "bob" not in str(untold)
    assert "trine seats" not in str([told, untold])

    ann = {"env": cluster.env | {"TRINE_USER": "ann"}}
    assert "ws7" in cluster.run("products", "pro", "--holders", **ann).stdout
    (holder,) = api(200, "GET", "products/PRO/holders?user=ann")["holders"]
    assert (holder["user"], holder["machine"], holder["count"]) == ("bob", "ws7", 1)
    assert api(403, "GET", "products/pro/holders?user=eve")["reason"] == "POLICY_DENIED"
    assert api(400, "GET", "products/pro/holders?name=ann")["field"] == "query"
    release(cluster, lease)


def test_the_first_free_alternative_is_granted_proved_and_charged(cluster):
    wish = ["pro", "--or", "unknown", "--or", "basic:2"]
    program = ["--", "printenv", "TRINE_PRODUCT", "TRINE_COUNT"]
    pinned = ["run", *wish, "--vendor-root", cluster.vendor_root]
    assert cluster.run(*pinned, *program).stdout.split() == ["pro", "1"]
    pro = take(cluster, *wish)
    # It outlives its first proof.
    renewed = [*pinned, "--ttl", "4s", "--", "sh", "-c", "sleep 4; echo $TRINE_PRODUCT"]
    done = cluster.run(*renewed, env=cluster.env | {"TRINE_PROJECT": "Brücke"})
    assert done.stdout == "basic\n"

    basic = take(cluster, *wish, "--project", "tunnel")
    assert (pro["product"], basic["product"], basic["count"]) == ("pro", "basic", 2)
    assert refusal(cluster, "acquire", *wish)["reason"] == "NO_SEAT_FREE"
    waiting = cluster.start(*pinned, "--wait", "1m", *program, stderr=subprocess.PIPE)
    assert "place 1 of 1" in waiting.stderr.readline()
    release(cluster, basic)
    assert waiting.stdout.read().split() == ["basic", "2"]
    release(cluster, pro)

    charged = cluster.run("usage", "--by", "project", "--csv").stdout
    assert "Brücke" in charged and "tunnel" in charged
    for invalid in (["demo", "--or", "basic"], ["--or", "pro"], ["--project", "a\tb"]):
        cluster.run("acquire", "pro", *invalid, code=2)
    assert "remove the repeated" in cluster.run("acquire", "pro", "--or", "pro", code=2).stderr


def test_rest_grants_an_alternative(cluster, api):
    pro = take(cluster, "pro")
    wish = {"product": "pro", "alternatives": [{"product": "Basic", "count": 2}], "project": "dam"}
    lease = api(201, "POST", "leases", wish)
    assert (lease["product"], lease["count"]) == ("basic", 2)
    api(200, "POST", f"leases/{lease['id']}/renew")
    api(204, "DELETE", f"leases/{lease['id']}")
    assert api(422, "POST", "leases", wish | {"also": [{"product": "demo"}]})["field"] == (
        "alternatives"
    )
    repeated = wish | {"alternatives": [{"product": "pro"}]}
    assert "remove the repeated" in api(422, "POST", "leases", repeated)["detail"]
    assert "dam" in cluster.run("usage", "--by", "project", "--csv").stdout
    release(cluster, pro)


def test_seats_on_this_machine_keep_their_rank_among_alternatives(cluster, tmp_path):
    user = User(tmp_path / "home")
    Vendor(tmp_path / "acme", cluster.dir / "vendor").license(user, "lite", "--seats", 1)
    user.env |= {name: it for name, it in cluster.app_env.items() if name.startswith("TRINE_")}
    user.run("borrow", "basic", "--for", "1h", "--project", "field")

    def granted(first, *others):
        wish = [first, *(f"--or={other}" for other in others)]
        return user.run("run", *wish, "--", "printenv", "TRINE_PRODUCT").stdout.strip()

    assert (granted("pro", "lite"), granted("lite", "pro")) == ("pro", "lite")
    pro = take(cluster, "pro")
    assert (granted("pro", "lite", "basic"), granted("pro", "basic", "lite")) == ("lite", "basic")
    release(cluster, pro)
    host = user.env.pop("TRINE_HOST")
    with user.job("lite"):
        assert granted("pro", "lite", "basic") == "basic"
    user.env["TRINE_HOST"] = host
    user.run("return", "basic")
