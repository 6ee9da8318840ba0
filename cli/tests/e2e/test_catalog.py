"""Issuing, installing and listing a hundred products."""

import json
import signal
import subprocess
from pathlib import Path

import pytest
import requests

from conftest import Cluster, eventually

PRODUCTS = [f"feature-{number:03}" for number in range(100)]


def write(cluster: Cluster, text: str, encoding: str = "utf-8") -> Path:
    path = cluster.home / "products.csv"
    path.write_bytes(text.encode(encoding))
    return path


def words(cluster: Cluster, sheet: Path, *flags: object) -> list[object]:
    return [
        *("vendor", "issue", "--from", sheet, "--dir", cluster.dir / "vendor", "--force"),
        *("--request", cluster.request["request"], "-o", cluster.home / "many.license"),
        *("--ca-fingerprint", cluster.request["ca_fingerprint"], *flags),
    ]


def issue(cluster: Cluster, text: str, *flags: object, encoding: str = "utf-8") -> list[dict]:
    """Issues a sheet, and returns its lines in the issuance log."""
    issued = cluster.json(*words(cluster, write(cluster, text, encoding), *flags))["licenses"]
    return [json.loads(line) for line in log(cluster).splitlines()[-len(issued) :]]


def log(cluster: Cluster) -> str:
    return (cluster.dir / "vendor/issued.jsonl").read_text()


def sheet_of(products: list[str]) -> str:
    return "product,seats\n" + "".join(f"{name},5\n" for name in products)


@pytest.fixture(scope="module")
def site(cluster: Cluster) -> list[str]:
    return install_products(cluster)


def install_products(cluster: Cluster) -> list[str]:
    """Installs the products, first with an interruption, and returns their license ids."""
    issued = issue(cluster, sheet_of(PRODUCTS), "--valid-through", "2098-12-31", "--armor")
    first = cluster.start("license", "install", cluster.home / "many.license")
    eventually(lambda: cluster.run("products", PRODUCTS[0], code=None).returncode == 0)
    first.send_signal(signal.SIGKILL)
    page = cluster.run("license", "install", "many.license").stdout
    assert page.splitlines() == [
        "100 of 100 licenses are installed",
        "100 serve; see `trine license list`",
    ]
    return [line["license"] for line in issued]


def test_lists_have_every_product_and_reports_stay_short(cluster: Cluster, site: list[str]) -> None:
    cluster.run("acquire", PRODUCTS[99], "--user", "ann")
    assert len(set(site)) == 100
    listed = cluster.json("license", "list")["licenses"]
    assert [it["id"] for it in listed if it["product"] in PRODUCTS] == site
    assert all(it["vendor"] and it["root_fingerprint"] and it["signed"] for it in listed)
    assert {it["name"] for it in cluster.json("products")["products"]} >= set(PRODUCTS)
    assert [it["id"] for it in cluster.json("license", "show", site[7])["licenses"]] == [site[7]]
    for flags in (["-a"], ["-f", PRODUCTS[99].upper()]):
        assert "    ann " in cluster.run("lmstat", *flags).stdout.split(PRODUCTS[99], 1)[1]
    for command in ("cluster status", "trust list"):
        assert len(cluster.run(*command.split()).stdout) < 2_000
    assert "feature-099" in cluster.run("vendor", "inspect", "many.license").stdout
    cluster.run("usage", "report", "--from", "2020-01-01", "-o", "usage.report")
    cluster.run("vendor", "verify-report", "usage.report", "--dir", cluster.dir / "vendor")


def test_a_listing_continues_after_a_cursor(cluster: Cluster, site: list[str]) -> None:
    def call(method: str, **page: str) -> requests.Response:
        session = requests.Session()
        session.trust_env, session.verify, session.cert = False, cluster.ca, cluster.operator
        return session.post(f"https://{cluster.hosts[0]}/trine.v2.{method}", json={"page": page})

    rest = call("Cluster/ListValidity", cursor=site[49]).json()["licenses"]
    assert [it["license"] for it in rest][:50] == site[50:]
    products = call("Catalog/Products", cursor=PRODUCTS[49]).json()["products"]
    assert [it["name"] for it in products][:50] == PRODUCTS[50:]
    one = call("Cluster/Status", name=PRODUCTS[3]).json()["status"]["licenses"]
    assert [it["id"] for it in one] == [site[3]]
    assert call("Cluster/Status", cursor="?").status_code == 400


