"""Start scripts, wrappers and service managers see under `trine run` what they see without it."""

import os
import shlex
import signal
import socket
import subprocess
import sys
import time
from pathlib import Path

import pexpect
import pytest
from run_support import SUBJECT, Manager, kill, state, tree
from test_outages import network, server  # noqa: F401
from test_run_managers import BATCH, start  # noqa: F401
from test_serve import site, vendor_keys  # noqa: F401

from conftest import TRINE, eventually

# The fixtures are imported.
# ruff: noqa: F811

SOLVER = shlex.join(BATCH)


@pytest.mark.parametrize(
    ("script", "code"),
    [
        # Longer than the grace period.
        (f"{SOLVER} 12; exit", 143),
        (f"trap 'kill $!' TERM; {SOLVER} 12 & wait", 143),
        (f"trap 'kill $!; wait' TERM; {SOLVER} 1 & wait; exit 5", 5),
    ],
    ids=["dies", "passes it on", "passes it on and waits"],
)
def test_a_scripts_solver_gets_one_sigterm_and_its_time(cluster, start, script, code):
    job = start([], ["sh", "-c", script])
    kill([job.top], "TERM")
    assert (job.exit_code(), job.log()) == (code, ["saved"])
    assert not cluster.json("seats")["seats"]


def test_a_solver_that_keeps_its_handler_gets_no_second_sigterm(start):
    job = start([], ["sh", "-c", f"trap 'kill $!' TERM; {shlex.join(SUBJECT)} service & wait"])
    kill([job.top], "TERM")
    time.sleep(13)
    assert job.log() == ["TERM"]
    kill([job.top], "INT")
    assert job.exit_code() == 143


def test_a_solver_whose_script_keeps_the_signal_gets_it_after_the_time_to_save(start):
    job = start(["--grace", "4s"], ["sh", "-c", f"trap 'exit 5' TERM; {SOLVER} 1 & wait"])
    kill([job.top], "TERM")
    assert (job.exit_code(), job.log()) == (5, ["saved"])


def test_sigint_ends_what_has_survived_sigterm(start):
    job = start([], ["sh", "-c", f"{shlex.join(SUBJECT)} service; exit"])
    kill([job.top], "TERM")
    eventually(job.log)
    kill([job.top], "TERM")
    kill([job.top], "INT")
    assert (job.exit_code(), job.log()) == (143, ["INT", "TERM"])


@pytest.mark.parametrize("name", ["USR1", "HUP", "INT"])
def test_a_signal_that_a_script_traps_spares_its_solver(start, name):
    job = start([], ["sh", "-c", f"trap 'echo trap >>log' {name}; {SOLVER} & wait; wait $!"])
    kill([job.top], name)
    eventually(job.log)
    (job.home / "finish").touch()
    assert (job.exit_code(), job.log()) == (0, ["finished", "trap"])


def test_ctrl_c_at_a_prompt_spares_its_background_children(cluster):
    words = ["--default-signal", str(TRINE), "run", "demo", "--", sys.executable, "-Iq"]
    with pexpect.spawn("env", words, env=cluster.env, timeout=60) as terminal:
        terminal.sendline("import subprocess as it")
        terminal.sendline(
            "print('pid=%d;' % it.Popen(['sleep', '60'], start_new_session=True).pid)"
        )
        terminal.expect(r"pid=(\d+);")
        pid = int(terminal.match[1])
        terminal.expect(">>> ")
        terminal.sendintr()
        terminal.expect("KeyboardInterrupt")
        terminal.sendline("exit()")
        assert terminal.wait() == 0
    assert state(pid) == "S"
    kill([pid], "KILL")


def test_a_paused_job_continues_under_script_and_su(server, network):
    inner = {"script": ["script", "/dev/null", "-qec"], "su": ["su", "--pty", "-s/bin/sh", "-c"]}
    commands = {name: [*words, f"exec {SOLVER}"] for name, words in inner.items()}
    commands["both"] = [*inner["script"], f"exec {shlex.join(commands['su'])}"]
    run = [TRINE, "run", "cam", "--"]
    jobs = [
        Manager(server.home / name, server.stack, run + command, network.env)
        for name, command in commands.items()
    ]
    network.is_down = True
    eventually(lambda: all(job.is_stopped() for job in jobs))
    network.is_down = False
    for job in jobs:
        (job.home / "finish").touch()
    assert [(job.exit_code(), job.log()) for job in jobs] == [(0, ["finished"])] * 3


