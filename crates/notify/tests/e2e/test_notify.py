"""`trine notify` against a real cluster, a real SMTP server and a webhook receiver."""

import base64
import json
from contextlib import ExitStack, contextmanager
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
import tomllib
from aiosmtpd.controller import Controller
from portal_receivers import FROM, Inbox, Receiver
from standardwebhooks import Webhook
from test_serve import site, vendor_keys  # noqa: F401

from conftest import OnOwnCluster, eventually, free_port

SECRET = base64.b64encode(b"thirty-two bytes of a secret key").decode()
ANA, BO = "ana@acme.example", "bo@acme.example"
# These depend on the machine that runs the test.
IGNORED = "DISK_FILLING,DISK_FULL,DISK_SLOW"


class Notifier:
    """Runs as a viewer. The mail server is up only within `mail_server`."""

    def __init__(self, cluster, hook, state, env):
        self.cluster, self.hook, self.inbox, self.port = cluster, hook, Inbox(), free_port()
        self.state = state
        settings = {
            "SMTP": f"smtp://127.0.0.1:{self.port}?tls=none",
            "MAIL_FROM": FROM,
            "MAIL_TO": f"{ANA}, {BO}",
            "WEBHOOK": hook.url,
            "WEBHOOK_SECRET": SECRET,
            "STATE_DIR": str(state),
            "EVERY": "200ms",
            "START_AFTER": "200ms",
        }
        self.env = env | {f"TRINE_NOTIFY_{it}": settings[it] for it in settings}

    @contextmanager
    def mail_server(self):
        address = {"hostname": "127.0.0.1", "port": self.port, "server_hostname": "localhost"}
        controller = Controller(self.inbox, ready_timeout=60, **address)
        controller.start()
        try:
            yield
        finally:
            controller.stop()

    @contextmanager
    def running(self, *flags):
        flags += ("--end-after", "600ms", "--denials", 3, "--ignore", IGNORED)
        process = self.cluster.start("notify", "run", *flags, env=self.env)
        try:
            yield process
        finally:
            process.terminate()
        assert process.wait(60) == 0

    def run(self, *args, **options):
        return self.cluster.run("notify", *args, env=self.env, **options)

    def status(self):
        return self.cluster.json("notify", "status", "--state-dir", self.state, code=None)

    def events(self, code):
        events = [Webhook(SECRET).verify(*request) for request in self.hook.requests]
        own = (it for it in events if it["data"]["code"] == code)
        return [(it["type"].removeprefix("condition."), it["data"]["about"]) for it in own]

    def wait_for(self, change, *codes):
        for code in codes:
            eventually(lambda code=code: change in dict(self.events(code)))

    def subjects(self, address, text):
        own = (mail["Subject"] for to, mail in self.inbox.mails if to == [address])
        return [subject for subject in own if text in subject]


@pytest.fixture
def notifier(cluster, tmp_path):
    pki = cluster.dir / "pki"
    cert, key = (str(pki / f"viewer-notify.{kind}") for kind in ("pem", "key"))
    if not Path(cert).exists():
        cluster.run("pki", "issue", "viewer", "notify", "--dir", pki)
    env = cluster.app_env | {"TRINE_CERT": cert, "TRINE_KEY": key}
    with Receiver() as hook:
        yield Notifier(cluster, hook, tmp_path / "state", env)


def test_a_test_message_reaches_each_destination_or_says_why_not(notifier):
    failed = notifier.run("test", code=1).stderr
    assert "1 of 3 messages were sent" in failed and f"cannot send to {ANA}" in failed
    with notifier.mail_server():
        notifier.cluster.run(
            *("notify", "test", "--site", "Zürich\r\nBcc: eve@acme.example"),
            *("--smtp", notifier.env["TRINE_NOTIFY_SMTP"], "--mail-from", FROM, "--mail-to", BO),
            *("--webhook", notifier.hook.url, "--webhook-secret", SECRET),
        )
    mail = notifier.inbox.take(BO)
    assert mail["Subject"].startswith("[Zürich") and "Bcc" not in mail
    assert notifier.events("TEST") == [("test", "notifier")] * 2


def test_chat_services_get_their_format_and_a_refusal_is_quoted(notifier):
    hook = notifier.hook
    test = ("notify", "test", "--site", "<users/all>", "--webhook", hook.url, "--webhook-format")
    for name in ("google-chat", "teams"):
        notifier.cluster.run(*test, name)
    chat, teams = (json.loads(body) for body, _ in hook.requests)
    assert list(chat) == ["text"] and "<" not in chat["text"]
    [attachment] = teams["attachments"]
    assert attachment["contentType"] == "application/vnd.microsoft.card.adaptive"
    assert "Test message" in attachment["content"]["body"][0]["inlines"][0]["text"]
    hook.reply, hook.text = (400, {}), b"Unknown name data at /hook?token=t0ken"
    refusal = notifier.cluster.run(*test, "json", code=1).stderr
    assert "Unknown name data" in refusal and "t0ken" not in refusal


@pytest.mark.parametrize(
    "flags",
    [
        ("--mail-to", "ana"),
        ("--smtp", "smtp://ana:hunter2@127.0.0.1?tls=none"),
        ("--webhook", "ftp://127.0.0.1/hunter2"),
        ("--webhook-secret", "hunter2!"),
        ("--low-units", "100%"),
        ("--every", "2d"),
        ("--balancer", "a b"),
    ],
)
def test_a_bad_setting_is_named_and_a_secret_is_not(notifier, flags):
    error = notifier.run("run", *flags, code=2).stderr
    assert flags[0] in error and "hunter2" not in error