def test_the_same_file_renews_and_refusals_are_named(own_cluster: Cluster) -> None:
    cluster, site = own_cluster, install_products(own_cluster)
    outdated = (cluster.home / "many.license").rename(cluster.home / "outdated.license")
    sheet = write(cluster, sheet_of(PRODUCTS))
    page = cluster.run(*words(cluster, sheet, "--valid-through", "2099-12-31")).stdout
    assert "100 (0 new, 100 updated)" in page
    assert "2099-12-31 23:59:59 UTC: feature-000, feature-001, feature-002 and 97 more" in page
    installed = cluster.json("license", "install", "many.license")["licenses"]
    assert [(it["license"], it["serial"], it["serving"]) for it in installed] == [
        (license, 2, True) for license in site
    ]

    late = cluster.issue("late", "--seats", 1)
    cluster.run("vendor", "bundle", outdated, late, "-o", "mixed.license")
    refused = cluster.run("license", "install", "mixed.license", code=3).stderr
    assert "1 of 101" in refused
    assert all(name in refused for name in PRODUCTS)
    assert refused.count("is not newer") == 1
    cluster.run("acquire", "late")

    cluster.run("license", "remove", *site[:30], "--yes")
    left = {it["name"] for it in cluster.json("products")["products"]}
    assert left & set(PRODUCTS) == set(PRODUCTS[30:])


def test_rows_that_would_spoil_a_license_or_get_lost_are_refused(cluster: Cluster) -> None:
    issue(cluster, "product,seats,product-code\nowner,50,700\n")
    before = log(cluster)
    for sheet, why in (
        ("product,seats,product-code\nother,3,700\n", "is for product owner"),
        ("product,seats,serial\nowner,60,1\n", "the customer has serial 1"),
        ('product,seats,notes\nfirst,5,"urgent\nsecond,3\n', "close its quotes"),
    ):
        assert why in cluster.run(*words(cluster, write(cluster, sheet)), code=2).stderr
    assert log(cluster) == before


def test_cells_override_flags(cluster: Cluster) -> None:
    sheet = """\
Product,Seats,Valid Through,expiration,counting,allow_emergency,product-code,tmr-id,Notes
Mesh,,2090-06-30,,Per-User,no,,,"two
lines"
mesh-2,7,,,,,900,,
mesh-2,8,,none,,,,2,
"""
    flags = ("--seats", 3, "--valid-through", "2089-12-31", "--allow-emergency", "--tmr-id", 4)
    lines = issue(cluster, sheet, *flags)
    assert [it["license"].split(":", 1)[1] for it in lines] == ["901:4", "900:4", "900:2"]
    assert [it["seats"] for it in lines] == [3, 7, 8]
    ends = [it["sold"]["expiration_ms"] for it in lines]
    assert ends == [3_802_550_400_000, 3_786_912_000_000, None]
    assert [it["model"]["emergencies"] for it in lines] == [0, 1, 1]
    assert (lines[0]["spelling"], lines[0]["model"]["station"]) == ("Mesh", "user")


@pytest.mark.parametrize(
    ("sheet", "encoding"),
    [
        ('sep=;\r\nproduct;seats;text\r\n\r\na ; 1;x,y\r\n;;\r\n"b";2;\r\n', "utf-8-sig"),
        ("Price list\t\t\r\nproduct\tseats\ttext\r\na\t1\tx,y\r\nb\t2", "utf-16"),
        ('seats, text, product,\r1,"x,y",a,\r2,,b,\r', "utf-8"),
    ],
)
def test_spreadsheet_formats(cluster: Cluster, sheet: str, encoding: str) -> None:
    lines = issue(cluster, sheet, "--from-scratch", encoding=encoding)
    read = [(it["product"], it["seats"], it["sold"]["text"]) for it in lines]
    assert read == [("a", 1, "x,y"), ("b", 2, "")]