def test_no_helper_shares_a_descriptor_with_the_job(start):
    job = start([], BATCH)

    def files(pid):
        return {os.readlink(it) for it in Path(f"/proc/{pid}/fd").iterdir()}

    def helpers():
        names = {it: Path(f"/proc/{it}/comm").read_text().strip() for it in tree(job.top)}
        return [it for it, name in names.items() if name in ("seat-witness", "cat")]

    eventually(lambda: "cat\n" in [Path(f"/proc/{it}/comm").read_text() for it in helpers()])
    assert [files(it) & files(job.pid) for it in helpers()] == [set(), set()]


@pytest.mark.parametrize("is_pinned", [False, True])
def test_a_job_that_is_killed_and_restarted_gets_its_own_seat(server, is_pinned):
    """As Jupyter restarts a kernel by force."""
    server.license("single", "--seats", 1, "--hosting", "server")
    pin = server.pin if is_pinned else ()
    command = [TRINE, "run", "single", *pin, "--", "sh", "-c", "echo ready; sleep 99"]
    options = {"env": server.as_user(), "stdout": subprocess.PIPE, "start_new_session": True}
    for _ in range(5):
        with subprocess.Popen(command, **options) as job:
            assert job.stdout.readline() == b"ready\n"
            os.killpg(job.pid, signal.SIGKILL)
    eventually(lambda: not server.holders(), seconds=15)


@pytest.mark.parametrize("name", ["USR1", "WINCH"])
def test_a_container_that_waits_for_a_seat_obeys_its_images_stop_signal(server, name):
    server.run("acquire", "cam:9", env=server.as_user())
    unshare = ["unshare", "--pid", "--mount-proc", "--kill-child"]
    command = [*unshare, TRINE, "run", "cam", "--wait", "1h", "--", "true"]
    env = server.as_user() | {"KUBERNETES_SERVICE_HOST": "127.0.0.1"}
    with subprocess.Popen(command, env=env, stderr=subprocess.PIPE) as container:
        server.stack.callback(container.kill)
        assert b"Waiting" in container.stderr.readline()
        kill(tree(container.pid)[1:2], name)
        assert container.wait(60) == 128 + signal.Signals[f"SIG{name}"]


NOTIFYING = """
import os, socket, time
assert os.environ["LISTEN_PID"] == os.environ["WATCHDOG_PID"] == str(os.getpid())
manager = socket.socket(type=socket.SOCK_DGRAM, family=socket.AF_UNIX)
manager.connect(os.environ["NOTIFY_SOCKET"].replace("@", "\\0"))
socket.send_fds(manager, [f"MAINPID={os.getpid()}\\nREADY=1".encode()], [0])
time.sleep(99)
"""


def test_systemd_hears_from_its_main_process_also_without_a_seat(server, network):
    manager = server.stack.enter_context(socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM))
    manager.bind(path := str(server.home / "notify"))
    manager.setsockopt(socket.SOL_SOCKET, socket.SO_PASSCRED, 1)
    manager.settimeout(60)

    def hears(text):
        while True:
            message, controls, *_ = manager.recvmsg(999, 999)
            assert int.from_bytes(controls[0][2][:4], sys.byteorder) == service.pid
            if message == text:
                return controls[1:]

    network.is_down = True
    unit = ["sh", "-c", 'LISTEN_PID=$$ WATCHDOG_PID=$$ exec "$@"', "sh"]
    command = [*unit, TRINE, "run", "cam", "--wait", "1h", "--", sys.executable, "-c", NOTIFYING]
    service = subprocess.Popen(command, env=network.env | {"NOTIFY_SOCKET": path})
    server.stack.callback(service.wait)
    server.stack.callback(service.kill)
    hears(b"WATCHDOG=1\nEXTEND_TIMEOUT_USEC=300000000\n")
    network.is_down = False
    assert [it[1] for it in hears(b"READY=1")] == [socket.SCM_RIGHTS]
    network.is_down = True
    began = time.monotonic()
    hears(b"WATCHDOG=1\n")
    assert time.monotonic() - began > 1, "a running program must feed its own watchdog"
