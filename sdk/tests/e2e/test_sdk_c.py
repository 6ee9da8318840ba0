"""The C and C++ APIs. The assertions are in programs/scenarios.cpp."""

import pytest
import sdk_support as sdk
from portal_fixtures import Portal


@pytest.fixture(scope="module")
def program(cluster):
    sdk.license_single(cluster)
    source = sdk.SOURCE / "tests/programs/scenarios.cpp"
    return sdk.compile_with_pkg_config(source, "trine", cluster.home)


@pytest.fixture
def scenario(cluster, program):
    def run(*arguments):
        assert sdk.run([*program, *arguments], cluster.app_env).stderr == ""
        sdk.expect_usage(cluster)

    return run


@pytest.mark.parametrize(
    "name",
    ["arguments", "ownership", "threads", "cancel", "unix_fork", "unix_daemon", "unix_signals"],
)
def test_scenario(scenario, name):
    scenario(name)


def test_the_callback_may_release_the_seat(cluster, program):
    with sdk.started([*program, "release_in_callback"], cluster.app_env) as process:
        assert process.stdout.readline() == "licensed\n"
        cluster.run("seats", "revoke", sdk.held(cluster)[0]["seat"])
        assert (process.stdout.read(), process.wait()) == ("", 0)


def test_unix_a_seat_comes_back_after_a_sleep(cluster, program):
    with sdk.started([*program, "unix_reacquire"], cluster.app_env) as process:
        assert process.stdout.readline() == "licensed\n"
        with sdk.asleep(cluster, process):
            pass
        assert (process.stdout.read(), process.wait()) == ("", 0)
    sdk.expect_usage(cluster)


def test_proofs_verify_only_under_the_vendors_root(cluster, scenario):
    scenario("proofs", cluster.vendor_root, sdk.other_vendor_root(cluster))


def test_a_seat_decrypts_protected_files(cluster, scenario):
    scenario("content", *sdk.protected_file(cluster))


def test_license_models(cluster, scenario):
    sdk.license_suite(cluster)
    scenario("models")


def test_idle_seats_holders_and_alternatives(cluster, scenario):
    sdk.license_shared(cluster)
    scenario("sharing")


def test_borrow_check_and_return(cluster, scenario):
    cluster.license("field", "--seats", 2, "--borrow", "1d")
    scenario("borrow", cluster.vendor_root)


def test_a_node_locked_license_from_a_file_and_from_the_portal(cluster, program, tmp_path):
    def run(*arguments):
        env = cluster.bare_env | {"TRINE_LOCAL_DIR": str(tmp_path / "local")}
        assert sdk.run([*program, *arguments], env).stderr == ""

    request = tmp_path / "request"
    run("local_request", cluster.vendor_root, request)
    answer = sdk.answer_single(cluster, request)
    run("local_install", *sdk.protected_file(cluster), cluster.vendor_root, answer)
    with Portal(tmp_path) as portal:
        run("local_portal", portal.url, *sdk.sell_node_locked(cluster, portal))
