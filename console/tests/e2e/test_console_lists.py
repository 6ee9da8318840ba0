"""Sorting, filters, search and links at a site of realistic size. No test changes that site."""

import csv
import re
from datetime import datetime

import pytest
from console_browser import accessibility_faults, press
from console_site import ACME, BOREALIS, CURIE, HOLDERS, LICENSES, SEATS, populate
from playwright.sync_api import expect

from conftest import OnOwnCluster, eventually, new_cluster

pytest_plugins = ["console_browser"]

MARKUP = '"><b>x</b>'
# Each page with a table that has rows, and the last of those tables to load.
PAGES = {
    "/": "#products",
    "/licenses": "#licenses",
    "/products/cad-pro": "#holders",
    "/products/render": "#queue",
    "/users": "#holders",
    "/users?q=anna": "#refusals",
    "/refusals": "#refusals",
    "/reports": "#by-product",
    "/vendors": "#vendors",
    "/access": "#changes",
}


@pytest.fixture(scope="module")
def cluster():
    with new_cluster() as cluster:
        populate(cluster)
        yield cluster


def products_of(vendor):
    return sorted({product for product, *_ in LICENSES[vendor]})


def heading(tab, table, title):
    return tab.locator(f"{table} thead th", has=tab.get_by_role("link", name=title, exact=True))


def sort(tab, table, title, order):
    """Clicks a heading, and waits for the sorted page."""
    heading(tab, table, title).get_by_role("link").click()
    expect(heading(tab, table, title)).to_have_attribute("aria-sort", order)
    expect(tab.locator(f"{table} [aria-sort]")).to_have_count(1)
    tab.wait_for_load_state()


def column(tab, table, title):
    """The cells under a heading."""
    number = heading(tab, table, title).evaluate("cell => cell.cellIndex + 1")
    return tab.locator(f"{table} tbody tr > :nth-child({number})")


def search(tab, text):
    tab.get_by_role("searchbox").fill(text)
    press(tab, "Search")


def choose_vendor(tab, vendor, button="Filter"):
    tab.get_by_role("combobox", name="Vendor").select_option(label=vendor)
    with tab.expect_navigation():
        press(tab, button)


def total(tab, name):
    return tab.locator(f"dt:text-is('{name}') + dd")


def summary(tab):
    """Checks it against the findings. On a busy machine, they include one about a slow disk."""
    verdict, color, badges = tab.evaluate(
        """() => {
          const verdict = document.querySelector('#verdict .badge');
          const badges = [...document.querySelectorAll('#findings .badge')];
          return [verdict.innerText, [...verdict.classList], badges.map(it => it.innerText)];
        }"""
    )
    assert ("bad" in color) == ("Error" in badges), (verdict, badges)
    assert ("warn" in color) == ("Warning" in badges and "Error" not in badges), (verdict, badges)
    assert ("good" in color) == (badges == ["Passed"]) == ("Passed" in badges), (verdict, badges)
    return verdict


def test_the_summary_agrees_with_the_findings_and_each_links_to_its_page(tab):
    findings = tab.locator("#notices li")
    expect(findings).to_have_text([re.compile("cad-pro.*expires"), re.compile("solver.*50 of")])
    assert summary(tab) == "Needs attention"
    press(findings.first, "Open the license")
    expect(tab.locator("h1")).to_have_text("cad-pro")
    expect(total(tab, "seats")).to_have_text("10")
    expect(tab.get_by_role("link", name="Request a renewal")).to_be_visible()
    tab.goto("/notifications")
    press(tab, "Install a refill")
    expect(column(tab, "#licenses", "Product")).to_have_text(["solver"])
    expect(tab.get_by_label("License file")).to_be_visible()


def test_numbers_sort_as_numbers_and_a_third_click_restores_the_order(tab):
    tab.goto("/licenses")
    seats = column(tab, "#licenses", "Seats")
    before = seats.all_inner_texts()
    sold = sorted(seats for licenses in LICENSES.values() for _, seats, *_ in licenses)
    sort(tab, "#licenses", "Seats", "descending")
    expect(seats).to_have_text([str(it) for it in reversed(sold)])
    sort(tab, "#licenses", "Seats", "ascending")
    expect(seats).to_have_text([str(it) for it in sold])
    press(tab, "Seats")
    expect(tab.locator("[aria-sort]")).to_have_count(0)
    expect(seats).to_have_text(before)


@pytest.mark.parametrize(("path", "table"), [("/", "#products"), ("/licenses", "#licenses")])
def test_dates_sort_as_dates_and_never_is_the_latest(tab, path, table):
    tab.goto(path)
    sort(tab, table, "Ends", "ascending")
    ends = column(tab, table, "Ends").all_inner_texts()
    assert [end.strip() for end in ends[-4:]] == ["Never"] * 4
    days = [re.search(r"\w+ \d+, \d{4}", end)[0] for end in ends[:-4]]
    assert days == sorted(days, key=lambda day: datetime.strptime(f"{day} +0000", "%b %d, %Y %z"))
    assert column(tab, table, "Product").all_inner_texts()[:3] == ["cad-pro", "thermal", "spice"]


