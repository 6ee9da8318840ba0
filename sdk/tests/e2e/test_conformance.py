"""What every client library does alike. TRINE_LANGUAGES selects them.

A test that waits for the cluster's timers drives all languages at once, through `everyone`.
"""

import json
import os
import signal
import socket
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

import pytest
import sdk_support as sdk
from console_browser import csrf, http
from sdk_programs import PROGRAMS, Refusal, code_blocks, command, install_example, running

from conftest import eventually

pytest_plugins = ["portal_fixtures", "hosting_fixtures"]

HOUR = 3_600_000
TOP_BIT = 1 << 31
# C, Rust and Go run no library code at exit.
RELEASE_AT_EXIT = ("python", "asyncio", "java", "dotnet", "node")
# Rust's types rule out negative numbers and the use of a released seat.
BINDINGS = [language for language in PROGRAMS if language != "rust"]
POLICY = """
anonymous_subnets = ["127.0.0.0/8"]
idle = [{ products = ["shared"], timeout = "2s" }]
show_holders = [{ products = ["single"] }]
"""


@pytest.fixture(scope="module", autouse=True)
def site(cluster):
    """`cad-pro` and `shared` have one seat for each program."""
    for language in PROGRAMS:
        command(language)
    sdk.license_single(cluster)
    cluster.license("suite", "--seats", 2, "--units", 1000, "--borrow", "1d", "--version-max", "3")
    cluster.license("pro", "--seats", 2, "--feature-map", TOP_BIT | 1, "--borrow", "1d")
    for product in ("cad-pro", "shared"):
        cluster.license(product, "--seats", len(PROGRAMS))
    (cluster.home / "policy.toml").write_text(POLICY)
    cluster.run("policy", "apply", "policy.toml")


@pytest.fixture(params=PROGRAMS)
def language(request):
    return request.param


@pytest.fixture
def start(cluster, tmp_path):
    """Starts a program on a machine of its own. By default it has a client that pins the root."""
    with ExitStack() as stack:

        def start(language, env=cluster.app_env, **options):
            home = Path(tempfile.mkdtemp(dir=tmp_path))
            stores = {f"TRINE_{it}_DIR": str(home / it) for it in ("LOCAL", "BORROW", "SIGN_IN")}
            app = stack.enter_context(running(language, env | stores))
            if "TRINE_HOST" in env:
                app("client", root=cluster.vendor_root, **options)
            return app

        yield start
    sdk.expect_usage(cluster)


@pytest.fixture
def app(start, language):
    return start(language)


@pytest.fixture
def everyone(start):
    return [start(language) for language in PROGRAMS]


def refused(*reasons, code=None):
    return pytest.raises(Refusal, check=lambda it: it.reason in reasons and code in (None, it.code))


def each(apps, *words, **options):
    for app in apps:
        app.send(*words, **options)
    return [app.reply() for app in apps]


def await_renewal(cluster):
    """Waits until every seat has a later deadline, which it cannot have if it was released."""

    def deadlines():
        listed = eventually(lambda: cluster.run("--json", "seats", code=None).stdout)
        return {seat["seat"]: seat["until_ms"] for seat in json.loads(listed)["seats"]}

    before = deadlines()
    assert len(before) == len(PROGRAMS)

    def are_renewed():
        now = deadlines()
        assert now.keys() == before.keys()
        return all(now[seat] > before[seat] for seat in before)

    eventually(are_renewed)


def test_a_seat_has_its_terms_and_a_proof(cluster, app):
    assert app("acquire", "Single") == ["single"]
    [listed] = sdk.held(cluster)
    token = str(listed["seat"])
    assert app("info") == ["single", "1", token, "5", "Büro", "0"]
    app("check")
    assert app("verify", cluster.vendor_root, "single") == [token]
    with refused("PROOF_REFUSED"):
        app("verify", cluster.vendor_root, "suite")
    app("release")


