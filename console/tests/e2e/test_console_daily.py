"""An administrator's daily tasks, and axe-core on each page that they use."""

import os
import re
from pathlib import Path

import pytest
from console_browser import accessibility_faults, http, license_row, press
from playwright.sync_api import expect
from portal_fixtures import Portal

from conftest import OnOwnCluster, eventually

pytest_plugins = ["console_browser"]


def inspect(tab, name):
    """Checks the page on a phone, where tables scroll. Saves pictures in $TRINE_SCREENSHOTS."""
    if folder := os.environ.get("TRINE_SCREENSHOTS"):
        tab.screenshot(path=Path(folder) / f"{name}.png", full_page=True)
    size = tab.viewport_size
    tab.set_viewport_size({"width": 360, "height": 700})
    expect(tab.locator("html")).to_have_js_property("scrollWidth", 360)
    assert not accessibility_faults(tab), name
    tab.set_viewport_size(size)


def new_vendor(cluster, name, firm):
    cluster.run("vendor", "init", "--dir", cluster.home / name, "--name", name, "--firm", firm)
    return cluster.home / name


def test_a_user_is_followed_across_products(tab, cluster):
    cluster.license("cad", "--seats", 2, "--units", 100)
    cluster.license("cam", "--seats", 1, "--named-users", 3)
    (cluster.home / "policy.toml").write_text(
        'time_zone = "Asia/Tokyo"\n[[deny]]\nname = "no demos"\nproducts = ["demo"]\n'
        'users = ["ana"]\n[[idle]]\ntimeout = "1s"\n[[max_ttl]]\nttl = "2h"\n'
    )
    cluster.run("policy", "apply", "policy.toml", "--yes")
    ana = ("--user", "ana", "--machine", "ws-1", "--ttl", "1h")
    lease = cluster.json("acquire", "cad", *ana, "--project", "bridge")
    cluster.run("acquire", "cam", *ana)
    cluster.run("acquire", "cad", "--user", "anatol", "--ttl", "1h")
    cluster.start("acquire", "cad", *ana, "--wait", "5m")
    cluster.run("acquire", "demo", *ana, code=3)
    cluster.run("units", "consume", "cad", 95)

    expect(tab.locator("#notices")).to_contain_text("5 of 100 units are left")
    expect(tab.locator("main h2")).to_have_text(["Findings", "Products", "Servers"])
    inspect(tab, "overview")
    press(tab, "Notifications")
    expect(tab.locator("section", has_text="Few units")).to_contain_text("Active")
    expect(tab.locator("section", has_text="denied repeatedly")).to_contain_text("Clear")
    inspect(tab, "notifications")

    url = f"https://{cluster.hosts[0]}/v1/leases/{lease['lease']}-{lease['token']}/renew"
    renewal = {"json": {"idle": 3_600}, "cert": cluster.application}
    eventually(lambda: "SEAT_IDLE" in http(cluster.ca).post(url, **renewal).text)
    tab.goto("/products/cad")
    expect(tab.locator("#holders")).to_contain_text(re.compile("bridge.*Idle for.*reclaimed", re.S))
    inspect(tab, "product")
    press(tab, "Refusals")
    expect(tab.locator("#refusals")).to_contain_text(re.compile("demo.*ana.*no demos", re.S))
    inspect(tab, "refusals")
    press(tab, "ana")
    expect(tab.locator("#holders tbody th")).to_have_text(["cad", "cam"])
    expect(tab.locator("#queue tbody th")).to_have_text(["cad"])
    expect(tab.locator("#assignments")).to_contain_text(re.compile("cam.*ws-1", re.S))
    expect(tab.locator("#refusals")).to_contain_text("no demos")
    inspect(tab, "user")
    press(tab, "Usage report")
    expect(tab.locator("#by-project")).to_contain_text("bridge")
    expect(tab.locator("#by-user")).not_to_contain_text("anatol")
    expect(tab.locator("#by-hour")).to_contain_text("Asia/Tokyo")
    inspect(tab, "reports")
    tab.goto("/policy?user=ana&product=cad&version=2")
    expect(tab.locator("#explain .facts")).to_contain_text(re.compile("timeout1s.*limit2h", re.S))
    inspect(tab, "policy")
    for path in ("policy/edit", "access", "devices", "users"):
        tab.goto(f"/{path}")
        inspect(tab, path.replace("/", "-"))