def test_holders_are_sorted_across_pages(tab):
    tab.goto("/users")
    users = tab.locator("#holders tbody strong")
    expect(users).to_have_text([user for user, *_ in SEATS[:50]])
    press(tab, "Next page")
    expect(users).to_have_count(5)
    # A new order starts on the first page.
    sort(tab, "#holders", "User and machine", "ascending")
    sort(tab, "#holders", "User and machine", "descending")
    names = sorted((user for user, *_ in SEATS), reverse=True)
    expect(users).to_have_text(names[:50])
    press(tab, "Next page")
    expect(users).to_have_text(names[50:])
    search(tab, "ben.")
    expect(users).to_have_text([name for name in names if name.startswith("ben.")])


def test_numbers_in_names_sort_as_numbers_and_empty_cells_are_last(tab):
    tab.goto("/products/cad-pro")
    sort(tab, "#holders", "Holder and credential", "ascending")
    machines = [re.compile(rf"ws-{number}\b") for number in range(1, 24)]
    expect(column(tab, "#holders", "User and machine")).to_have_text(machines)
    tab.goto("/users")
    for order in ("ascending", "descending"):
        sort(tab, "#holders", "Project", order)
        expect(column(tab, "#holders", "Project")).to_have_text(["bridge-2"] * 9 + [""] * 41)


@pytest.mark.parametrize("path", PAGES)
def test_each_heading_sorts_the_cells_below_it(tab, path):
    """Headings and cells are declared apart. Other tests cover dates, durations and states."""
    others = {"Ends", "Expires", "When", "Status", "Held for", "Expires in", "Waiting", "At 99%"}
    others |= {"Fingerprint", "Root fingerprint"}

    def key(text):
        text = " ".join(text.lower().split()).replace("–", "0")
        # `1,200 of 2,000` sorts as 1200.
        text = re.sub(r"(?<=\d)(,(?=\d)| of \d.*)", "", text)
        return not text, re.sub(r"\d+", lambda digits: digits[0].zfill(20), text)

    tab.goto(path)
    expect(tab.locator(f"{PAGES[path]} tbody tr").first).to_be_visible()
    links = tab.locator("a.sort").evaluate_all("links => links.map(it => [it.innerText, it.href])")
    for title, address in links:
        if title not in others:
            tab.goto(address)
            chosen = tab.locator("th[aria-sort]")
            expect(chosen).to_have_text(title)
            cells = chosen.evaluate(
                "th => [...th.closest('table').tBodies[0].rows]"
                ".map(row => row.cells[th.cellIndex].innerText)"
            )
            is_descending = chosen.get_attribute("aria-sort") == "descending"
            assert cells == sorted(cells, key=key, reverse=is_descending), address


def test_the_vendor_the_search_and_the_order_survive_each_other_and_live_updates(tab):
    names = tab.locator("#products tbody th")
    expect(names).to_have_count(20)
    expect(total(tab, "Seats in use")).to_have_text("55")
    sort(tab, "#products", "Product", "ascending")
    choose_vendor(tab, BOREALIS)
    expect(names).to_have_text(products_of(BOREALIS))
    expect(total(tab, "Seats in use")).to_have_text("15")
    expect(total(tab, "Requests waiting")).to_have_text("0")
    expect(total(tab, "Products at capacity")).to_have_text("0 of 6")
    expect(total(tab, "Next license to end")).to_have_text(re.compile("in 6[01] days"))
    search(tab, "IC")
    expect(names).to_have_text(["schematic", "spice"])
    sort(tab, "#products", "Product", "descending")
    # A choice that is not submitted yet survives too.
    tab.get_by_role("combobox", name="Vendor").select_option(label=CURIE)
    for _ in range(2):
        tab.wait_for_event("requestfinished", lambda it: "x-live-update" in it.headers)
    expect(names).to_have_text(["spice", "schematic"])
    press(tab, "Filter")
    expect(names).to_have_text(["optics", "acoustics"])
    choose_vendor(tab, "All vendors")
    expect(names).to_have_text(["spice", "schematic", "optics", "acoustics"])