def test_a_full_pool_refuses_or_queues(start, app, language):
    holder = start(language, user="zoë")
    holder("acquire", "single")
    assert app("holders", "single") == ["zoë"]
    with refused("NO_SEAT_FREE", code="NO_SEAT_FREE"):
        app("acquire", "single")
    app.send("acquire", "single", wait=HOUR)
    assert app.event("queued") == ["1", "1"]
    app.send("ping")
    app.event("pong")
    holder("release")
    assert app.reply() == ["single"]
    app("release")


def test_a_wait_ends(start, everyone):
    holder = start(PROGRAMS[0])
    holder("acquire", "single")
    for app in everyone:
        app.send("acquire", "single", wait=1000)
    for app in everyone:
        with refused("WAITED_IN_VAIN"):
            app.reply()
    holder("release")


def test_cancellation_leaves_the_queue(cluster, app):
    app("acquire", "single")
    app.send("acquire", "single", wait=HOUR, ttl=HOUR)
    app.event("queued")
    with refused("CANCELED"):
        app("cancel")
    sdk.expect_usage(cluster, seats=1, waiting=0)
    app("check")
    app("release")


def test_cancellation_ends_a_call_that_gets_no_answer(cluster, start, language):
    with socket.create_server(("127.0.0.1", 0)) as silent:
        silent.settimeout(60)
        host = f"127.0.0.1:{silent.getsockname()[1]}"
        app = start(language, cluster.app_env | {"TRINE_HOST": host}, timeout=HOUR)
        app.send("products")
        app.send("ping")
        app.event("pong")
        with silent.accept()[0], refused("CANCELED"):
            app("cancel")


def test_several_products_come_all_or_none(cluster, app):
    assert {"single=1", "suite=2"} < set(app("products"))
    assert app("acquire", "suite,single", count=2, version="2.1.4") == ["suite", "single"]
    assert app("info")[1] == "2"
    with refused("NO_SEAT_FREE"):
        app("acquire", "demo,single")
    assert len(sdk.held(cluster)) == 2
    app("release")


def test_an_alternative_replaces_a_product_that_is_taken(start, app):
    holder = start(PROGRAMS[0])
    holder("acquire", "single")
    assert app("acquire", "single", **{"or": "demo"}) == ["demo"]
    each([holder, app], "release")


def test_each_product_of_a_request_needs_its_features(app):
    for products, options in (
        ("single", {"features": 3}),
        ("single,pro", {"features": 5, "others": 4}),
        ("single", {"or": "pro", "features": TOP_BIT, "others": 4}),
    ):
        with refused("FEATURE_MISSING"):
            app("acquire", products, **options)
    assert app("acquire", "single,pro", features=4, others=TOP_BIT) == ["single", "pro"]
    app("release")
    assert app("acquire", "single", **{"or": "pro"}, features=2, others=TOP_BIT) == ["pro"]
    app("release")
    with refused("FEATURE_MISSING"):
        app("borrow", "pro", HOUR, 2)
    app("borrow", "pro", HOUR, TOP_BIT)
    app("return", "pro")


def test_logs_go_to_the_languages_logging_only_when_it_is_on(cluster, start, language):
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        host = f"127.0.0.1:{closed.getsockname()[1]}"
        quiet, app = (start(language, cluster.app_env | {"TRINE_HOST": host}) for _ in range(2))
        app("log")
        for it in (quiet, app):
            it("client", timeout=500)
            with refused("UNREACHABLE"):
                it("products")
    level, message = app.event("log")
    assert level.lower() in ("debug", "fine", "verbose")
    assert message.startswith(f"trying another server endpoint={host} failure=")
    quiet.exit()
    assert quiet.events["log"].empty()


@pytest.fixture(scope="module")
def forged(cluster):
    """A product that the customer licensed to itself, under a root that its cluster trusts."""
    root = sdk.other_vendor_root(cluster)
    cluster.run("trust", "add", root)
    cluster.run(
        *("vendor", "issue", "--dir", root.parent, "--product", "forged", "--seats", 1000),
        *("--request", cluster.request["request"], "-o", "forged.license"),
        *("--ca-fingerprint", cluster.request["ca_fingerprint"]),
    )
    cluster.run("license", "install", "forged.license")
    return "forged"


