"""Clients behind tinyproxy, an HTTP CONNECT proxy."""

import socket
import subprocess

import pytest

from conftest import eventually, free_port


@pytest.fixture
def proxy(cluster, tmp_path):
    """A proxy with a password, which allows only the second balancer. Yields its address."""
    port, config = free_port(), tmp_path / "tinyproxy.conf"
    allowed = cluster.hosts[1].rpartition(":")[2]
    config.write_text(
        f"Port {port}\nListen 127.0.0.1\nBasicAuth ann se.cret\nConnectPort {allowed}\n"
    )

    def is_listening():
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    with subprocess.Popen(["tinyproxy", "-d", "-c", config], stdout=subprocess.DEVNULL) as process:
        try:
            eventually(is_listening)
            yield f"127.0.0.1:{port}"
        finally:
            process.kill()


def run(cluster, url, *args, code=0):
    return cluster.run(*args, env=cluster.env | {"TRINE_PROXY": url}, code=code)


def test_a_seat_is_proved_and_renewed_through_the_proxy(cluster, proxy):
    url = f"http://ann:se%2Ecret@{proxy}/"
    pin = ["--vendor-root", cluster.vendor_root]
    run(cluster, url, "run", "demo", *pin, "--ttl", "6s", "--", "sleep", 7)
    run(cluster, url, "seats")
    denied = run(cluster, url, "--host", cluster.hosts[0], "acquire", "demo", code=4)
    assert f"allow CONNECT to {cluster.hosts[0]}" in denied.stderr


def test_an_error_names_the_proxy_and_hides_the_password(cluster, proxy):
    for url, code, expected in [
        (f"http://{proxy}", 5, "answered 407"),
        (f"http://ann:hunter2@{proxy}", 5, "valid password"),
        (f"http://ann:hunter2@127.0.0.1:{free_port()}", 4, "(TRINE_PROXY) failed"),
        (f"https://ann:hunter2@{proxy}", 2, "only http://"),
        ("http://ann:hunter2@127.0.0.1", 2, "HOST:PORT"),
    ]:
        message = run(cluster, url, "acquire", "demo", code=code).stderr
        assert expected in message and "hunter2" not in message, message


def test_a_portal_is_reached_through_the_proxy_without_a_sign_in(cluster, proxy):
    url, portal = f"http://ann:se.cret@{proxy}", ("--portal", f"https://127.0.0.1:{free_port()}")
    call = ("call", "demo", "reverse", "--vendor-root", cluster.vendor_root)
    for command in (call, ("local", "activate", "TICKET")):
        assert "check TRINE_PROXY" in run(cluster, url, *command, *portal, code=4).stderr


def test_the_usual_proxy_variables_are_ignored(cluster):
    url = f"http://127.0.0.1:{free_port()}"
    names = ["https_proxy", "HTTPS_PROXY", "http_proxy", "ALL_PROXY"]
    cluster.run("run", "demo", "--", "true", env=cluster.env | dict.fromkeys(names, url))