def test_reports_and_their_files_are_filtered_by_vendor(tab):
    tab.goto("/reports")
    sort(tab, "#by-product", "Peak", "descending")
    sort(tab, "#by-user", "User", "ascending")
    choose_vendor(tab, CURIE, "Show report")
    names = column(tab, "#by-product", "Product")
    expect(names).to_have_count(7)
    assert names.all_inner_texts()[:2] == ["flow", "solver"]
    users = sorted([user for user, product, _ in SEATS if product in ("flow", "solver")] + ["otto"])
    expect(column(tab, "#by-user", "User")).to_have_text(users)
    expect(tab.locator("#denials")).not_to_contain_text("render")
    expect(tab.locator("#by-time h2")).to_have_text("Use of flow over time")
    expect(tab.locator("[name=product] option")).to_have_text(["All products", *products_of(CURIE)])
    with tab.expect_download() as started:
        press(tab, "CSV by product")
    rows = csv.DictReader(started.value.path().read_text().splitlines())
    assert [row["product"] for row in rows] == products_of(CURIE)


def test_licenses_are_a_compact_table_without_a_remove_button(tab):
    tab.goto("/licenses")
    expect(tab.locator("#licenses tbody tr")).to_have_count(22)
    assert tab.locator("html").evaluate("page => page.scrollHeight") < 1_500
    expect(tab.get_by_role("link", name="Remove")).to_have_count(0)
    press(tab, "Vendors")
    press(tab, BOREALIS)
    expect(column(tab, "#licenses", "Vendor")).to_have_text([BOREALIS] * 7)


def test_a_product_lists_its_licenses_and_a_holder_names_its_own(tab, cluster):
    held = {
        license["id"]: license["seats_held"]
        for license in cluster.json("license", "show", "cad-pro")["licenses"]
    }
    assert len(held) == 2 and sum(held.values()) == HOLDERS["cad-pro"]
    press(tab, "cad-pro")
    expect(column(tab, "#licenses", "License")).to_have_text(list(held))
    expect(column(tab, "#licenses", "In use")).to_have_text([str(it) for it in held.values()])
    serving = column(tab, "#holders", "License")
    for license, count in held.items():
        expect(serving.filter(has_text=license)).to_have_count(count)
    license = serving.first.inner_text()
    serving.first.get_by_role("link").click()
    expect(total(tab, "seats in use")).to_have_text(str(held[license]))
    expect(total(tab, "vendor")).to_have_text(ACME)


def test_part_of_a_name_finds_seats_assignments_and_refusals(tab):
    tab.goto("/users")
    users = tab.locator("#holders tbody strong")
    search(tab, "anna")
    annas = [user for user, *_ in SEATS if "anna" in user]
    expect(users).to_have_text(annas)
    expect(tab.locator("#refusals strong")).to_have_text(["joanna.lind"])
    press(tab, "anna.berg")
    expect(users).to_have_text(["anna.berg"])
    search(tab, " M.OKAF ")
    expect(users).to_have_text(["kim.okafor"])
    expect(tab.locator("#assignments strong")).to_have_text(["kim.okafor"])
    tab.goto("/users?name=anna")
    press(tab, "Search for names that contain “anna”")
    expect(users).to_have_text(annas)
    tab.goto("/products/cad-pro?q=A.BERG")
    expect(users).to_have_text(["anna.berg", "dara.berg", "hana.berg"])
    tab.goto("/refusals?q=anna")
    expect(tab.locator("#refusals strong")).to_have_text(["joanna.lind"])
    tab.goto("/licenses?q=curie")
    expect(column(tab, "#licenses", "Product")).to_have_text(products_of(CURIE))


def test_a_report_for_part_of_a_name_offers_the_whole_names(tab):
    tab.goto("/reports?project=BRIDGE")
    expect(tab.locator("#suggestions a")).to_have_text(["bridge-2"])
    tab.goto("/reports?user=anna")
    press(tab.locator("#suggestions"), "anna.berg")
    expect(column(tab, "#by-user", "User")).to_have_text(["anna.berg"])
    expect(tab.locator("#suggestions")).to_have_count(0)


def test_parameters_stay_text_and_have_limits(tab):
    for path in ("/", "/licenses", "/reports", "/users", "/products/cad-pro"):
        names = ("q", "vendor", "products.sort", "licenses.page", f"{MARKUP}.sort", "attributes")
        assert tab.goto(path + "?" + "&".join(f"{name}={MARKUP}" for name in names)).status == 200
        assert tab.locator("main b, main [name=attributes]").count() == 0
        for query in ("q=" + "x" * 513, "a=1&" * 65):
            assert tab.request.get(f"{path}?{query}").status == 400
    tab.goto("/?vendor=Nobody")
    expect(tab.locator("#products")).to_contain_text("This vendor has no products here")
    expect(tab.get_by_role("combobox", name="Vendor")).to_have_value("Nobody")
    for license in ("1:2:3", "nonsense"):
        assert tab.request.get(f"/licenses/{license}").status == 404