def test_a_self_issued_license_is_refused_under_the_pinned_root(cluster, app, forged):
    with refused("PROOF_REFUSED"):
        app("acquire", forged)
    sdk.expect_usage(cluster)
    app("client")
    app("acquire", forged)
    app("release")


def test_invalid_arguments_are_refused(app):
    for product, options in (
        ("two words", {}),
        ("", {}),
        ("demo\0", {}),
        ("x" * 100_000, {}),
        ("demo", {"ttl": 500}),
        ("demo", {"wait": 25 * HOUR}),
        ("demo", {"version": "new"}),
    ):
        with refused("INVALID"):
            app("acquire", product, **options)
    with refused("UNKNOWN_PRODUCT"):
        app("acquire", "unsold")


@pytest.mark.parametrize("language", BINDINGS)
def test_misuse_is_an_error_and_no_crash(cluster, app):
    for name in ("count", "wait", "ttl"):
        with refused("INVALID"):
            app("acquire", "demo", **{name: -1})
    with refused("INVALID"):
        app("client", root=__file__)
    for end in ("release", "close"):
        app("acquire", "single", ttl=HOUR)
        app(end)
        app(end)
        sdk.expect_usage(cluster)
        for use in (["check"], ["wait-usable"], ["call", "reverse", ""]):
            with refused("RELEASED"):
                app(*use)
    with refused("CANCELED"):
        app("acquire", "single")
    assert app.events["lost"].empty()


def test_units_are_consumed_once_for_an_id(app):
    [left], id = app("consume", "suite", 1), os.urandom(16).hex()
    assert [app("consume", "suite", 5, id) for _ in range(2)] == [[str(int(left) - 5)]] * 2
    with refused("UNITS_EXHAUSTED"):
        app("consume", "suite", 1000)


def test_a_borrowed_seat_is_used_and_returned(cluster, app):
    app("borrow", "suite", HOUR, 0)
    app("extend", "suite", 3 * HOUR)
    [lease] = sdk.held(cluster)
    assert lease["until_ms"] - lease["since_ms"] > 2 * HOUR
    assert app("borrowed", cluster.vendor_root, "suite") == ["1"]
    app("acquire", "suite")
    assert app("info")[5] == "1"
    app("release")
    app("return", "suite")
    with refused("NOT_BORROWED"):
        app("borrowed", cluster.vendor_root, "suite")


@pytest.fixture(scope="module")
def content(cluster):
    return sdk.protected_file(cluster)


def test_a_seat_decrypts_protected_files(app, content, tmp_path):
    (plain, protected), out, cut = content, tmp_path / "out", tmp_path / "cut"
    cut.write_bytes(protected.read_bytes()[:-1])
    app("acquire", "single")
    app("open", protected, out)
    assert out.read_bytes() == plain.read_bytes()
    for file in (plain, cut):
        with refused("CONTENT_UNREADABLE"):
            app("open", file, out)
    app("release")


def test_a_node_locked_license_is_installed_from_a_file(cluster, start, language, tmp_path):
    app, receipt = start(language, cluster.bare_env), tmp_path / "receipt"
    with refused("CONFIG"):
        app("client")
    app("request", cluster.vendor_root, tmp_path / "request")
    app("install", sdk.answer_single(cluster, tmp_path / "request"))
    assert app("licenses") == ["single"]
    app("client", root=cluster.vendor_root)
    app("acquire", "single")
    app("verify", cluster.vendor_root, "single")
    app("release")
    app("receipt", "single", receipt)
    assert receipt.read_bytes()
    with refused("DEACTIVATED"):
        app("acquire", "single")


def test_a_ticket_is_activated_at_the_portal(cluster, hosting, start, language):
    product = hosting.api.product(defaults={"hosting": "machine"})
    app, name = start(language, cluster.bare_env), product["name"]
    code = hosting.api.ticket(product)["code"]
    with refused("PORTAL_REFUSED", code="TICKET_UNKNOWN"):
        app("activate", hosting.url, code[:-1] + ("3" if code[-1] == "2" else "2"))
    app("activate", hosting.url, code)
    app("sync")
    app("client", root=cluster.vendor_root)
    app("acquire", name)
    with refused("LOCAL_IN_USE"):
        app("deactivate", name)
    app("release")
    app("deactivate", name)
    assert app("licenses") == []


