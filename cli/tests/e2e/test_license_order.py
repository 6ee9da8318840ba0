"""Which of a product's licenses serves, with cases of comparison C8 through the real command."""

import csv
from datetime import UTC, datetime, timedelta

import pytest
from run_support import SUBJECT, Manager

from conftest import TRINE, OnOwnCluster, eventually

# The scarce license has the lower id, the higher id, or the earlier end.
ENDS = ("--expiration", "2099-01-01")
LABELS = {"lower": (1, 2, ()), "higher": (2, 1, ()), "earlier": (2, 1, ENDS)}


@pytest.fixture(autouse=True)
def borrows(cluster, tmp_path):
    cluster.env["TRINE_BORROW_DIR"] = str(tmp_path / "borrowed")


def sell(cluster, product, labels, *scarce_terms):
    """Sells two plain seats with feature bit 0, and one seat with other terms."""
    scarce, plain, end = LABELS[labels]
    cluster.license(product, "--tmr-id", plain, "--seats", 2, "--feature-map", 1)
    cluster.license(product, "--tmr-id", scarce, "--seats", 1, *scarce_terms, *end)


def hold(cluster, product, *options):
    return cluster.json("acquire", product, "--ttl", "10m", *options)


def features(cluster, product, *options):
    """The feature map that a program reads from its seat."""
    show = ("--", "printenv", "TRINE_FEATURE_MAP")
    return int(cluster.run("run", product, *options, *show).stdout)


@pytest.mark.parametrize("labels", LABELS)
def test_standard_users_leave_the_premium_seat(cluster, labels):
    product = f"edition-{labels}"
    sell(cluster, product, labels, "--feature-map", 3)
    assert features(cluster, product, "--features", 2) == 3
    hold(cluster, product)
    assert features(cluster, product) == 1
    hold(cluster, product, "--features", 2)

    def explains(command, *rest):
        done = cluster.run(command, product, "--features", 2, *rest, code=3)
        text = " ".join((done.stdout + done.stderr).split())
        return (
            f"the one seat of {product} is taken" in text
            and "1 other seat is free, but not for this request" in text
            and "lacks the features 0x2" in text
        )

    eventually(lambda: explains("run", "--", "true"), seconds=10)
    eventually(lambda: explains("why"), seconds=10)


@pytest.mark.parametrize("labels", LABELS)
def test_office_users_leave_the_seat_that_can_be_borrowed(cluster, labels):
    product = f"travel-{labels}"
    sell(cluster, product, labels, "--feature-map", 1, "--borrow", "7d")
    hold(cluster, product)
    hold(cluster, product)
    cluster.run("borrow", product, "--for", "1h")


@pytest.mark.parametrize("labels", LABELS)
def test_a_visitor_takes_no_name_beside_a_floating_seat(cluster, labels):
    product = f"named-{labels}"
    sell(cluster, product, labels, "--feature-map", 1, "--named-users", 1)
    cluster.run("run", product, "--user", "visitor", "--", "true")
    for user in ("ann", "bob", "carol"):
        hold(cluster, product, "--user", user)


def test_a_program_keeps_its_upgrade_until_a_request_names_the_feature(cluster):
    sell(cluster, "upgrade", "earlier", "--feature-map", 3, "--borrow", "7d")
    assert features(cluster, "upgrade") == 3
    assert features(cluster, "upgrade", "--features", 1) == 1
    assert features(cluster, "upgrade") == 3
    assert features(cluster, "upgrade", "--features", 2) == 3
    assert features(cluster, "upgrade") == 1


def after(**span):
    return (datetime.now(UTC) + timedelta(**span)).strftime("%Y-%m-%dT%H:%M:%SZ")


def licenses(cluster, product, *each_terms):
    """Installs a license for each list of terms, and returns their ids."""
    numbered = enumerate(each_terms, 1)
    return [cluster.license(product, "--tmr-id", at, *terms)["license"] for at, terms in numbered]