def test_each_condition_is_sent_once_across_restarts_and_a_mail_outage(notifier, cluster):
    soon = (datetime.now(UTC) + timedelta(5)).date()
    cluster.license("cad", "--seats", 1, "--units", 100, "--expiration", soon)
    cluster.run("units", "consume", "cad", 95)
    cluster.run("token", "issue", "ci", "--days", 2)
    for user in ("ana", "bo", "cy"):
        for product in ("cad", "unknown"):
            cluster.run("acquire", product, "--count", 2, "--user", user, code=3)
    codes = ("LICENSE_EXPIRING", "UNITS_LOW", "CREDENTIAL_ENDING", "REPEATED_DENIALS")
    codes += ("UNITS_EXPIRING",)
    with notifier.running():
        notifier.wait_for("started", *codes)
        assert "another notifier" in notifier.run("run", code=3).stderr
    assert "refused" in notifier.run("status", code=7).stdout
    assert set(codes) <= {it["code"] for it in notifier.status()["conditions"]}

    cluster.license("cad", "--units", 900, "--expiration", "2099-01-01")
    cluster.run("token", "revoke", "ci")
    with notifier.running("--denials-within", "1s"):
        notifier.wait_for("ended", *codes)
        notifier.inbox.refusals[BO] = "451 try again later"
        with notifier.mail_server():
            eventually(lambda: len(notifier.subjects(ANA, "units low")) == 2)
            assert not notifier.subjects(BO, "")
            del notifier.inbox.refusals[BO]
            eventually(lambda: not any(it["waiting"] for it in notifier.status()["destinations"]))
    for code in codes:
        assert [change for change, _ in notifier.events(code)] == ["started", "ended"], code
    for address in (ANA, BO):
        expected = ["[Trine] Warning: units low (cad)", "[Trine] Resolved: units low (cad)"]
        assert notifier.subjects(address, "units low") == expected
    assert any("5 of 100 units are left" in it.get_content() for _, it in notifier.inbox.mails)


class TestOutage(OnOwnCluster):
    @pytest.mark.failover
    def test_a_failover_and_an_outage_are_reported_and_hide_nothing(self, notifier, cluster):
        cluster.license("mesh", "--seats", 1, "--units", 1)
        cluster.run("units", "consume", "mesh", 1)
        # The nodes themselves, as a site without balancers lists them.
        context = tomllib.loads((cluster.home / "config/trine/context.toml").read_text())
        notifier.env["TRINE_HOST"] = ",".join(context["nodes"])
        leader = cluster.leader()
        with notifier.mail_server(), notifier.running("--start-after", "0s"):
            notifier.wait_for("started", "UNITS_LOW")
            with ExitStack() as down:
                down.enter_context(cluster.frozen(leader))
                eventually(lambda: ("started", leader) in notifier.events("NODE_DOWN"))
                eventually(lambda: len(notifier.events("CLUSTER_DOWN")) % 2 == 0)
                down.enter_context(cluster.frozen("node-1", "node-2", "node-3"))
                eventually(lambda: len(notifier.events("CLUSTER_DOWN")) % 2 == 1)
                assert ("ended", leader) not in notifier.events("NODE_DOWN")
            eventually(lambda: len(notifier.subjects(ANA, f"node down ({leader})")) == 2)
            eventually(lambda: notifier.events("CLUSTER_DOWN")[-1] == ("ended", "cluster"))
        assert notifier.events("UNITS_LOW") == [("started", "mesh")]
        expected = [f"[Trine] {kind}: node down ({leader})" for kind in ("Error", "Resolved")]
        assert notifier.subjects(ANA, f"node down ({leader})") == expected


def test_a_revoked_certificate_is_reported_and_a_new_one_needs_no_restart(notifier, cluster):
    pki = cluster.dir / "pki"
    notifier.hook.reply = (503, {})
    notifier.state.mkdir()
    (notifier.state / "state.json").write_text("damaged")
    with notifier.running():
        eventually(lambda: (notifier.run("status", code=None).stdout or "").startswith("Last"))
        cluster.run("pki", "revoke", pki / "viewer-notify.pem", "--dir", pki, "--yes")
        eventually(lambda: "CANNOT_CHECK" in notifier.run("status", code=None).stdout)
        # The status shows a condition before its message is first sent.
        eventually(lambda: notifier.hook.requests)
        notifier.hook.reply = (204, {})
        cluster.run("pki", "issue", "viewer", "notify", "--dir", pki, "--force")
        notifier.wait_for("ended", "CANNOT_CHECK")
    # A message that is sent again keeps its id.
    sent = {(headers["webhook-id"], body) for body, headers in notifier.hook.requests}
    assert len(sent) == len(dict(sent)) < len(notifier.hook.requests)
    assert all(json.loads(body)["text"].startswith("[Trine] ") for _, body in sent)


def test_a_single_server_is_watched_for_old_backups_and_outages(site, tmp_path):  # noqa: F811
    today = site.env
    site.env = today | {
        "LD_PRELOAD": str(next(Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1"))),
        "FAKETIME": "-3d",
        "FAKETIME_DONT_FAKE_MONOTONIC": "1",
    }
    site.set_up()
    site.credentials("monitor", "--role", "viewer")
    recipient = site.run("cluster", "backup-key", "-o", "key").stdout.strip()
    backup = ("serve", "backup", "backup", "--dir", site.dir, "--recipient", recipient, "--force")
    site.run(*backup)
    site.env = today
    site.serve()
    with Receiver() as hook:
        notifier = Notifier(site, hook, tmp_path / "state", site.as_user("monitor"))
        with notifier.running():
            notifier.wait_for("started", "BACKUP_OLD")
            site.run(*backup)
            notifier.wait_for("ended", "BACKUP_OLD")
            site.stop()
            notifier.wait_for("started", "CLUSTER_DOWN")