def test_a_trial_is_bought(cluster, hosting, start, language):
    api, terms = hosting.api, {"hosting": "machine", "trial_days": 10}
    product = api.product(defaults=terms, public_trial=True)
    app, name = start(language, cluster.bare_env), product["name"]
    app("trial", hosting.url, name, "ann@example.com")
    assert api.get("trials")["items"][0]["customer"] == "ann@example.com"
    terms = {"trial_days": None, "expiration": "2040-01-01", "fields": {"a": "1", "mode": "ä=b"}}
    customer = api.customer(name=f"Müller {language}")
    app("replace", hosting.url, api.ticket(product, customer, terms=terms)["code"])
    app("client", root=cluster.vendor_root)
    app("acquire", name)
    assert app("labels", "mode") == [customer["name"], "ä=b", "2039-12-31"]


@pytest.fixture
def activated(cluster, hosting, start):
    """A product, each program with a license of it, and a function that acts on the tickets."""
    product = hosting.api.product(defaults={"hosting": "machine"})
    apps = {start(it, cluster.bare_env): hosting.api.ticket(product) for it in PROGRAMS}
    for app, ticket in apps.items():
        app("activate", hosting.url, ticket["code"])

    def act(action):
        for ticket in apps.values():
            hosting.api.post(f"tickets/{ticket['id']}/{action}")

    return product["name"], list(apps), act


def test_a_suspension_has_its_code_as_a_problem_a_risk_and_a_pause(cluster, activated):
    product, apps, act = activated
    each(apps, "client", root=cluster.vendor_root)
    each(apps, "acquire", product, ttl=9000)
    assert each(apps, "problems") == [["/"]] * len(apps)
    assert each(apps, "risk") == [["", ""]] * len(apps)
    act("suspend")
    each(apps, "sync")
    suspended = ["LICENSE_EXPIRED", "LICENSE_SUSPENDED"]
    assert each(apps, "problems") == [["/".join(suspended)]] * len(apps)
    for app in apps:
        eventually(lambda app=app: app("risk") == suspended)
    assert [app.event("lost") for app in apps] == [suspended] * len(apps)
    # The seat is only paused, and the client finds the reinstatement by itself.
    act("reinstate")
    each(apps, "wait-usable")


def test_a_client_syncs_before_it_refuses_unless_that_is_off(cluster, activated):
    product, apps, act = activated
    act("suspend")
    each(apps, "sync")
    act("reinstate")
    for app in apps:
        app("client", root=cluster.vendor_root, auto_sync=0)
        with refused("LICENSE_EXPIRED", code="LICENSE_SUSPENDED"):
            app("acquire", product)
        app("client", root=cluster.vendor_root)
        app("acquire", product)


def test_a_pinned_dialog_leaves_another_vendors_license_alone(
    cluster, forged, start, language, tmp_path
):
    app, other = start(language, cluster.bare_env), cluster.home / "other/vendor.root"
    app("request", other, tmp_path / "request")
    app("install", sdk.answer_single(cluster, tmp_path / "request", other.parent))
    app("pin", cluster.vendor_root)
    assert app("licenses") == []
    for words in (["sync"], ["deactivate", "single"], ["receipt", "single", tmp_path / "receipt"]):
        with refused("UNKNOWN_PRODUCT"):
            app(*words)
    app("pin", other)
    assert (app("licenses"), app("problems")) == (["single"], ["/"])


@pytest.fixture(scope="module")
def personal(hosting):
    """A hosted license. Its product and `single` have the remote function `reverse`."""
    sale = hosting.sell("personal")
    for product in (sale.product, "single"):
        hosting.portal.run(
            "module", product, sdk.SOURCE.parent / "portal/examples/functions/example.wat"
        )
    return sale


def test_a_seat_calls_a_remote_function(hosting, personal, app):
    app("acquire", "single")
    assert app("call", "reverse", "stressed", hosting.url) == ["desserts"]
    assert app("call", "reverse", "", hosting.url) == [""]
    with refused("PORTAL_REFUSED"):
        app("call", "missing", "", hosting.url)
    app("release")