class TestMaintenance(OnOwnCluster):
    def test_a_maintenance_window_names_who_has_not_followed(self, tab, cluster):
        cluster.license("fem", "--seats", 2)
        lease = cluster.json("acquire", "fem", "--user", "bo<b>", "--ttl", "5m")
        press(tab, "Maintenance")
        tab.get_by_label("Length in minutes").fill("10")
        press(tab, "Open the window")
        expect(tab.locator("#window")).to_contain_text("Not safe to stop yet")
        expect(tab.locator("#unextended")).to_contain_text("bo<b>")
        inspect(tab, "maintenance")
        url = f"https://{cluster.hosts[0]}/v1/leases/{lease['lease']}-{lease['token']}/renew"
        for body, is_extended in (({}, False), ({"may_extend": True}, True)):
            renewal = http(cluster.ca).post(url, json=body, cert=cluster.application).json()
            assert (renewal["expires_in"] > 900) == is_extended
        expect(tab.locator("#window")).to_contain_text("Safe to stop every server")
        press(tab, "End the window")
        expect(tab.locator("#window")).to_contain_text("No window is open")


def test_the_report_names_the_license_that_is_short(tab, cluster):
    cluster.license("studio", "--tmr-id", 1, "--seats", 4, "--feature-map", 1)
    premium = cluster.license("studio", "--tmr-id", 2, "--seats", 1, "--feature-map", 3)["license"]
    for user, code in (("ann", 0), ("bo", 3), ("cy", 3)):
        cluster.run("acquire", "studio", "--features", 2, "--user", user, code=code)
    tab.goto("/reports?product=studio")
    expect(tab.locator("#by-product")).to_contain_text("2 short on a license")
    rows = [re.compile(f"{premium}.*2 short", re.S), re.compile("4 spare")]
    expect(tab.locator("#by-license tbody tr")).to_have_text(rows)
    inspect(tab, "reports-by-license")


def test_named_users_emergency_mode_and_removal(tab, cluster):
    cluster.license("mesh", "--seats", 1, "--named-users", 1, "--allow-emergency")
    tab.goto("/licenses")
    expect(license_row(tab, "mesh")).to_be_visible()
    inspect(tab, "licenses")
    press(tab, "mesh")
    expect(tab.locator("#terms")).to_be_visible()
    inspect(tab, "license")
    press(tab, "Named users")
    tab.get_by_label("User to add").fill("bo&<b>")
    press(tab, "Add user")
    expect(tab.locator("#users")).to_contain_text(re.compile("1 of 1 assigned.*bo&<b>", re.S))
    inspect(tab, "named-users")
    cluster.run("acquire", "mesh", "--user", "cy", code=3)
    press(tab, "Remove bo&<b>")
    press(tab, "Remove user")
    expect(tab.locator("#users")).to_contain_text("No users are assigned")

    tab.goto("/licenses")
    press(tab, "mesh")
    press(tab, "Emergency mode")
    inspect(tab, "emergency")
    press(tab, "Start emergency mode")
    expect(tab.locator("#terms")).to_contain_text("emergency mode ends")
    cluster.run("acquire", "mesh", "--user", "cy", "--count", 5)
    press(tab, "Remove")
    cluster.run("license", "show", "mesh")
    press(tab, "Remove license")
    expect(tab.locator("#notice")).to_contain_text("is removed")
    cluster.run("license", "show", "mesh", code=3)
    tab.goto("/access")
    for action in ("Add named user", "Remove named user", "Start emergency", "Remove license"):
        expect(tab.locator("#changes")).to_contain_text(action)


def test_a_vendor_is_trusted_after_its_fingerprint_and_a_ca_never(tab, cluster):
    root = new_vendor(cluster, "Beta", 7_100_001) / "vendor.root"
    for file in (cluster.ca, root):
        tab.goto("/vendors")
        tab.get_by_label("Vendor root file").set_input_files(file)
        press(tab, "Show fingerprint")
        expect(tab.locator("main")).to_contain_text("Beta" if file == root else "not a vendor root")
    fingerprint = tab.locator("dd code").inner_text()
    assert fingerprint in cluster.run("vendor", "inspect", root).stdout
    assert fingerprint not in cluster.run("trust", "list").stdout
    inspect(tab, "trust")
    form = {"csrf": tab.locator("main [name=csrf]").input_value()}
    form["root"] = Path(cluster.ca).read_bytes().hex()
    assert tab.request.post("/vendors/trust", form=form).status == 400
    press(tab, "Trust vendor")
    expect(tab.locator("#vendors")).to_contain_text(fingerprint)
    inspect(tab, "vendors")


