"""Compares requests that tokens pay for with plain ones, in alternating rounds on one cluster.

TRINE_BIN=target/release/trine pytest -qs benches/tokens.py
"""

from statistics import median

from conftest import Cluster


def test_rate(cluster: Cluster) -> None:
    def rate(product: str) -> float:
        load = "--closed-loop", "--clients", 256, "--secs", 4, "--warmup", 1, "--yes"
        (run,) = cluster.json("bench", "pair", "--product", product, *load)["runs"]
        assert run["refused"] == run["failed"] == 0
        return float(run["per_second"])

    cluster.license("plain", "--seats", 10_000)
    cluster.license("tokens", "--seats", 100_000, "--price", "cad=10,solver=25")
    rounds = [(rate("plain"), rate("cad")) for _ in range(5)]
    print(f"Plain and token pairs per second: {rounds}")
    print(f"Median ratio: {median(tokens / plain for plain, tokens in rounds):.2f}")
