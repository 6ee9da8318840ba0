"""Each page's flows, in Chromium against a real cluster."""

import csv
import re
import signal

import pytest
from console_browser import license_row, press
from playwright.sync_api import expect

from conftest import OnOwnCluster, eventually

pytest_plugins = ["console_browser"]

MARKUP = '"><img src=x onerror=alert(1)><b>x</b>'


def acquire(cluster, product, user, *flags, **options):
    return cluster.run("acquire", product, "--ttl", "1h", "--user", user, *flags, **options)


def download(tab, name):
    with tab.expect_download() as started:
        press(tab, name)
    return started.value.path()


def upload(tab, file):
    tab.goto("/licenses")
    tab.get_by_label("License file").set_input_files(file)
    press(tab, "Preview changes")


def apply_policy(cluster, text):
    (cluster.home / "policy.toml").write_text(text)
    cluster.run("policy", "apply", "policy.toml", "--yes")


def test_the_overview_follows_seats_and_the_queue(tab, cluster):
    expect(tab.locator("#servers article")).to_have_count(5)
    cluster.license("Solver", "--seats", 1, "--expiration", "2099-03-04T00:00:00Z")
    row = tab.locator("#product-solver")
    expect(row).to_contain_text(re.compile(r"Solver.*0 of 1.*Mar 3, 2099, 23:59:59 UTC", re.S))
    acquire(cluster, "solver", "alice")
    waiter = cluster.start("acquire", "solver", "--user", "bob", "--wait", "5m")
    expect(row).to_contain_text(re.compile(r"1 of 1.*Full.*1 waiting", re.S))
    press(row, "Solver")
    expect(tab.locator("#queue")).to_contain_text("bob")
    expect(tab.get_by_role("img", name="The peak is 1.")).to_be_visible()
    waiter.send_signal(signal.SIGINT)
    expect(tab.locator("#queue")).to_contain_text("Nobody is waiting")


def test_markup_stays_text_and_a_revocation_asks_first(tab, cluster):
    license = cluster.license("markup", "--seats", 2, "--text", MARKUP)["license"]
    press(tab, "markup")
    acquire(cluster, "markup", MARKUP, "--holder", MARKUP, "--machine", MARKUP)

    def shown_as_text():
        expect(tab.locator("main")).to_contain_text(MARKUP)
        assert tab.locator("main img, main b").count() == 0

    shown_as_text()
    for path in (f"/licenses/{license}", "/reports?product=markup", f"/users?name={MARKUP}"):
        tab.goto(path)
        shown_as_text()
    acquire(cluster, "markup", MARKUP, "--count", 2, code=3)
    for path in ("/refusals", f"/products/markup?q={MARKUP}"):
        tab.goto(path)
        shown_as_text()
    revoke = f"Revoke seat {cluster.json('seats', 'markup')['seats'][0]['seat']}"
    press(tab, revoke)
    expect(tab.locator("h1")).to_have_text(f"{revoke}?")
    shown_as_text()
    assert not cluster.json("seats", "markup")["seats"][0]["revoked_by"]
    press(tab, revoke)
    expect(tab.locator("#holders")).to_contain_text("Revoked")
    assert cluster.json("seats", "markup")["seats"][0]["revoked_by"]


def test_holders_are_paged_filtered_and_searched(tab, cluster):
    cluster.license("many", "--seats", 60, "--borrow", "7d")
    press(tab, "many")
    expect(tab.locator("#holders")).to_contain_text("No seats are in use")
    tab.keyboard.press("/")
    tab.keyboard.type("USER-50")
    for number in range(51):
        acquire(cluster, "many", f"user-{number}")
    cluster.run("borrow", "many", "--for", "3d", "--user", "traveler")
    users = tab.locator("#holders tbody strong")
    expect(users).to_have_count(50)
    # The live updates have kept the focus and the typed text.
    tab.keyboard.press("Enter")
    expect(users).to_have_text(["user-50"])
    tab.goto("/products/many?q=ravel")
    expect(users).to_have_text(["traveler"])
    tab.goto("/products/many")
    press(tab, "Next page")
    expect(users).to_have_text(["user-50", "traveler"])
    press(tab, "Borrowed")
    expect(users).to_have_text(["traveler"])


