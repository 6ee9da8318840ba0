"""A server whose log is not read, or whose listener hangs. deploy/tests/lab has a whole cluster."""

import fcntl
import os
import shutil
import signal
import socket
import subprocess
from contextlib import suppress
from pathlib import Path

import pytest
from test_serve import site, vendor_keys  # noqa: F401

from conftest import eventually, read_json

HANG = Path(__file__).parents[3] / "deploy/lab/hang.c"
ALIVE = b"WATCHDOG_USEC=30000000\nWATCHDOG=1\n"


def full_pipe():
    reader, writer = os.pipe()
    os.write(writer, b"\n" * fcntl.fcntl(writer, fcntl.F_GETPIPE_SZ))
    return reader, writer


def test_a_server_with_a_stalled_log_serves_and_later_writes_its_lines(site):  # noqa: F811
    site.set_up()
    site.stop()
    reader, writer = full_pipe()
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": writer}
    site.process = subprocess.Popen(site.command(), env=site.env, text=True, **pipes)
    os.close(writer)
    read_json(site.process.stdout)
    site.take_a_seat()

    def blocked():
        return [it["about"] for it in site.findings() if it["code"] == "LOG_BLOCKED"]

    assert eventually(blocked) == ["server"]
    with open(reader) as log:
        assert any("node is up" in line for line in log)
        eventually(lambda: not blocked())
        site.process.send_signal(signal.SIGTERM)
        assert "node has stopped" in log.read(), "the last lines are written before the exit"


def test_a_server_that_fails_exits_although_nobody_reads_its_log(site):  # noqa: F811
    site.set_up()
    site.stop()
    reader, writer = full_pipe()
    with socket.create_server((site.host, site.port)), open(reader), open(writer):
        done = subprocess.run(site.command(), env=site.env, stderr=writer, timeout=60)
    assert done.returncode == 1


def test_the_doctor_names_a_servers_lost_data(site):  # noqa: F811
    def lost():
        return [it for it in site.findings() if it["code"] == "DATA_LOST"]

    site.set_up()
    assert "maintenance" in site.run("cluster", "may-stop", 1, code=3).stdout
    # Only one of the three answers the doctor.
    for name in ("node-1", "node-2", "node-3"):
        (site.dir / name).rename(site.home / "aside")
        [finding] = lost()
        assert finding["about"] == "server" and name in finding["what"]
        (site.home / "aside").rename(site.dir / name)
        assert not lost()
    shutil.rmtree(site.dir / "node-2/data")
    assert "single-server.md" in lost()[0]["advice"]


def test_the_watchdog_hears_of_a_server_only_while_its_listener_runs(site):  # noqa: F811
    library, hang, path = site.home / "hang.so", site.home / "hang", site.home / "notify"
    subprocess.run(["cc", "-shared", "-fPIC", "-o", library, HANG], check=True)
    site.prefix = ["env", f"LD_PRELOAD={library}", f"HANG={hang}"]
    site.prefix += [f"NOTIFY_SOCKET={path}", "WATCHDOG_USEC=30000000"]
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind(str(path))
        site.serve()
        systemd.setblocking(False)
        with suppress(BlockingIOError):
            while systemd.recv(64):
                pass
        # Twice the longest time between two messages.
        systemd.settimeout(12)
        assert [systemd.recv(64) for _ in range(3)] == [ALIVE] * 3
        hang.touch()
        try:
            with pytest.raises(TimeoutError):
                for _ in range(4):
                    systemd.recv(64)
        finally:
            hang.unlink()
        assert systemd.recv(64) == ALIVE
