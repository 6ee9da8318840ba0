"""What the C library leaves alone in a Linux program that links or loads it."""

import re

import pytest
import sdk_support as sdk

PROGRAMS = sdk.SOURCE / "tests/programs"
ARCHIVE = sdk.BUILT / "c/lib/libtrine.a"


@pytest.fixture(scope="module", autouse=True)
def licensed(cluster):
    sdk.license_single(cluster)


def symbols(*arguments):
    return set(sdk.run(["nm", "-j", "--defined-only", *arguments]).stdout.split())


def test_both_libraries_export_exactly_the_headers_functions():
    functions = set(re.findall(r"(trine_\w+)\(", (sdk.BUILT / "c/include/trine.h").read_text()))
    assert symbols("--dynamic", sdk.BUILT / "c/lib/libtrine.so") == functions
    assert symbols("--extern-only", ARCHIVE) == functions


def test_the_archive_keeps_the_unwind_tables_that_catch_a_panic():
    assert ".eh_frame" in sdk.run(["objdump", "--section-headers", ARCHIVE]).stdout.split()


def test_the_host_keeps_the_systems_math_functions(tmp_path):
    sdk.run(sdk.compile_with_pkg_config(PROGRAMS / "libm.c", "trine-static", tmp_path))


@pytest.mark.parametrize("position", ["before", "after"])
def test_the_archive_links_beside_another_rust_library(cluster, tmp_path, position):
    other = tmp_path / "libneighbor.a"
    sdk.run(["rustc", "--crate-type=staticlib", PROGRAMS / "neighbor.rs", "-o", other])
    command = sdk.compile_with_pkg_config(
        PROGRAMS / "neighbor.c", "trine-static", tmp_path, **{position: [other]}
    )
    sdk.run(command, cluster.app_env)


@pytest.mark.parametrize("package", ["trine", "trine-static"])
def test_a_plug_in_exports_nothing_and_unloads_without_a_trace(cluster, tmp_path, package):
    [plugin] = sdk.compile_with_pkg_config(
        PROGRAMS / "plugin.c", package, tmp_path, before=["-shared", "-fPIC"]
    )
    assert symbols("--dynamic", plugin) == {"plugin_start", "plugin_stop"}
    interpose = ["-rdynamic"] if package == "trine-static" else []
    loader = tmp_path / "loader"
    sdk.run([sdk.CC, *sdk.WARNINGS, PROGRAMS / "loader.c", "-o", loader, "-pthread", *interpose])
    sdk.run([loader, plugin], cluster.app_env)