def test_a_ticket_signs_in_until_the_sign_out(cluster, hosting, personal, start, language):
    app = start(language, cluster.bare_env)
    app("sign-in", hosting.url, personal.ticket["code"])
    app("client", root=cluster.vendor_root)
    app("acquire", personal.product)
    assert app("call", "reverse", "ab") == ["ba"]
    app("release")
    app("sign-out", hosting.url)
    with refused("CONFIG"):
        app("client")


def test_a_node_locked_program_ignores_another_vendors_sign_in(
    cluster, hosting, personal, forged, start, tmp_path
):
    app, root = start(PROGRAMS[0], cluster.bare_env), cluster.home / "other/vendor.root"
    app("request", root, tmp_path / "request")
    app("install", sdk.answer_single(cluster, tmp_path / "request", root.parent))
    app("sign-in", hosting.url, personal.ticket["code"])
    app("client", root=root)
    assert [it.split("=")[0] for it in app("products")] == ["single"]
    app("sign-out", hosting.url)


def test_a_browser_approves_a_sign_in(cluster, hosting, start):
    sale, browser = hosting.sell(seats=len(PROGRAMS)), http()
    link = hosting.url + hosting.api.post(f"users/{sale.user['id']}/invitation")["path"]
    form = {"csrf": csrf(browser.post(link, {"password": "a long enough password"}))}
    apps = [start(language, cluster.bare_env) for language in PROGRAMS]
    for app in apps:
        app.send("sign-in", hosting.url)
        app.event("approve")
        with refused("CANCELED"):
            app("cancel")
        app.send("sign-in", hosting.url)
        url, code = app.event("approve")
        assert browser.post(url, form | {"code": code, "decision": "approve"}).ok
    for app in apps:
        app.reply()
    each(apps, "client", root=cluster.vendor_root)
    each(apps, "acquire", sale.product)
    each(apps, "release")


def test_a_revoked_seat_is_lost(cluster, everyone):
    each(everyone, "acquire", "cad-pro", ttl=5000)
    for app in everyone:
        cluster.run("seats", "revoke", app.token())
    for app in everyone:
        # An overloaded machine can miss the renewal that would have told the reason.
        assert app.event("lost")[0] in ("SEAT_REVOKED", "NO_ANSWER", "LEASE_ENDED")
        with refused("SEAT_REVOKED", "LEASE_ENDED"):
            app("wait-usable")
    each(everyone, "release")


def test_an_idle_seat_is_freed_and_comes_back_with_its_user(cluster, everyone):
    each(everyone, "acquire", "shared", ttl=HOUR)
    tokens = [app.token() for app in everyone]
    each(everyone, "activity")
    for app in everyone:
        assert app.event("lost") == ["SEAT_IDLE", "SEAT_IDLE"]
    sdk.expect_usage(cluster)
    for app, token in zip(everyone, tokens, strict=True):
        app.send("wait-usable")
        app.send("ping")
        app.event("pong")
        with refused("CANCELED"):
            app("cancel")
        app("activity")
        app("wait-usable")
        assert app.token() > token
        app("release")


def test_unix_a_seat_that_others_took_in_a_sleep_queues_up_to_its_limit(cluster, start, everyone):
    limited = [start(language) for language in PROGRAMS]
    each(everyone, "acquire", "demo", ttl=3000)
    each(limited, "acquire", "demo", ttl=3000, pause=1000)
    tokens = [app.token() for app in everyone]
    for app in everyone + limited:
        app.process.send_signal(signal.SIGSTOP)
    taken = cluster.json("acquire", "demo:50", "--ttl", "5m", "--wait", "1m")
    for app in everyone + limited:
        app.process.send_signal(signal.SIGCONT)
    for app in limited:
        app.event("lost")
        with refused("NO_SEAT_FREE"):
            app("wait-usable")
    sdk.expect_usage(cluster, seats=1, waiting=len(everyone))
    cluster.run("release", taken["lease"], "--token", taken["token"])
    for app, token in zip(everyone, tokens, strict=True):
        app.event("lost")
        app("wait-usable")
        assert app.token() > token
    each(everyone + limited, "release")


