"""Issues and installs many products on a temporary cluster, and times the work with them.

PRODUCTS=5000 TRINE_BIN=target/release/trine pytest -qs benches/catalog.py

PRODUCTS is 21 to 100,000. `license sync` is timed too if `trine-portal` is beside the binary.
The last column is the slowest renewal of one seat during the step.
"""

import os
import re
import shutil
import signal
import subprocess
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from time import perf_counter, sleep

import requests
import tomllib
from portal_fixtures import PORTAL, Portal

from conftest import Cluster, eventually, free_port

PRODUCTS = int(os.environ.get("PRODUCTS", 5_000))
LAST = f"feature-{PRODUCTS - 1}"
COMMANDS = [
    "license list",
    "--json license list",
    f"license show {LAST}",
    "products",
    f"products {LAST}",
    "cluster status",
    "cluster doctor",
    "trust list",
    "seats",
    "lmstat -a",
    f"lmstat -f {LAST}",
    "usage --by product",
    "cluster backup cluster.backup --without-containers",
]
PAGES = ["/", f"/?q={LAST}", "/licenses", f"/products/{LAST}", "/policy", "/reports"]


def session() -> requests.Session:
    opened = requests.Session()
    opened.trust_env = False
    return opened


@contextmanager
def renewing(cluster: Cluster) -> Iterator[list[float]]:
    """Renews one seat every 20 ms, and yields the list of the renewals' times."""
    api, times, done = session(), [], threading.Event()
    api.verify, api.cert = cluster.ca, cluster.application
    leases = f"https://{cluster.hosts[0]}/v1/leases"
    lease = api.post(leases, json={"product": "demo"}).json()["id"]

    def renew() -> None:
        while not done.wait(0.02):
            began = perf_counter()
            is_renewed = api.post(f"{leases}/{lease}/renew", json={}).ok
            times.append(perf_counter() - began if is_renewed else float("inf"))

    thread = threading.Thread(target=renew)
    thread.start()
    try:
        yield times
    finally:
        done.set()
        thread.join()


def health_url(cluster: Cluster) -> str:
    config = next(cluster.dir.glob("node-1/*.toml")).read_text()
    return "http://" + re.search(r'^health = "(.+)"', config, re.MULTILINE)[1]


def all_shares_live(cluster: Cluster) -> str:
    while True:
        page = cluster.run("cluster", "status", code=None).stdout
        if re.findall(r"with (.*)", page) == ["1 live, 2 live, 3 live"]:
            return page
        sleep(1)


def lose_all_data(cluster: Cluster) -> None:
    """Leaves each node its container. `trine up` starts the nodes again."""
    for number in (1, 2, 3):
        os.kill(cluster.pid(f"node-{number}"), signal.SIGKILL)
    sleep(1)
    for data in cluster.dir.glob("node-?/data"):
        container = (data / "container").rename(data.with_name("container"))
        shutil.rmtree(data)
        data.mkdir()
        container.rename(data / "container")
    eventually(lambda: "not formed" in cluster.run("cluster", "status", code=None).stderr)
    sleep(2)


def start_node_4(cluster: Cluster) -> str:
    """Starts a successor to node 3, and returns its peer address."""
    config = (cluster.dir / "node-3/node.toml").read_text()
    for address in tomllib.loads(config)["listen"].values():
        config = config.replace(address, f"127.0.0.1:{free_port()}")
    config = re.sub(r"(?m)^act = .*$", "", config).replace("id = 3\n", "id = 4\n")
    act = cluster.json("cluster", "status")["cluster"]["activation_id"]
    path, pki = cluster.dir / "node-4/node.toml", ("--dir", cluster.dir / "pki")
    path.parent.mkdir()
    path.write_text(f"act = {act}\n" + config.replace("node-3", "node-4"))
    cluster.run("pki", "issue", "node", 4, "--san", "127.0.0.1", *pki)
    cluster.run("node", "enroll", "--config", path, "-o", "node-4.enroll")
    cluster.run("pki", "enroll", "node-4.enroll", *pki)
    cluster.start("node", "--config", path, stderr=subprocess.DEVNULL)
    sleep(3)
    return tomllib.loads(config)["listen"]["peer"]


def test_catalog(cluster: Cluster, tmp_path: Path) -> None:
    def timed(name: str, work: Callable[[], str]) -> None:
        renewals.clear()
        began = perf_counter()
        size = len(work())
        took = perf_counter() - began
        # A renewal that the work held up ends within this.
        sleep(0.1)
        slowest = max(renewals, default=0) * 1_000
        print(f"{name:40}{took:10.2f}{size:12,}{slowest:12.0f}", flush=True)

    def trine(name: str, *words: object) -> None:
        def run() -> str:
            done = cluster.run(*words, code=None, timeout=None)
            assert done.returncode in (0, 7), (words, done.stdout[-2_000:], done.stderr[-2_000:])
            return done.stdout

        timed(name, run)

    def get(url: str) -> str:
        reply = browser.get(url)
        reply.raise_for_status()
        return reply.text

    def install(year: int) -> None:
        trine(
            f"vendor issue --from, for {year}",
            *("vendor", "issue", "--from", "products.csv", "--dir", cluster.dir / "vendor"),
            *("--request", cluster.request["request"], "--valid-through", f"{year}-12-31"),
            *("--ca-fingerprint", cluster.request["ca_fingerprint"], "-o", f"{year}.license"),
        )
        trine(f"license install, for {year}", "license", "install", f"{year}.license")

    # The cluster has one license already.
    rows = (f"feature-{number},10\n" for number in range(PRODUCTS >= 100_000, PRODUCTS))
    (cluster.home / "products.csv").write_text("product,seats\n" + "".join(rows))
    cluster.env["TRINE_BACKUP_PASSPHRASE"] = "development"
    browser, console = session(), cluster.ready["console"]["url"]
    browser.get(cluster.ready["console"]["login_link"])
    print(f"\n{f'{PRODUCTS:,} products':40}{'seconds':>10}{'bytes':>12}{'renewal ms':>12}")
    with renewing(cluster) as renewals:
        install(2098)
        cluster.run("acquire", LAST, "--ttl", "1h")
        all_shares_live(cluster)
        for command in COMMANDS:
            trine(command, *command.split())
        for path in ("/readyz", "/metrics"):
            timed(path, lambda path=path: get(health_url(cluster) + path))
        timed("console, first load", lambda: eventually(lambda: first_page(get(console)), 600))
        for path in PAGES:
            timed(f"console {path}", lambda path=path: get(console + path))
        install(2099)
        if PORTAL.exists():
            with Portal(tmp_path) as portal:
                command = [*portal.command, "import", cluster.dir / "vendor"]
                timed("trine-portal import", lambda: output(command, portal.env))
                for name in ("first license sync, which reissues all", "next license sync"):
                    trine(name, "license", "sync", "--portal", portal.url)

    lose_all_data(cluster)
    trine("cluster restore", "cluster", "restore", "cluster.backup", "--quiet", "1s", "--yes")
    timed("then, until all shares are live", lambda: all_shares_live(cluster))
    peer = start_node_4(cluster)
    with cluster.frozen("node-3"):
        eventually(lambda: cluster.leader() != "node-3")
        trine("cluster replace", "cluster", "replace", 3, 4, "--at", peer)
        trine("license repair --all", "license", "repair", "--all")


def first_page(html: str) -> str:
    return html if 'id="product-demo"' in html else ""


def output(command: list[object], env: dict[str, str]) -> str:
    return subprocess.check_output(command, env=env, text=True, stderr=subprocess.DEVNULL)