def test_a_license_is_requested_previewed_and_renewed(tab, cluster):
    tab.goto("/licenses")
    press(tab, "Request a license")
    request = cluster.run("vendor", "inspect", download(tab, "Download request")).stdout
    fingerprints = tab.locator(".copy code").all_inner_texts()
    assert [fingerprint in request for fingerprint in fingerprints] == [True, True]

    terms = ("--counting", "per-user", "--borrow", "7d", "--units", 9, "--version-max", "2.1")
    terms += ("--expiration", "2099-01-01")
    files = cluster.issue("cam", "--seats", 5, *terms), cluster.issue("post", "--seats", 1)
    cluster.run("vendor", "bundle", *files, "-o", "both.license")
    upload(tab, cluster.home / "both.license")
    expect(tab.get_by_text("New license")).to_have_count(2)
    cluster.run("license", "show", "cam", code=3)
    press(tab, "Install 2 licenses")
    expect(license_row(tab, "cam")).to_contain_text("Serving")
    upload(tab, files[1])
    expect(tab.locator("main")).to_contain_text("Already installed")

    dates = ("--activation", "2099-01-01", "--expiration", "2100-01-01")
    upload(tab, cluster.issue("cam", "--seats", 8, *dates, "--armor"))
    ends = "Ends Dec 31, 2098, 23:59:59 UTC Dec 31, 2099, 23:59:59 UTC"
    changes = ["Seats 5 8", "Starts – Jan 1, 2099", ends, "Serial 1 2"]
    expect(tab.locator(".changed")).to_have_text(changes)
    press(tab, "Install 1 license")
    expect(license_row(tab, "cam")).to_contain_text("Pending renewal")
    press(tab, "cam")
    pending = re.compile("Pending renewal.*8 seats from Jan 1, 2099", re.S)
    expect(tab.locator("#terms")).to_contain_text(pending)
    tab.goto("/")
    expect(tab.locator("#product-cam")).to_contain_text("Dec 31, 2099")
    upload(tab, cluster.request["request"])
    expect(tab.get_by_role("alert")).to_contain_text("request")


def test_a_trial_shows_its_end_and_a_warning(tab, cluster):
    cluster.license("try", "--seats", 1, "--trial", "14d")
    expect(tab.locator("#product-try")).to_contain_text("14 days after first use")
    tab.goto("/licenses")
    expect(license_row(tab, "try")).to_contain_text("14 days after first use")
    press(tab, "try")
    card = tab.locator("#terms")
    expect(card).to_contain_text("14 days after first use")
    acquire(cluster, "try", "alice")
    expect(card.locator(".badge.warn")).to_have_text("Ends in 14 days")
    expect(card.locator("dt:text-is('ends') + dd")).to_contain_text("UTC")
    tab.goto("/")
    expect(tab.locator("#notices")).to_contain_text(re.compile("try.*expires after"))


def test_a_policy_is_checked_compared_applied_and_explained(tab, cluster):
    rules = '\n# </textarea>\n[[deny]]\nname = "no guests"\nusers = ["guest"]\n'
    rules += '[[reserve]]\nproducts = ["demo"]\nusers = ["carol"]\nseats = '
    tab.goto("/policy")
    press(tab, "Edit policy")
    draft = tab.get_by_label("Draft")
    draft.fill(rules + "many\n")
    press(tab, "Check and compare")
    press(tab, "Line 9")
    tab.keyboard.type("seats = 4")
    expect(draft).to_have_value(rules + "4\n")
    press(tab, "Check and compare")
    expect(tab.locator(".source .good").last).to_have_text("+seats = 4")
    acquire(cluster, "demo", "guest")
    press(tab, "Apply policy")
    assert download(tab, "Download").read_bytes().decode() == rules + "4\n"
    acquire(cluster, "demo", "guest", code=3)
    for user, answer in (("guest", "Denied.*no guests"), ("carol", "Allowed")):
        tab.get_by_role("textbox", name="User").fill(user)
        press(tab, "Explain")
        expect(tab.locator("#answer")).to_contain_text(re.compile(answer))
    tab.goto("/products/demo")
    expect(tab.locator("#reservations")).to_contain_text(re.compile("carol.*0 of 4"))


