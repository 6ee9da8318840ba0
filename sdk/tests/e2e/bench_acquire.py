"""The time of a lone acquire in each language, beside that of C. Run it with `pytest -s`."""

import os
from contextlib import ExitStack
from statistics import median, quantiles

from sdk_programs import PROGRAMS, running

ROUNDS = int(os.environ.get("ROUNDS", 30))
ACQUIRES = 100


def test_acquire_latency(cluster):
    times = {language: [] for language in PROGRAMS}
    with ExitStack() as stack:
        apps = [stack.enter_context(running(it, cluster.app_env, 3600)) for it in PROGRAMS]
        for app in apps:
            app("client")
            app("bench", "demo", 3 * ACQUIRES)  # Connects, and warms up a JIT compiler.
        # The languages take turns, so that a change in the machine's load affects all of them.
        for _ in range(ROUNDS):
            for app in apps:
                times[app.language] += map(int, app("bench", "demo", ACQUIRES))
    print("\n| Language | Median | 99th percentile | Median / C |\n|---|--:|--:|--:|")
    for language, own in times.items():
        assert len(own) == ROUNDS * ACQUIRES
        ratio, slow = median(own) / median(times["c"]), quantiles(own, n=100)[98]
        print(f"| {language} | {median(own):.0f} µs | {slow:.0f} µs | {ratio:.2f} |")
