"""The manual's HAProxy and nginx recipes, unchanged, with a node that is cut off from its peers."""

import ctypes
import http.client
import ssl
import subprocess
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

import pytest
from test_leaks import hold
from test_plan import NODES, Site, vendor  # noqa: F401
from test_proxy_protocol import running

from conftest import eventually

PAGE = Path(__file__).parents[3] / "docs/operate/other-balancers.md"
BALANCER, PORT = "10.0.0.21", 22450
ADDRESSES = {node: f"10.0.0.1{node[-1]}" for node in NODES}


def recipe(heading):
    return PAGE.read_text().split(f"## {heading}\n")[1].split("```text\n")[1].split("```")[0]


def new_network(stack):
    """The id of a process that keeps a network namespace open."""
    command = ["unshare", "--net", "sh", "-c", "ip link set lo up && echo && cat"]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    process = stack.enter_context(subprocess.Popen(command, **pipes))
    assert process.stdout.readline()
    return process.pid


@contextmanager
def inside(network):
    """Moves this thread, and the processes that it starts, into a network namespace."""
    setns = ctypes.CDLL(None).setns
    with open("/proc/thread-self/ns/net") as own, open(f"/proc/{network}/ns/net") as other:
        assert setns(other.fileno(), 0) == 0
        try:
            yield
        finally:
            assert setns(own.fileno(), 0) == 0


def ip(*commands):
    subprocess.run(["ip", "-batch", "-"], input="\n".join(commands), text=True, check=True)


@pytest.fixture(scope="module")
def site(tmp_path_factory, vendor):  # noqa: F811
    """Three nodes in private networks, which the balancer's network connects."""
    if subprocess.run(["unshare", "--net", "true"], check=False).returncode:
        pytest.skip("needs permission to create namespaces")
    with ExitStack() as stack:
        site = Site(tmp_path_factory.mktemp("site"), stack, vendor)
        site.plan({"--port": PORT}, net="10.0.0")
        site.networks = {name: new_network(stack) for name in ["balancer", *NODES]}
        with inside(site.networks["balancer"]):
            ip("link add lan up type bridge", f"address add {BALANCER}/24 dev lan")
            for node, address in ADDRESSES.items():
                network = site.networks[node]
                ip(f"link add {node} up master lan type veth peer name eth0 netns {network}")
                with inside(network):
                    ip("link set eth0 up", f"address add {address}/24 dev eth0")
                    site.install(node)
                    site.serve(node)
            site.run("cluster", "form")
            site.env |= {
                "TRINE_CONTEXT": str(site.dir / "context.toml"),
                "TRINE_HOST": ",".join(ADDRESSES.values()),
                "TRINE_VENDOR_PASSPHRASE": "development",
            }
            (site.dir / "vendor").symlink_to(vendor)
            site.request = site.json("license", "request")
            site.license("cad", "--seats", 9)
        yield site


@contextmanager
def cut_off(site, node):
    """The balancer still reaches `node`, but the other nodes do not."""
    peers = [address for name, address in ADDRESSES.items() if name != node]

    def routes(verb):
        with inside(site.networks[node]):
            ip(*(f"route {verb} blackhole {peer}" for peer in peers))

    routes("add")
    try:
        yield
    finally:
        routes("delete")


def connect(site):
    file = site.dir / "app.credentials"
    tls = ssl.create_default_context(cafile=file)
    tls.load_cert_chain(file)
    return closing(http.client.HTTPSConnection(BALANCER, PORT, context=tls, timeout=30))


def status(connection):
    """The status of a listing, which only a ready node serves. None if the connection is closed."""
    try:
        connection.request("GET", "/v1/products")
        with connection.getresponse() as response:
            response.read()
            return response.status
    except (ConnectionError, ssl.SSLError):
        return None


def is_ready(node):
    with closing(http.client.HTTPConnection(ADDRESSES[node], PORT + 2, timeout=30)) as connection:
        connection.request("GET", "/readyz")
        return connection.getresponse().status == 200


def statuses(site):
    """Those of enough new connections to reach every node that the balancer uses."""
    with ExitStack() as stack:
        return {status(stack.enter_context(connect(site))) for _ in range(12)}


@contextmanager
def cut_off_under_jobs(site, node):
    """Jobs must keep their seats, and further ones must start."""
    env = site.env | {"TRINE_HOST": BALANCER}
    eventually(lambda: statuses(site) == {200})
    jobs = [hold(site, env, "cad") for _ in NODES]
    with cut_off(site, node):
        yield
        for _ in NODES:
            site.run("run", "cad", "--", "true", env=env)
        with pytest.raises(subprocess.TimeoutExpired):
            jobs[0].wait(11)
        for job in jobs:
            job.stdin.close()
            assert job.wait(30) == 0


def test_haproxy_drops_a_cut_off_node(site, tmp_path):
    (file := tmp_path / "haproxy.cfg").write_text(recipe("HAProxy"))
    with (
        inside(site.networks["balancer"]),
        running(PORT, "haproxy", "-db", "-f", file),
        cut_off_under_jobs(site, follower := min(set(NODES) - {site.leader()})),
    ):
        eventually(lambda: not is_ready(follower), 30)
        eventually(lambda: statuses(site) == {200}, 30)


def test_clients_get_past_a_cut_off_node_behind_nginx(site, tmp_path):
    (file := tmp_path / "nginx.conf").write_text(f"""
        load_module /usr/lib/nginx/modules/ngx_stream_module.so;
        daemon off; master_process off; pid {tmp_path}/pid; events {{}}
        {recipe("nginx")}""")
    with (
        inside(site.networks["balancer"]),
        running(PORT, "nginx", "-e", "stderr", "-c", file),
        cut_off_under_jobs(site, site.leader()),
    ):
        eventually(lambda: statuses(site) == {200, 503}, 30)