def test_a_concurrent_policy_change_loses_neither_version(tab, cluster):
    tab.goto("/policy/edit")
    example = tab.locator("#example").inner_text()
    tab.get_by_label("Draft").fill(example)
    press(tab, "Check and compare")
    expect(tab.locator(".source")).to_be_visible()
    apply_policy(cluster, "# from a colleague\n")
    press(tab, "Apply policy")
    expect(tab.get_by_label("Draft")).to_have_value(example)
    press(tab, "Check and compare")
    expect(tab.get_by_role("alert")).to_contain_text("changed while you were editing")
    expect(tab.locator(".source")).to_contain_text("-# from a colleague")
    press(tab, "Keep editing")
    expect(tab.get_by_label("Draft")).to_have_value(example)


def test_reports_show_demand_and_export_csv(tab, cluster):
    cluster.license("mesh", "--seats", 2)
    apply_policy(cluster, '[groups.design]\nusers = ["alice"]\n')
    acquire(cluster, "mesh", "alice")
    acquire(cluster, "mesh", "=1+1")
    acquire(cluster, "mesh", "bob", code=3)
    press(tab, "mesh")
    press(tab, "Usage report")
    tab.get_by_role("combobox", name="Period").select_option("7d")
    press(tab, "Show report")
    figures = ["2", "2", re.compile(r"0\.\d"), "0%", "0", "2", "1", "3", "3", "1 short"]
    expect(tab.locator("#by-product td")).to_have_text(figures)
    expect(tab.locator("#denials")).to_contain_text(re.compile("No seat free.*bob", re.S))
    expect(tab.locator("#by-group")).to_contain_text("design")
    expect(tab.locator(".heat-5").first).to_have_text("2")
    views = {"user": "'=1+1", "group": "design"}
    others = ("product", "license", "project", "machine", "month", "denial", "hour", "time")
    for view, cell in (views | dict.fromkeys(others, "mesh")).items():
        rows = csv.reader(download(tab, f"CSV by {view}").read_text().splitlines())
        assert any(cell in row for row in rows), view
    tab.goto("/reports?from=2001-01-01&through=2001-01-31")
    expect(tab.locator("main")).to_contain_text("No use was recorded")
    tab.goto("/reports?zone=Nowhere")
    expect(tab.get_by_role("alert")).to_contain_text("unknown time zone")


def test_tokens_and_certificates_are_revoked(tab, cluster):
    pki, token = cluster.dir / "pki", cluster.home / "ci.token"
    cluster.run("pki", "issue", "application", "farm", "--dir", pki)
    tab.goto("/access")
    tab.get_by_label("Application name").fill("ci")
    press(tab, "Issue token")
    token.touch(mode=0o600)
    token.write_text(tab.locator("#secret").inner_text())
    press(tab, "Done")
    env = cluster.bare_env | {"TRINE_HOST": cluster.hosts[0], "TRINE_CA": cluster.ca}
    pair = {"TRINE_CERT": pki / "application-farm.pem", "TRINE_KEY": pki / "application-farm.key"}
    for name, action, credential in (
        ("ci", "Revoke tokens", {"TRINE_TOKEN_FILE": token}),
        ("application-farm", "Revoke certificate", pair),
    ):
        press(tab, f"Revoke {name}")
        acquire(cluster, "demo", "ci", env=env | credential)
        press(tab, action)
        expect(tab.locator("#notice")).to_contain_text("revoked")
        acquire(cluster, "demo", "ci", env=env | credential, code=5)
    expect(tab.locator("#changes tbody tr").first).to_contain_text("Revoke certificate")
    listed = cluster.json("pki", "list", "--dir", pki)["certificates"]
    for name in ("operator-developer", "node-1"):
        fingerprint = next(row["fingerprint"] for row in listed if row["name"] == name)
        assert tab.goto(f"/access/certificates/revoke?id={fingerprint}").status == 403


def test_pages_fit_a_phone_and_keep_the_theme(tab):
    tab.set_viewport_size({"width": 360, "height": 700})
    press(tab, "Switch between light and dark")
    for path in ("", "products/demo", "licenses", "policy", "policy/edit", "reports", "access"):
        tab.goto(f"/{path}")
        expect(tab.locator("html")).to_have_css("color-scheme", "dark")
        expect(tab.locator("html")).to_have_js_property("scrollWidth", 360)


@pytest.mark.failover
def test_a_failover_is_shown_without_a_reload(tab, cluster):
    old = cluster.kill_leader()
    eventually(lambda: not cluster.pid(old))
    # `trine up` restarts it. Suspending the new process keeps it down.
    with cluster.frozen(old):
        expect(tab.locator(f"#{old}")).to_contain_text(re.compile(r"Down.*0 of \d+ shares", re.S))
        expect(tab.locator("#findings")).to_contain_text(old)
        new = cluster.leader()
        expect(tab.locator(f"#{new}")).to_contain_text("Leader")
        expect(tab.locator("#balancer-1")).to_contain_text(f"Routes to {new}")
    expect(tab.locator(f"#{old}")).to_contain_text("Follower")


