"""What only the Java and .NET APIs have. The assertions are in each one's HostChecks."""

import pytest
import sdk_support as sdk

SOURCES = {"java": "java/src/test/java/HostChecks.java", "dotnet": "dotnet/tests/HostChecks.cs"}


@pytest.fixture(scope="module")
def protected(cluster):
    sdk.license_single(cluster)
    sdk.license_suite(cluster)
    (cluster.home / "policy.toml").write_text('show_holders = [{ products = ["single"] }]')
    cluster.run("policy", "apply", "policy.toml")
    (cluster.home / "byte").write_bytes(b"\xff")
    cluster.run("vendor", "protect", "byte", "--dir", cluster.dir / "vendor", "--product", "single")
    return cluster.home / "byte.protected"


@pytest.mark.parametrize("language", [it for it in SOURCES if it in sdk.LANGUAGES])
def test_arguments_structs_and_cancellation(cluster, protected, language, tmp_path):
    command = sdk.install(language, sdk.SOURCE / SOURCES[language], tmp_path)
    done = sdk.run([*command, cluster.vendor_root, protected], cluster.app_env)
    assert (done.stdout, done.stderr) == ("passed\n", "")
    sdk.expect_usage(cluster)
