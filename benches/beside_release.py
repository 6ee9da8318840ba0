#!/usr/bin/env python3
"""Measures two builds in alternating rounds, and fails if the newer one has become slower.

benches/beside_release.py "$(.ci/released 0.1.5 rocksdb release)" target/release/trine
"""

import argparse
import json
import os
import re
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

# Times in milliseconds, by name.
Figures = dict[str, float]

# A figure has become slower if it is this much higher in every round.
TOLERANCE = 1.15
IDLE_SECONDS = 10
LOADS = {
    "lone pair": ["pair", "--clients", "1"],
    "pairs, 256 clients": ["pair", "--clients", "256"],
    "pairs on one connection": ["pair", "--clients", "256", "--connections", "1"],
    "pairs with proofs": ["pair", "--clients", "256", "--proofs"],
}
LARGE_LEDGER = {
    "p99 during a snapshot": r"writes a snapshot.* p99 ([\d.]+) (ms)",
    "restart of all servers": r"all five servers.*: ([\d.]+)(m?s) ",
    "restart of one node": r"one node beside.*: ([\d.]+)(m?s) ",
}


def output(*command: str) -> str:
    return subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True).stdout


def rate(name: str, program: str) -> Figures:
    flags = ["--json", "bench", "--spawn", "--closed-loop", "--secs", "4", *LOADS[name]]
    return {name: 1_000 / json.loads(output(program, *flags))["runs"][-1]["per_second"]}


def arrival(program: str) -> Figures:
    flags = ["--json", "bench", "site", "--proofs", "--products", "1000", "--secs", "1"]
    return {"10,000 arrivals": json.loads(output(program, *flags))["phases"][0]["all_ms"]}


def children_cpu_ms(parent: int) -> float:
    lists = Path(f"/proc/{parent}/task").glob("*/children")
    children = [pid for file in lists for pid in file.read_text().split()]
    threads = (it for pid in children for it in Path(f"/proc/{pid}/task").glob("*/schedstat"))
    return sum(int(it.read_text().split()[0]) for it in threads) / 1e6


def idle(program: str) -> Figures:
    """The CPU time that the servers of `trine up` use in a second."""
    with tempfile.TemporaryDirectory() as home:
        command = [program, "--json", "up", "--port", "24000", "--dir", f"{home}/cluster"]
        env = os.environ | {"XDG_CONFIG_HOME": home}
        with subprocess.Popen(command, env=env, stdout=subprocess.PIPE) as up:
            try:
                assert up.stdout and up.stdout.readline(), "`trine up` has failed"
                # The threads that only the start needs end after ten seconds.
                time.sleep(12)
                before = children_cpu_ms(up.pid)
                time.sleep(IDLE_SECONDS)
                return {"an idle second": (children_cpu_ms(up.pid) - before) / IDLE_SECONDS}
            finally:
                up.terminate()


def large_ledger(bench: str, program: str) -> Figures:
    text, figures = output(bench, "--trine", program, "--engine", "rocksdb"), {}
    for name, pattern in LARGE_LEDGER.items():
        [(number, unit)] = re.findall(pattern, text)
        figures[name] = float(number) * (1_000 if unit == "s" else 1)
    return figures


def compare(measure: Callable[[str], Figures], old: str, new: str, rounds: int) -> bool:
    """Prints a line for each figure. True if none has become slower."""
    results = []
    for number in range(rounds):
        figures = {it: measure(it) for it in ((old, new) if number % 2 else (new, old))}
        results.append((figures[old], figures[new]))
    has_kept = True
    for name in results[0][0]:
        before, after = (statistics.median(it[side][name] for it in results) for side in (0, 1))
        ratios = sorted(later[name] / earlier[name] for earlier, later in results)
        has_kept &= ratios[0] < TOLERANCE
        print(
            f"{name:24} {before:9.3f} ms -> {after:9.3f} ms  {statistics.median(ratios):.2f} times"
            f" ({ratios[0]:.2f} to {ratios[-1]:.2f}){'  SLOWER' * (ratios[0] >= TOLERANCE)}",
            flush=True,
        )
    return has_kept


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("old")
    parser.add_argument("new")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--cluster-bench", help="the built `cluster` bench, for 990,000 leases")
    kinds = ["pairs", "arrival", "idle"]
    parser.add_argument("--loads", nargs="+", choices=kinds, default=kinds)
    args = parser.parse_args()
    has_proofs = "--proofs" in output(args.old, "bench", "--help")
    names = [name for name, flags in LOADS.items() if has_proofs or "--proofs" not in flags]
    measures: dict[str, list[Callable[[str], Figures]]] = {
        "pairs": [partial(rate, name) for name in names],
        "arrival": [arrival] if has_proofs else [],
        "idle": [idle],
    }
    chosen = [measure for kind in args.loads for measure in measures[kind]]
    kept = [compare(measure, args.old, args.new, args.rounds) for measure in chosen]
    if args.cluster_bench:
        kept.append(compare(partial(large_ledger, args.cluster_bench), args.old, args.new, 2))
    return 0 if all(kept) else 1


if __name__ == "__main__":
    sys.exit(main())
