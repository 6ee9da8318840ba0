"""The size, memory and glibc version of the output of `.ci/sdk release`. -s prints the figures."""

import os
import platform
import re
import statistics
import subprocess
import time
from pathlib import Path

import pytest
import sdk_support as sdk

HOLD = sdk.SOURCE / "c/examples/hold.c"
GLIBC = Path(os.environ.get("TRINE_CACHE", Path.home() / ".cache/trine")) / "glibc-2.28"


def footprint(process):
    """Threads, resident KiB, and the part of that which no file backs."""
    status = Path(f"/proc/{process.pid}/status").read_text()
    names = ("Threads", "VmRSS", "RssAnon")
    return [int(re.search(rf"{name}:\s*(\d+)", status)[1]) for name in names]


def empty_footprint(directory, env):
    """The median for an empty program. One run varies by 200 KiB with the address of libc."""
    echo = '#include <stdio.h>\nint main(void) { puts(""); fflush(stdout); return getchar(); }'
    subprocess.run([sdk.CC, "-xc", "-", "-o", directory / "empty"], input=echo.encode(), check=True)
    runs = []
    for _ in range(101):
        with sdk.started([directory / "empty"], env) as process:
            process.stdout.readline()
            runs.append(footprint(process))
    return [statistics.median(values) for values in zip(*runs, strict=True)]


def test_a_stripped_program_with_the_static_library_is_under_6_mb(tmp_path):
    [program] = sdk.compile_with_pkg_config(HOLD, "trine-static", tmp_path, before=["-s"])
    print(f"\nstripped program: {program.stat().st_size} bytes")
    assert program.stat().st_size < 6_000_000


@pytest.mark.parametrize("package", ["trine", "trine-static"])
def test_an_idle_seat_adds_two_threads_and_at_most_5_5_mib(cluster, tmp_path, package):
    without = empty_footprint(tmp_path, cluster.app_env)
    command = sdk.compile_with_pkg_config(HOLD, package, tmp_path)
    with sdk.started(command, cluster.app_env) as process:
        assert process.stdout.readline() == "licensed\n"
        time.sleep(10)  # Several renewals.
        threads, resident, own = (a - b for a, b in zip(footprint(process), without, strict=True))
        assert process.communicate("work\n")[0] == "done: work\n"
    print(f"\n{package}: {threads} threads, {resident} KiB resident, {own} KiB of it anonymous")
    assert threads <= 2 and resident <= 5.5 * 1024


@pytest.mark.parametrize("package", ["trine", "trine-static"])
def test_a_program_links_and_runs_with_glibc_2_28(cluster, tmp_path, monkeypatch, package):
    monkeypatch.setattr(sdk, "CC", GLIBC / "cc")
    command = sdk.compile_with_pkg_config(HOLD, package, tmp_path)
    libraries = GLIBC / f"{platform.machine()}-conda-linux-gnu/sysroot/lib64"
    loader = [libraries / "ld-2.28.so", "--library-path", f"{libraries}:{GLIBC}/lib"]
    assert sdk.run([*loader, *command], cluster.app_env).stdout == "licensed\n"


def test_the_shared_library_and_the_wheel_need_at_most_glibc_2_28():
    for library in ("c/lib/libtrine.so", "python/trine/_native.abi3.so"):
        headers = sdk.run(["objdump", "-p", sdk.BUILT / library]).stdout
        assert max(map(int, re.findall(r"GLIBC_2\.(\d+)", headers))) <= 28
        assert "RUNPATH" not in headers and "RPATH" not in headers
    [wheel] = (sdk.BUILT / "wheels").iterdir()
    assert int(re.search(r"manylinux_2_(\d+)", wheel.name)[1]) <= 28
