"""The time of `trine run -- true` with two builds in turn, on a machine with a disk and an adapter.

TRINE_BIN=target/release/trine TRINE_RELEASED=OLDER_TRINE pytest -s benches/start.py
"""

import os
import subprocess
from statistics import median
from time import perf_counter

import pytest
from hosts import Machine

from conftest import TRINE

LAPS = 300


@pytest.mark.parametrize("counting", ["per-instance", "per-machine"])
def test_start(cluster, tmp_path, counting):
    cluster.license(counting, "--seats", 9, "--counting", counting)
    # A new shell for each start would hide a difference, so one runs all laps.
    prefix = Machine(tmp_path, "pc").prefix
    shell = subprocess.Popen(
        [*prefix, "sh"],
        env=cluster.app_env,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    )

    def milliseconds(program):
        began = perf_counter()
        print(f"{program} run {counting} -- true; echo $?", file=shell.stdin, flush=True)
        assert shell.stdout.readline() == "0\n"
        return 1_000 * (perf_counter() - began)

    with shell:
        laps = [
            (milliseconds(os.environ["TRINE_RELEASED"]), milliseconds(TRINE)) for _ in range(LAPS)
        ]
    before, after = map(median, zip(*laps, strict=True))
    print(f"\n{counting}: {before:.2f} ms before, {after:.2f} ms now, {after / before:.3f} times")
