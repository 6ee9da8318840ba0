"""Nodes behind real HAProxy and nginx."""

import csv
import http.client
import json
import os
import socket
import ssl
import subprocess
from contextlib import closing, contextmanager

import pytest
import tomllib

from conftest import eventually, free_port

# The development cluster trusts the source addresses of its balancers.
TRUSTED, UNTRUSTED, CLIENT = "127.0.0.2", "127.0.0.8", "127.0.0.9"


def config(cluster, server):
    return tomllib.loads(next((cluster.dir / server).glob("*.toml")).read_text())


def nodes(cluster):
    return [config(cluster, f"node-{n}")["listen"] for n in (1, 2, 3)]


def port_of(address):
    return int(address.rpartition(":")[2])


@contextmanager
def running(port, *command):
    def listens():
        assert process.poll() is None, command
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    with subprocess.Popen(command, env={"PATH": os.environ["PATH"] + ":/usr/sbin"}) as process:
        try:
            eventually(listens)
            yield port
        finally:
            process.terminate()


def nginx(folder, source, servers, header="on"):
    port, file = free_port(), folder / "nginx.conf"
    file.write_text(f"""
        load_module /usr/lib/nginx/modules/ngx_stream_module.so;
        daemon off; master_process off; pid {folder}/pid; events {{}}
        stream {{
            upstream trine {{ {"".join(f"server {node['client']};" for node in servers)} }}
            server {{
                listen 127.0.0.1:{port};
                proxy_pass trine; proxy_bind {source}; proxy_protocol {header};
            }}
        }}""")
    return running(port, "nginx", "-e", "stderr", "-c", file)


def recorded_address(cluster, port, source=CLIENT):
    """Takes a seat from `source`, and returns the address that the cluster lists for it."""
    context = ssl.create_default_context(cafile=cluster.ca)
    context.load_cert_chain(*cluster.application)
    options = {"context": context, "source_address": (source, 0), "timeout": 60}
    holder = os.urandom(8).hex()

    def granted():
        with closing(http.client.HTTPSConnection("127.0.0.1", port, **options)) as connection:
            body = json.dumps({"product": "demo", "holder": holder})
            connection.request("POST", "/v1/leases", body, {"Content-Type": "application/json"})
            reply = connection.getresponse()
            assert reply.status // 100 in (2, 5), reply.read()
            return reply.status < 300

    eventually(granted)
    return next(s["address"] for s in cluster.json("seats")["seats"] if s["holder"] == holder)


@pytest.mark.parametrize("send", ["send-proxy", "send-proxy-v2"])
def test_haproxy_forwards_the_address_and_its_checks_pass(cluster, tmp_path, send):
    port, file, stats = free_port(), tmp_path / "haproxy.cfg", cluster.home / f"{send}.sock"
    servers = "\n".join(
        f"server node{n} {node['client']} port {port_of(node['health'])}"
        for n, node in enumerate(nodes(cluster))
    )
    file.write_text(f"""
        global
            maxconn 100
            stats socket {stats}
        defaults
            timeout connect 30s
            timeout client 60s
            timeout server 60s
            timeout check 30s
            option httpchk GET /readyz
            default-server {send} check check-send-proxy inter 500ms fall 100
        listen trine
            bind 127.0.0.1:{port}
            source {TRUSTED}
            {servers}
        backend untrusted
            source {UNTRUSTED}
            server node {nodes(cluster)[0]["health"]}
            server balancer {config(cluster, "balancer-1")["health"]}\n""")

    def checks():
        with socket.socket(socket.AF_UNIX) as control:
            if control.connect_ex(str(stats)):
                return []
            control.sendall(b"show stat\n")
            return [row["check_status"] for row in csv.DictReader(control.makefile())]

    with running(port, "haproxy", "-db", "-f", file):
        eventually(lambda: checks().count("L7OK") == 5)
        assert recorded_address(cluster, port) == CLIENT


def test_nginx_forwards_the_address(cluster, tmp_path):
    with nginx(tmp_path, TRUSTED, nodes(cluster)) as port:
        assert recorded_address(cluster, port) == CLIENT


def test_a_trusted_address_connects_without_a_header(cluster):
    assert recorded_address(cluster, port_of(nodes(cluster)[0]["client"]), TRUSTED) == TRUSTED


def test_an_open_subnet_admits_a_proxys_clients_but_not_its_own_address(cluster, tmp_path):
    (tmp_path / "policy.toml").write_text('anonymous_subnets = ["127.0.0.0/8"]\n')
    cluster.run("policy", "apply", tmp_path / "policy.toml", "--yes")
    start = ("run", "demo", "--vendor-root", cluster.dir / "vendor/vendor.root", "--", "true")
    for header, code in [("on", 0), ("off", 5)]:
        with nginx(tmp_path, TRUSTED, nodes(cluster), header) as port:
            env = cluster.bare_env | {"TRINE_HOST": f"127.0.0.1:{port}", "HOME": str(tmp_path)}
            done = cluster.run(*start, env=env, code=code)
    assert "trusts as a proxy" in done.stderr


def test_an_untrusted_proxy_is_refused_with_one_warning(own_cluster, tmp_path):
    cluster = own_cluster
    with nginx(tmp_path, UNTRUSTED, nodes(cluster)[:1]) as port:
        for _ in range(3):
            with pytest.raises((ssl.SSLError, ConnectionError)):
                recorded_address(cluster, port)

    def warnings():
        log = next((cluster.dir / "node-1").glob("*.log")).read_text()
        return [line for line in log.splitlines() if "PROXY header" in line]

    (warning,) = eventually(warnings)
    assert all(part in warning for part in ("WARN", UNTRUSTED, "[proxy] trusted"))


def test_a_second_header_does_not_replace_the_address(cluster, tmp_path):
    with (
        nginx(tmp_path, TRUSTED, [{"client": cluster.hosts[0]}]) as port,
        pytest.raises((ssl.SSLError, ConnectionError)),
    ):
        recorded_address(cluster, port)