@pytest.mark.parametrize("path", PAGES)
def test_no_cell_covers_another_in_a_narrow_window(tab, path):
    tab.goto(path)
    expect(tab.locator(f"{PAGES[path]} tbody tr").first).to_be_visible()
    assert tab.locator(".scroll").evaluate_all(
        "tables => tables.every(it => it.scrollWidth <= it.clientWidth)"
    ), "a table scrolls in a wide window"
    tab.set_viewport_size({"width": 390, "height": 800})
    expect(tab.locator("html")).to_have_js_property("scrollWidth", 390)
    covered = tab.locator("td + td, th + td").evaluate_all(
        "cells => cells.filter(it => it.getBoundingClientRect().left + 1"
        " < it.previousElementSibling.getBoundingClientRect().right).map(it => it.innerText)"
    )
    assert not covered
    assert not accessibility_faults(tab)


def test_only_a_product_that_can_be_borrowed_has_that_tab(tab):
    for product, count in (("cad-pro", 1), ("flow", 0)):
        tab.goto(f"/products/{product}")
        expect(tab.locator("#holders tbody tr")).to_have_count(HOLDERS[product])
        expect(tab.get_by_role("link", name="Borrowed")).to_have_count(count)


class TestNewSite(OnOwnCluster):
    def test_a_tab_appears_with_its_first_entry(self, tab, cluster):
        def optional_tabs():
            tab.goto("/policy")
            names = tab.get_by_role("navigation", name="Main").get_by_role("link").all_inner_texts()
            return [name for name in names if name in ("Machines", "Devices")]

        eventually(lambda: optional_tabs() == [])
        tab.goto("/devices")
        expect(tab.locator("[aria-current=page]")).to_have_text("Devices")
        cluster.license("sensor", "--devices", 10)
        eventually(lambda: optional_tabs() == ["Devices"])
        cluster.run("machine", "invite", "lab")
        eventually(lambda: optional_tabs() == ["Machines", "Devices"])

    def test_the_summary_follows_findings_that_are_no_fault_of_a_server(self, tab, cluster):
        notices = tab.locator("#notices .badge")
        expect(tab.locator("#faults .badge").first).to_be_visible()
        summary(tab)
        cluster.license("tokens", "--seats", 10, "--product-code", 9, "--price", "cad=1")
        unpriced = cluster.license("tokens", "--seats", 5, "--product-code", 9, "--tmr-id", 2)
        expect(notices).to_have_text(["Warning"])
        assert summary(tab) == "Needs attention"
        link = tab.locator("#notices a")
        expect(link).to_have_attribute("href", f"/licenses/{unpriced['license']}")
        cluster.license("old", "--seats", 1, "--expiration", "2001-01-01")
        expect(notices).to_have_text(["Error", "Warning"])
        assert summary(tab) == "Needs attention"

    def test_a_large_site_searches_inside_names_only_on_request(self, tab, cluster):
        cluster.license("farm", "--seats", 20_000)
        cluster.run("acquire", "farm", "--count", 10_001, "--user", "anna.berg", "--ttl", "1h")
        expect(total(tab, "Seats in use")).to_have_text("10,001")
        users = tab.locator("#holders tbody strong")
        for path in ("/users", "/products/farm"):
            tab.goto(f"{path}?q=anna")
            expect(users).to_have_text(["anna.berg"])
            search(tab, "berg")
            expect(tab.locator("#holders")).to_contain_text("matches “berg”")
            press(tab, "Also search inside names, holders and credentials")
            expect(users).to_have_text(["anna.berg"])

    def test_sorting_reads_more_holders_than_one_call_lists(self, tab, cluster):
        cluster.license("load", "--seats", 1_200)
        expect(tab.locator("#product-load")).to_be_visible()
        load = ("--product", "load", "--leases", 1_100, "--clients", 4, "--rate", 4)
        cluster.start("bench", "renew", *load, "--secs", 600, "--yes")
        tab.goto("/products/load?holders.sort=held-for")
        expect(tab.locator("#holders-paging")).to_contain_text("1 to 50 of 1100")

    def test_the_maintenance_page_shows_the_last_backup(self, tab, cluster):
        tab.goto("/maintenance")
        expect(tab.locator("#backups")).to_contain_text("No backup is recorded")
        printed = cluster.run("cluster", "backup-key", "-o", "backup.key").stdout
        (cluster.home / "backup.pub").write_text(re.search(r"age1\w+", printed)[0])
        command = tab.locator("#backups .copy code").first.inner_text().split()[1:]
        # The development cluster names no backup key, so its backup restores no license.
        assert "--without-containers" in cluster.run(*command, code=3).stderr
        tab.reload()
        expect(tab.locator("#backups")).to_contain_text("No backup is recorded")
        cluster.run(*command, "--without-containers", "--force")
        tab.reload()
        expect(tab.locator("#backups")).to_contain_text("The last one was taken")