def charged(cluster, product):
    return [seat["license"] for seat in cluster.json("seats", product)["seats"]]


def names(cluster, product):
    listed = cluster.json("license", "users", "list", product)["users"]
    return sorted((it["license"], it["user"], *it["machines"]) for it in listed)


def findings(cluster, code):
    found = cluster.json("cluster", "doctor", code=None)["findings"]
    return " ".join(str(it) for it in found if it["code"] == code)


def by_license(cluster, product, *columns):
    view = ("usage", "--by", "license", "--product", product, "--csv")
    rows = csv.DictReader(cluster.run(*view).stdout.splitlines())
    return {row["license"]: tuple(int(row[it]) for it in columns) for row in rows}


STANDARD = ("--seats", 4, "--feature-map", 1)
PREMIUM = ("--seats", 1, "--feature-map", 3)


@pytest.mark.parametrize("options", [(), ("--reacquire",)])
def test_a_premium_job_never_runs_on_a_standard_seat(cluster, tmp_path, options):
    product = f"removed{len(options)}"
    standard, premium = licenses(cluster, product, STANDARD, PREMIUM)
    command = [TRINE, "run", product, "--ttl", "4s", *options, "--", *SUBJECT, "batch"]
    job = Manager(tmp_path / "job", cluster.stack, command, cluster.env)
    assert charged(cluster, product) == [premium]
    cluster.run("license", "remove", premium, "--yes")
    eventually(job.is_stopped)
    eventually(lambda: charged(cluster, product) == [])
    cluster.license(product, "--tmr-id", 2, *PREMIUM)
    eventually(lambda: not job.is_stopped())
    assert charged(cluster, product) == [premium]
    # The job's new request named Premium's bit, but its program did not ask for it.
    assert "scarce" not in cluster.run("products", product).stdout
    hold(cluster, product)
    assert charged(cluster, product) == [premium, standard]


@pytest.mark.parametrize("ends", [(30, 400), (400, 30)])
def test_dates_do_not_choose_the_edition(cluster, ends):
    product = f"renewed-{ends[0]}"
    standard, premium = (("--expiration", after(days=days)) for days in ends)
    licenses(cluster, product, STANDARD + standard, PREMIUM + premium)
    assert features(cluster, product) == 3
    assert features(cluster, product, "--features", 2) == 3
    assert "features 0x2 are scarce" in cluster.run("products", product).stdout
    assert features(cluster, product) == 1


def borrowable(**end):
    return ("--seats", 1, "--borrow", "30d", "--expiration", after(**end))


def test_a_borrow_takes_the_license_that_covers_it(cluster):
    ending, successor = licenses(cluster, "trip", borrowable(days=1), borrowable(days=400))
    borrowed = cluster.json("borrow", "trip", "--for", "10d")
    assert (round(borrowed["remaining_seconds"] / 86_400), borrowed.get("warning")) == (10, None)
    assert charged(cluster, "trip") == [successor]
    cluster.run("return", "trip")
    assert "warning" not in cluster.run("borrow", "trip", "--for", "1m").stderr
    assert charged(cluster, "trip") == [ending]


@pytest.mark.parametrize("is_pinned", [False, True])
def test_a_short_borrow_warns_and_is_extended_on_a_successor(cluster, is_pinned):
    product, pin = f"short-{is_pinned:d}", ("--vendor-root", cluster.vendor_root) * is_pinned
    licenses(cluster, product, borrowable(days=1))
    borrow = ("borrow", product, "--for", "10d", *pin)
    assert "the borrow is shorter than 10d" in cluster.run(*borrow).stderr
    successor = cluster.license(product, "--tmr-id", 2, *borrowable(days=400))["license"]
    extended = cluster.json(*borrow, "--extend")
    assert (round(extended["remaining_seconds"] / 86_400), extended.get("warning")) == (10, None)
    assert charged(cluster, product) == [successor]
    cluster.run("run", product, *pin, "--", "true")
    cluster.run("return", product)


