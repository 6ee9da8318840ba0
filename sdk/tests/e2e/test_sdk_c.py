"""What only the C and C++ APIs have. The assertions are in programs/scenarios.cpp."""

import pytest
import sdk_support as sdk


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
    [
        "arguments",
        "ownership",
        "threads",
        "cancel",
        "closing",
        "unix_fork",
        "unix_daemon",
        "unix_signals",
    ],
)
def test_scenario(scenario, name):
    scenario(name)


def test_the_callback_may_release_the_seat(cluster, program):
    with sdk.started([*program, "release_in_callback"], cluster.app_env) as process:
        assert process.stdout.readline() == "licensed\n"
        cluster.run("seats", "revoke", sdk.held(cluster)[0]["seat"])
        assert (process.stdout.read(), process.wait()) == ("", 0)


def test_license_models(cluster, scenario):
    sdk.license_suite(cluster)
    scenario("models")