@pytest.fixture
def portal(tmp_path):
    with Portal(tmp_path) as running:
        yield running


def test_a_ticket_of_a_new_vendor_is_activated(tab, cluster, portal):
    vendor = new_vendor(cluster, "Gamma", 7_100_002)
    (vendor / "root.key").unlink()
    fingerprint = portal.json("import", vendor)["root_fingerprint"]
    product = portal.api.product()
    ticket = portal.api.ticket(product)
    tab.goto("/licenses")
    press(tab, "Activate a ticket")
    tab.get_by_label("Portal address").fill(portal.url)
    for code in ("AAAAA-AAAAA-AAAAA-AAAAA-AAAAA", ticket["code"]):
        tab.get_by_label("Ticket code").fill(code)
        press(tab, "Activate")
        expect(tab.locator("dd code")).to_have_text(fingerprint)
        press(tab, "Trust vendor")
        if code != ticket["code"]:
            expect(tab.get_by_role("alert").last).to_contain_text("the portal refused")
            assert fingerprint not in cluster.run("trust", "list").stdout
            inspect(tab, "activate")
    expect(tab.locator("#notice")).to_contain_text(f"{product['name']} is activated")
    expect(license_row(tab, product["name"])).to_contain_text("Serving")
    assert portal.api.get(f"tickets/{ticket['id']}")["delivery"] == "confirmed"


class TestTokenPools(OnOwnCluster):
    def test_products_are_under_their_pools_and_tokens_are_not_seats(self, tab, cluster):
        prices = ",".join(f"tool-{number:02}={5 * number}" for number in range(1, 19))
        cluster.license("tokens", "--seats", 100, "--price", prices)
        cluster.license("tool-02", "--seats", 1)
        other = new_vendor(cluster, "Beta", 7_000_042)
        cluster.run("trust", "add", other / "vendor.root")
        terms = ("--product", "credits", "--seats", 30, "--price", "mesh=3,flow=10,tool-01=1")
        request = ("--request", cluster.request["request"], "-o", "credits.license")
        fingerprint = ("--ca-fingerprint", cluster.request["ca_fingerprint"])
        cluster.run("vendor", "issue", "--dir", other, *terms, *request, *fingerprint)
        installed = cluster.run("license", "install", "credits.license")
        assert "does not pay for tool-01" in installed.stderr
        for seats in ("tool-02:3", "tool-12", "flow:2"):
            cluster.run("acquire", seats, "--user", "ana", "--ttl", "1h")
        cluster.start("acquire", "tool-05", "--wait", "5m")

        expect(tab.locator("#totals dd").first).to_have_text("6")
        expect(tab.locator("#totals dd").nth(1)).to_have_text("1")
        names = tab.locator("#products tbody th a").all_inner_texts()
        assert names[:6] == ["credits", "flow", "mesh", "demo", "tokens", "tool-01"]
        expect(tab.locator("#product-tokens")).to_contain_text("80 of 100 tokens")
        expect(tab.locator("#product-tokens")).to_contain_text("Held for the queue")
        expect(tab.locator("#product-tool-18")).to_contain_text("Too few tokens")
        expect(tab.locator("#product-flow")).to_contain_text("2 and room for 1 more")
        inspect(tab, "tokens-overview")

        press(tab, "tool-02")
        expect(tab.locator("#holders")).to_contain_text("20 from tokens")
        expect(tab.locator("#use svg").first).to_be_visible()
        expect(tab.locator("#licenses tbody th")).to_have_text(["tool-02", "tokens"])
        inspect(tab, "tokens-product")
        tab.locator("#totals").get_by_role("link", name="tokens").click()
        expect(tab.locator("#paid-for tbody tr")).to_have_count(18)
        expect(tab.locator("#totals")).to_contain_text("Tokens in use")
        inspect(tab, "tokens-pool")

        cluster.run("acquire", "tool-06", "--user", "bo", code=3)
        press(tab, "Reports")
        rows = tab.locator("#by-product tbody tr")
        expect(rows.filter(has_text="tool-06")).to_contain_text("Too few tokens")
        expect(rows.filter(has_text="mesh")).to_contain_text("See credits")
        expect(tab.locator("#denials")).to_contain_text("tokens")
        # A product that only tokens pay for belongs to the vendor of its pool.
        tab.goto("/?vendor=Beta")
        expect(tab.locator("#products tbody th a")).to_have_text(["credits", "flow", "mesh"])
