"""Compares calls through agents whose list of servers begins with a dead one, or does not.

TRINE_BIN=target/release/trine pytest -qs benches/dead_server.py
"""

import socket
import time
from collections.abc import Callable
from pathlib import Path
from statistics import median
from uuid import uuid4

from agent_support import Agent
from test_servers import credentials

from conftest import Cluster, free_port

# Each listing waits half a second for the dead server.
ROUNDS = {"pair": 300, "consume": 300, "products": 15}


def test_calls(cluster: Cluster, tmp_path: Path) -> None:
    def start(name: str, *dead: int) -> Agent:
        hosts = [*(f"127.0.0.1:{port}" for port in dead), *cluster.hosts[:2]]
        files = [credentials(cluster, tmp_path / f"{name}-{at}", it) for at, it in enumerate(hosts)]
        env = cluster.bare_env | {"TRINE_CREDENTIALS": ":".join(map(str, files))}
        return Agent(cluster, name, env=env)

    calls: dict[str, Callable[[Agent], object]] = {
        "pair": lambda agent: agent.release(agent.acquire("cad")),
        "consume": lambda agent: agent.call(
            200, "POST", "/v1/products/cad/consume", {"units": 1}, {"Idempotency-Key": uuid4().hex}
        ),
        "products": lambda agent: agent.call(200, "GET", "/v1/products"),
    }
    cluster.license("cad", "--seats", 100, "--units", 100_000)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        agents = [
            start("without"),
            start("refusing", free_port()),
            start("silent", silent.getsockname()[1]),
        ]
        for name, call in calls.items():
            times: list[list[float]] = [[] for _ in agents]
            for _ in range(ROUNDS[name]):
                for agent, taken in zip(agents, times, strict=True):
                    time.sleep(0.01)
                    began = time.perf_counter()
                    call(agent)
                    taken.append(1_000 * (time.perf_counter() - began))
            without, refusing, quiet = map(median, times)
            print(
                f"{name}: {without:.2f} ms; {refusing / without:.2f} times with a server that"
                f" refuses connections, {quiet / without:.2f} with a silent one"
            )
