"""What the user of a paused job sees and can do. `test_run_comparison` has the signals."""

import shlex
import shutil
import subprocess
import sys
import time

import pexpect
import pytest
from run_support import SUBJECT, Background, Manager, kill, state
from test_outages import network, server  # noqa: F401
from test_serve import Site, site, vendor_keys  # noqa: F401

from conftest import TRINE, eventually

# The fixtures are imported.
# ruff: noqa: F811


def start(server, name, env, *options, program="batch"):
    command = [TRINE, "run", *options, "--", *SUBJECT, program]
    return Manager(server.home / name, server.stack, command, env)


def has_said(job, text):
    return text in (job.home / "out").read_text()


def test_ctrl_c_at_a_paused_python_prompt_keeps_its_variables(server, network):
    words = ["--default-signal", str(TRINE), "run", "cam", "--", sys.executable, "-Iq"]
    with pexpect.spawn("env", words, env=network.env, timeout=60) as terminal:
        terminal.sendline("import os; answer = 41; print(f'pid={os.getpid()};')")
        terminal.expect(r"pid=(\d+);")
        pid = int(terminal.match[1])
        network.is_down = True
        terminal.expect("the job is paused until")
        terminal.sendintr()
        terminal.expect("KeyboardInterrupt")
        terminal.expect("the job is paused again")
        eventually(lambda: state(pid) == "T")
        # The signals of one pause share one grace period.
        terminal.sendintr()
        terminal.expect("once it has a seat")
        assert state(pid) == "T"
        network.is_down = False
        terminal.expect("KeyboardInterrupt")
        terminal.sendline("exit(answer + 1)")
        terminal.expect(pexpect.EOF)
        assert terminal.wait() == 42


def test_a_job_saves_whatever_ends_its_pause(server, network):
    server.license("short", "--seats", 1, "--usage-period", "10s", "--trial", "--hosting", "server")
    sleeper = start(server, "sleeper", network.env, "short")
    sleeper.fall_asleep()
    limited = start(server, "limited", network.env, "cam", "--reacquire", "--wait", "1s")
    cancelled = start(server, "cancelled", network.env, "cam", "--reacquire")
    hurried = start(server, "hurried", network.env, "cam", "--reacquire", "--grace", "0s")
    network.is_down = True
    # Without any time to run, a signal still ends a program that has no handler.
    eventually(hurried.is_stopped)
    kill([hurried.top], "HUP")
    assert hurried.exit_code() == 129
    eventually(cancelled.is_stopped)
    cancelled.send("TERM")
    assert [(it.exit_code(), it.log()) for it in (cancelled, limited)] == [
        (7, ["saved"]),
        (4, ["saved"]),
    ]
    network.is_down = False
    eventually(lambda: server.run("acquire", "short", env=server.as_user(), code=None).returncode)
    sleeper.wake()
    assert (sleeper.exit_code(), sleeper.log()) == (3, ["saved"])


def test_a_paused_job_outlasts_the_script_that_started_it(server, network):
    run = shlex.join(map(str, [TRINE, "run", "cam", "--", *SUBJECT, "batch"]))
    script = ["sh", "-c", f"({run} &); read line"]
    job = Background(server.home / "job", server.stack, script, network.env)
    server.stack.callback((job.home / "finish").touch)
    network.is_down = True
    eventually(job.is_stopped)
    job.log_out()
    job.enter("")
    eventually(job.has_ended)
    network.is_down = False
    (job.home / "finish").touch()
    assert eventually(job.log) == ["finished"]


@pytest.fixture
def second(server):
    """Another server, whose license has only the first feature bit."""
    (home := server.home / "second").mkdir()
    second = Site(home, server.stack, server.vendor)
    second.set_up()
    second.license("fem", "--seats", 9, "--feature-map", 1, "--hosting", "server")
    return second


def test_a_paused_job_moves_to_fewer_features_if_it_named_its_own(server, network, second):
    server.license("fem", "--seats", 9, "--feature-map", 3, "--hosting", "server")
    env = network.env | {"TRINE_SERVERS_DIR": str(second.home)}
    wishes = {
        "named": ["--features", "1"],
        "both": ["--features", "1", "--reacquire"],
        "reacquiring": ["--reacquire"],
        "plain": [],
        "demanding": ["--features", "3", "--reacquire"],
    }
    jobs = {name: start(server, name, env, "fem", *wish) for name, wish in wishes.items()}
    assert len(server.holders()) == len(jobs)
    network.is_down = True
    for name in ("named", "both"):
        eventually(lambda name=name: has_said(jobs[name], "continuing the job"))
    time.sleep(3)
    paused = [name for name, job in jobs.items() if job.is_stopped()]
    assert paused == ["reacquiring", "plain", "demanding"]
    assert len(second.holders()) == 2


def test_the_desktop_is_told_of_a_pause_and_of_its_end(server, network):
    bus = f"unix:path={server.home}/bus"

    def spawn(*command):
        process = subprocess.Popen(command, stdout=subprocess.PIPE, text=True)
        server.stack.enter_context(process)
        server.stack.callback(process.kill)
        process.stdout.readline()
        return process.stdout

    spawn("dbus-daemon", "--session", "--address", bus, "--print-address")
    calls = spawn("dbus-monitor", "--address", bus, "member=Notify")
    # A desktop has `notify-send`, or only systemd's `busctl`.
    for tool in ("notify-send", "busctl"):
        (folder := server.home / f"with-{tool}").mkdir()
        for name in ("env", "prlimit", "busctl"):
            (folder / name).symlink_to(shutil.which(name))
        desktop = {"PATH": str(folder), "DBUS_SESSION_BUS_ADDRESS": bus, "WAYLAND_DISPLAY": "w"}
        if tool == "notify-send":
            (folder / tool).write_text('#!/bin/sh\necho "$@" >>sent\n')
            (folder / tool).chmod(0o755)
        start(server, tool, network.env | desktop, "cam")
    sent = server.home / "notify-send/sent"
    network.is_down = True
    for text in ("is paused", "mouse pointer"):
        assert any(text in line for line in calls)
        eventually(lambda text=text: sent.exists() and text in sent.read_text())
    network.is_down = False
    assert any(' continues"' in line for line in calls)
    eventually(lambda: len(sent.read_text().splitlines()) == 2)
