"""Compares page times at two numbers of leases. The target is a ratio of at most 2.

TRINE_BIN=target/release/trine pytest -s console/benches/page_time.py
"""

import os
import signal
import statistics
import subprocess
import time

import requests

from conftest import eventually

FEW, MANY = 1_000, int(os.environ.get("LEASES", 100_000))
ROUNDS = int(os.environ.get("ROUNDS", 7))
PAGES = ["/", "/products/load", "/licenses", "/policy", "/reports", "/access"]
PAGES += ["/products/load?q=nobody"]
# Reported apart from the target: a search in all fields scans every lease.
# Each round appends another text, because the console reuses this answer for longer.
SEARCH = "/products/load?fields=all&q="
# Longer than the console reuses an answer, so that every request reaches the cluster.
PAUSE = 1.05


def measure(cluster, session, leases):
    def held():
        return cluster.json("license", "show", "load")["licenses"][0]["seats_held"]

    def milliseconds(path):
        time.sleep(PAUSE)
        began = time.perf_counter()
        session.get(cluster.ready["console"]["url"] + path).raise_for_status()
        return (time.perf_counter() - began) * 1_000

    holder = cluster.start(
        *("bench", "renew", "--product", "load", "--leases", leases),
        *("--clients", 16, "--rate", 16, "--secs", 3_600, "--yes"),
        stderr=subprocess.PIPE,
    )
    # Before this line, it takes and releases the seats once as a check.
    assert any("seats first" in line for line in holder.stderr)
    eventually(lambda: held() == leases, seconds=120)
    searches = [f"{SEARCH}nobody-{leases}-{n}" for n in range(ROUNDS)]
    rounds = [[milliseconds(path) for path in [*PAGES, search]] for search in searches]
    assert held() == leases, "leases expired during the measurement; lower ROUNDS"
    holder.send_signal(signal.SIGINT)
    holder.wait()
    return [statistics.median(times) for times in zip(*rounds, strict=True)]


def test_page_time(cluster):
    cluster.license("load", "--seats", FEW + MANY)
    session = requests.Session()
    session.trust_env = False
    session.get(cluster.ready["console"]["login_link"])
    few, many = (measure(cluster, session, leases) for leases in (FEW, MANY))
    print(f"\n{'median ms, by leases':30}{FEW:>10,}{MANY:>10,}{'ratio':>8}")
    ratios = {}
    for path, before, after in zip([*PAGES, SEARCH], few, many, strict=True):
        ratios[path] = after / before
        print(f"{path:30}{before:10.1f}{after:10.1f}{ratios[path]:8.2f}")
    assert max(ratios[path] for path in PAGES) <= 2
