#!/usr/bin/env python3
"""Measures two builds in alternating rounds, and fails if the newer one has become slower.

benches/beside_release.py "$(.ci/released 0.1.2 rocksdb release)" target/release/trine
"""

import argparse
import json
import re
import statistics
import subprocess
import sys
from collections.abc import Callable
from functools import partial

# Times in milliseconds, by name.
Figures = dict[str, float]

# A figure has become slower if it is this much higher in every round.
TOLERANCE = 1.15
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
    args = parser.parse_args()
    has_proofs = "--proofs" in output(args.old, "bench", "--help")
    names = [name for name, flags in LOADS.items() if has_proofs or "--proofs" not in flags]
    kept = [compare(partial(rate, name), args.old, args.new, args.rounds) for name in names]
    if args.cluster_bench:
        kept.append(compare(partial(large_ledger, args.cluster_bench), args.old, args.new, 2))
    return 0 if all(kept) else 1


if __name__ == "__main__":
    sys.exit(main())