@pytest.mark.failover
def test_without_a_quorum_the_nodes_are_named_and_data_is_marked(tab, cluster):
    acquire(cluster, "demo", "last-seen")
    tab.goto("/products/demo")
    expect(tab.locator("#holders")).to_contain_text("last-seen")
    with cluster.frozen("node-1", "node-3"):
        expect(tab.locator("#holders.stale")).to_contain_text("last-seen")
        press(tab, "See what is wrong")
        expect(tab.locator("#verdict")).to_have_text("No quorum")
        expect(tab.locator("[id^=node-] .badge")).to_have_text(["Down", "Waiting", "Down"])
        expect(tab.locator("#products.stale #product-demo")).to_contain_text("Unknown")
        expect(tab.locator("#faults")).to_contain_text("no leader answers")
        expect(tab.locator("#balancer-1")).not_to_contain_text(re.compile("node-[13]"))
        for path in ("/policy", "/access", "/reports?period=1y", "/licenses", "/"):
            tab.goto(path)
            expect(tab.get_by_role("alert").first).to_have_text(re.compile("Stale|Cannot read"))
            expect(tab.locator("main .banner", has_text="node-")).to_have_count(0)
        press(tab, "Notifications")
        expect(tab.locator("section header .badge")).to_have_text(["Active"] + ["Unknown"] * 6)
        tab.goto("/")
    expect(tab.locator(".stale")).to_have_count(0)
    expect(tab.locator("#servers")).to_contain_text("Leader")


class TestLargeCatalog(OnOwnCluster):
    def test_many_licenses_are_installed_paged_and_searched(self, tab, cluster):
        rows = "".join(f"tool-{number:03},1\n" for number in range(70))
        (cluster.home / "tools.csv").write_text("product,seats\n" + rows)
        cluster.run(
            *("vendor", "issue", "--dir", cluster.dir / "vendor", "--from", "tools.csv"),
            *("--request", cluster.request["request"], "-o", "tools.license"),
            *("--ca-fingerprint", cluster.request["ca_fingerprint"]),
        )
        upload(tab, cluster.home / "tools.license")
        expect(tab.locator("article")).to_have_count(50)
        press(tab, "Install 70 licenses")
        expect(tab.locator("body")).to_contain_text("and 67 more")
        for path, row in (("/licenses", "#licenses tbody tr"), ("/", "#products tbody tr")):
            tab.goto(path)
            expect(tab.locator(row)).to_have_count(50)
            press(tab, "Next page")
            expect(tab.get_by_role("link", name="tool-069")).to_be_visible()
            tab.get_by_role("searchbox").fill("TOOL-01")
            press(tab, "Search")
            expect(tab.locator(row)).to_have_count(10)


class TestTokens(OnOwnCluster):
    def test_totals_count_a_product_with_its_own_license_and_a_pool_once(self, tab, cluster):
        cluster.license("cad", "--seats", 1)
        cluster.license("tokens", "--seats", 10, "--price", "cad=10")
        for user in ("ann", "bob"):
            acquire(cluster, "cad", user)
        cluster.start("acquire", "cad", "--wait", "5m")
        tab.goto("/")
        expect(tab.locator("dt:text-is('Seats in use') + dd")).to_have_text("2")
        expect(tab.locator("dt:text-is('Requests waiting') + dd")).to_have_text("1")


def test_a_product_shows_its_next_loss_of_seats(tab, cluster):
    def sell(number, *terms):
        ids = ("--product-code", 71, "--tmr-id", number)
        return cluster.license("lathe", *ids, *terms)["license"]

    sell(1, "--seats", 4)
    sell(2, "--seats", 2, "--expiration", "2099-01-01")
    tab.goto("/")
    expect(tab.locator("#product-lathe")).to_contain_text("2 seats on Dec 31, 2098")
    successor = sell(3, "--seats", 2, "--activation", "2099-01-01")
    expect(tab.locator("#product-lathe")).to_contain_text("Never")
    tab.goto("/licenses")
    expect(tab.get_by_text(f"Followed by {successor}")).to_be_visible()