def test_garbage_collection_keeps_a_seat_and_exit_frees_it(cluster, everyone):
    each(everyone, "acquire", "cad-pro", ttl=8000)
    each(everyone, "forget")
    await_renewal(cluster)
    for app in everyone:
        app.exit()


@pytest.mark.parametrize("language", [it for it in PROGRAMS if it in RELEASE_AT_EXIT])
def test_exit_releases_a_seat_at_once(cluster, app):
    app("acquire", "demo")
    app.exit()
    assert not sdk.held(cluster)


@pytest.fixture(scope="module")
def self_issued(cluster, forged):
    return sdk.self_issued(cluster, cluster.home / "other/vendor.root", "cad-pro")


@pytest.mark.parametrize("language", [it for it in sdk.LANGUAGES if it != "rust"])
def test_the_first_example_of_the_manual_runs_only_with_its_vendors_license(
    cluster, self_issued, language, tmp_path
):
    program = install_example(cluster, language, code_blocks(language)[0], tmp_path)
    project = tmp_path / "project"
    sdk.expect_refusal(program, self_issued, cwd=project)
    done = sdk.run(program, cluster.app_env, cwd=project)
    assert done.stdout.startswith("licensed") and not done.stderr
    assert not sdk.held(cluster)


@pytest.mark.failover
def test_seats_and_waits_survive_a_leader_kill(cluster, start, everyone):
    waiters = [start(language) for language in PROGRAMS]
    each(everyone, "acquire", "cad-pro", ttl=9000)
    tokens = [app.token() for app in everyone]
    for waiter in waiters:
        waiter.send("acquire", "cad-pro", wait=HOUR)
        waiter.event("queued")
    cluster.kill_leader()
    await_renewal(cluster)
    each(everyone, "wait-usable")
    assert [app.token() for app in everyone] == tokens
    each(everyone, "release")
    assert [waiter.reply() for waiter in waiters] == [["cad-pro"]] * len(PROGRAMS)
    each(waiters, "release")


@pytest.mark.failover
def test_unix_a_wait_covers_an_outage(cluster, start):
    apps = [start(language, timeout=500) for language in PROGRAMS]
    with cluster.frozen("node-1", "node-2", "node-3"):
        for app in apps:
            app.send("acquire", "demo", wait=HOUR)
        time.sleep(4)
    assert [app.reply() for app in apps] == [["demo"]] * len(apps)
    cluster.await_recovery()
    each(apps, "release")


@pytest.mark.failover
def test_unix_a_release_that_times_out_is_delivered_after_the_outage(cluster, start):
    apps = [start(language, timeout=HOUR) for language in BINDINGS]
    each(apps, "acquire", "cad-pro", ttl=HOUR)
    with cluster.frozen("node-1", "node-2", "node-3"):
        for app in apps:
            app.send("release")
        for app in apps:
            with refused("NO_ANSWER"):
                app.reply()
    cluster.await_recovery()
    eventually(lambda: not sdk.held(cluster))


def test_a_program_joins_with_a_code(cluster, start, language, tmp_path):
    code = cluster.json("machine", "invite", language)["code"]
    app = start(language, cluster.bare_env | {"TRINE_SERVERS_DIR": str(tmp_path / "servers")})
    with refused("JOIN_REFUSED", code="JOIN_CODE_MISTYPED"):
        app("join", code[:-1])
    app("join", code, "all")
    app("client", root=cluster.vendor_root)
    app("acquire", "single")
    assert sdk.held(cluster)[0]["subject"].startswith(f"app:joined/{language}/")
    app("release")


def test_a_pinned_program_in_a_listed_subnet_needs_only_the_host(cluster, start, language):
    app = start(language, cluster.bare_env | {"TRINE_HOST": cluster.hosts[0]}, discover=1)
    app("acquire", "single")
    assert sdk.held(cluster)[0]["subject"].startswith("app:anonymous/")
    with refused("WRONG_ROLE"):
        app("holders", "single")
    app("release")