class TestMovedBorrow(OnOwnCluster):
    def test_a_node_that_missed_the_move_proves_the_first_seat_again(self, cluster):
        pin = ("--vendor-root", cluster.vendor_root)
        (ending,) = licenses(cluster, "cad", borrowable(days=1))
        cluster.run("borrow", "cad", "--for", "12h", *pin)
        successor = cluster.license("cad", "--tmr-id", 2, *borrowable(days=400))["license"]
        signer = cluster.leader()
        with cluster.frozen(signer):
            cluster.run("borrow", "cad", "--for", "10d", "--extend", *pin)
        cluster.await_recovery()
        assert charged(cluster, "cad") == [successor]
        cluster.env["TRINE_BORROW_DIR"] += "-colleague"
        with cluster.frozen("node-2" if signer == "node-1" else "node-1"):
            cluster.run("borrow", "cad", "--for", "1h", *pin)
        assert charged(cluster, "cad") == [successor, ending]


class TestReservation(OnOwnCluster):
    def test_it_holds_seats_that_its_members_can_use(self, cluster):
        _, named = licenses(cluster, "cad", ("--seats", 3), ("--seats", 3, "--named-users", 3))
        cluster.run("license", "users", "add", named, "ann", "bob", "cy")
        rule = '[[reserve]]\nproducts = ["cad"]\nusers = ["mia", "max"]\nseats = 2\n'
        (cluster.home / "policy.toml").write_text(rule)
        cluster.run("policy", "apply", "policy.toml", "--yes")
        hold(cluster, "cad", "--user", "first")
        assert "reserved" in cluster.run("acquire", "cad", "--user", "second", code=3).stderr
        for user in ("ann", "bob", "cy", "mia", "max"):
            hold(cluster, "cad", "--user", user)


def run_as(cluster, product, user, code=0):
    who = ("--user", user, "--machine", f"{user}-pc")
    return cluster.run("run", product, *who, "--", "true", code=code)


@pytest.mark.parametrize("places", [2, 1])
def test_names_pass_to_a_successor(cluster, places):
    product, end = f"course-{places}", after(seconds=12)
    (old,) = licenses(cluster, product, ("--seats", 2, "--named-users", 2, "--expiration", end))
    for user in ("bob", "ann"):
        run_as(cluster, product, user)
    successor = ("--tmr-id", 2, "--seats", 2, "--named-users", places, "--activation", end)
    new = cluster.license(product, *successor)["license"]
    assert ("bob" in findings(cluster, "USERS_WITHOUT_PLACE")) == (places == 1)
    passed = [(new, user, f"{user}-pc") for user in ("ann", "bob")[:places]]
    eventually(lambda: [it for it in names(cluster, product) if it[0] == new] == passed)
    run_as(cluster, product, "student", code=3)
    run_as(cluster, product, "ann")
    listed = cluster.run("license", "users", "list", product).stdout
    assert f"({old}): 2 of 2 named users; it has ended" in listed
    assert all(it["last_use"] for it in cluster.json("license", "users", "list", new)["users"])
    cluster.run("license", "users", "remove", product, "ann", "--yes")
    cluster.run("license", "remove", old, "--yes")


def test_tokens_pay_before_a_name_is_taken(cluster):
    (named,) = licenses(cluster, "plot", ("--seats", 2, "--named-users", 2))
    cluster.license("credits", "--seats", 100, "--price", "plot=10")
    cluster.run("license", "users", "add", "plot", "ann")
    for user in ("first", "second", "ann"):
        run_as(cluster, "plot", user)
    assert names(cluster, "plot") == [(named, "ann", "ann-pc")]


def units(cluster, product):
    counters = cluster.json("units", "list")["counters"]
    return [(it["remaining"], it["expired"]) for it in counters if it["product"] == product]