@pytest.mark.parametrize(
    ("text", "encoding"), [("Hélène Müller, 100 €", "cp1252"), ("ООО Ромашка", "cp1251")]
)
def test_a_sheet_in_a_windows_code_page_is_read(cluster: Cluster, text: str, encoding: str) -> None:
    sheet = write(cluster, f"sep=;\r\nproduct;seats;text\r\na;1;{text}\r\n;;\r\n", encoding)
    said = cluster.run(*words(cluster, sheet, "--from-scratch")).stderr
    assert f"was read as windows-{encoding[2:]}" in said
    assert json.loads(log(cluster).splitlines()[-1])["sold"]["text"] == text


def test_a_sheet_whose_code_page_is_ambiguous_is_refused(cluster: Cluster) -> None:
    sheet = write(cluster, "product;seats;text\r\na;1;Jiří Dvořák\r\n", "cp1250")
    said = cluster.run(*words(cluster, sheet, "--from-scratch"), code=2).stderr
    assert '"Jiří" in windows-1250' in said and "CSV UTF-8" in said


def test_bad_rows_are_all_named_and_nothing_is_issued(cluster: Cluster) -> None:
    def refused(sheet: str, *flags: object) -> str:
        return cluster.run(*words(cluster, write(cluster, sheet), *flags), code=2).stderr

    (cluster.home / "many.license").unlink(missing_ok=True)
    before = log(cluster)
    said = refused("""\
product,seats,valid-through,counting,text
good,1

no good,"1,000",12/31/2099,often
GOOD,2
new,
,5
wide,1,,,a,b
open,1,,,"a
lost,1
""")
    for problem in [
        "line 4, column product: ",
        'line 4, column seats: "1,000" is invalid; write a whole number',
        'line 4, column valid-through: "12/31/2099" is invalid; write a date',
        'line 4, column counting: "often" is invalid; write one of: per-instance',
        "line 5, column product: line 2 has good too",
        "line 6, product new: --seats is missing",
        "line 7, column product: it is empty",
        "line 8, column 6: it has no header",
        "line 9, column text: it spans lines",
    ]:
        assert problem in said
    assert 'line 1, column "sets"' in refused("product,sets\na,1\n")
    assert "line 4, column product: this looks like a sum" in refused(sheet_of(["a", "b", "Total"]))
    assert "no column is named product" in refused("a,1\n")
    assert "1 to 100000 products" in refused("product\n" + "a\n" * 100_001)
    nowhere = words(cluster, write(cluster, sheet_of(["good"])))
    nowhere[nowhere.index("-o") + 1] = "missing/many.license"
    assert "cannot write" in cluster.run(*nowhere, code=1).stderr
    assert log(cluster) == before
    assert not list(cluster.home.glob("many.license")) + list(cluster.home.glob("unfinished-*"))


def test_concurrent_runs_give_each_product_its_own_code(cluster: Cluster) -> None:
    runs = []
    for name in "xy":
        sheet = write(cluster, sheet_of([f"{name}{number}" for number in range(10)]))
        sheet = sheet.rename(sheet.with_stem(name))
        runs.append(cluster.start("--json", *words(cluster, sheet), stderr=subprocess.DEVNULL))
    ids = {it["license"] for run in runs for it in json.load(run.stdout)["licenses"]}
    assert len(ids) == 20
    assert all(f'"{license}"' in log(cluster) for license in ids)


def test_a_spreadsheets_numbers_and_dates_are_read(cluster):
    text = "product,seats,expiration\nplain,8,2037-11-12\nformatted,8.0,12 Nov 2037\n"
    plain, formatted = issue(cluster, text)
    assert formatted["sold"] == plain["sold"]