def test_units_that_end_first_pay_first_and_are_announced(cluster):
    only_units = ("--counting", "unlimited", "--units")
    ending = (*only_units, 500, "--expiration", after(days=7))
    licenses(cluster, "render", (*only_units, 1000), ending)
    cluster.run("units", "consume", "render", 400, "--project", "Bridge")
    assert units(cluster, "render") == [(1000, 0), (100, 0)]
    assert "100 unused units expire" in findings(cluster, "UNITS_EXPIRING")
    cluster.run("units", "consume", "render", 300)
    assert units(cluster, "render") == [(800, 0), (0, 0)]
    assert "render" not in findings(cluster, "UNITS_EXPIRING")
    report = cluster.json("usage", "--by", "project", "--product", "render")
    assert ("bridge", 400) in [(it["name"].lower(), it["units"]) for it in report["projects"]]


def test_expired_units_are_not_remaining(cluster):
    terms = ("--counting", "unlimited", "--units", 1000, "--expiration", after(seconds=5))
    licenses(cluster, "lapsed", terms)
    eventually(lambda: units(cluster, "lapsed") == [(0, 1000)])
    assert "1000 of 1000 units left" not in cluster.run("products").stdout
    assert "1000 of 1000 units expired unused" in cluster.run("license", "list").stdout


def refuse(cluster, product, users, *options):
    for user in range(users):
        cluster.run("acquire", product, "--user", f"user-{user}", *options, code=3)


def test_the_report_names_the_edition_that_is_short(cluster):
    standard, premium = licenses(cluster, "studio", STANDARD, PREMIUM)
    hold(cluster, "studio", "--features", 2)
    refuse(cluster, "studio", 2, "--features", 2)
    # No license has this bit, so more seats would not help.
    cluster.run("acquire", "studio", "--features", 4, code=3)
    expected = {standard: (0, 0), premium: (2, 2)}
    eventually(lambda: by_license(cluster, "studio", "seats_short", "true_denials") == expected)
    summary = cluster.run("usage", "--by", "product", "--product", "studio").stdout
    assert f"License {premium} of studio is 2 short" in summary


def test_jobs_that_are_larger_than_the_license_are_demand(cluster):
    (only,) = licenses(cluster, "cfd", ("--seats", 5))
    cluster.run("run", "cfd", "--", "true")
    refuse(cluster, "cfd", 1, "--count", 8)
    eventually(lambda: by_license(cluster, "cfd", "seats_p99", "seats_short") == {only: (8, 3)})


def test_each_license_has_its_own_overdraft(cluster):
    overdraft = ("--overdraft", 3)
    standard, premium = licenses(cluster, "over", STANDARD + overdraft, PREMIUM + overdraft)
    hold(cluster, "over", "--features", 2, "--count", 3)
    peaks = {standard: (0,), premium: (2,)}
    eventually(lambda: by_license(cluster, "over", "overdraft_peak") == peaks)
    hold(cluster, "over", "--count", 5)
    eventually(lambda: by_license(cluster, "over", "overdraft_peak") == peaks | {standard: (1,)})


@pytest.mark.parametrize("is_pinned", [False, True])
def test_a_running_job_leaves_the_overdraft_for_a_new_license(cluster, tmp_path, is_pinned):
    product, pin = f"bought-{is_pinned:d}", ("--vendor-root", cluster.vendor_root) * is_pinned
    (first,) = licenses(cluster, product, ("--seats", 1, "--overdraft", 1))
    hold(cluster, product)
    command = [TRINE, "run", product, "--ttl", "6s", *pin, "--", *SUBJECT, "batch"]
    job = Manager(tmp_path / "job", cluster.stack, command, cluster.env)
    second = cluster.license(product, "--tmr-id", 2, "--seats", 1)["license"]
    eventually(lambda: charged(cluster, product) == [first, second])
    cluster.run("run", product, *pin, "--", "true")
    assert not job.is_stopped()
