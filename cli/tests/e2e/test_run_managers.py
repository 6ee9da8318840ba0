"""A job gets one SIGTERM and its time to save, however the signal reaches its processes."""

import itertools
import shlex
import subprocess
from pathlib import Path

import pytest
from run_support import SUBJECT, Foreground, Manager, children, kill, state, tree

from conftest import TRINE, eventually

NUMBERS = itertools.count()
BATCH = [*SUBJECT, "batch"]


@pytest.fixture
def start(cluster):
    def start(options, command, starter=Manager):
        words = [TRINE, "run", "demo", *options, "--", *command]
        return starter(cluster.home / f"job-{next(NUMBERS)}", cluster.stack, words, cluster.env)

    return start


def script(seconds_to_save, rest):
    """A vendor's start script. The shell dies by SIGTERM at once."""
    return ["sh", "-c", f"{shlex.join(BATCH)} {seconds_to_save} {rest}"]


def by_executable(top):
    def others():
        return [it for it in tree(top) if Path(f"/proc/{it}/exe").resolve() != TRINE]

    # The program and the witness's child.
    eventually(lambda: len(others()) == 2)
    return [it for it in tree(top) if it not in others()]


def test_a_manager_decides_how_long_a_scripts_solver_may_save(start):
    job = start(["--grace", "1s"], script(3, "; exit"))
    job.send("TERM")
    assert (job.exit_code(), job.log()) == (143, ["saved"])


def test_a_launchers_solver_gets_a_managers_signal_once(start):
    job = start(["--wait-descendants"], script(1, "& exit"))
    eventually(lambda: job.pid in children(children(job.top)[0]))
    job.send("TERM")
    assert (job.exit_code(), job.log()) == (143, ["saved"])


@pytest.mark.parametrize("starter", [Manager, Foreground])
def test_a_scripts_solver_gets_a_forwarded_signal_once(start, starter):
    job = start([], script(1, "; exit"), starter)
    kill([job.top], "TERM")
    assert (job.exit_code(), job.log()) == (143, ["saved"])


@pytest.mark.parametrize(
    "targets",
    [lambda top: [top, *children(top)], lambda top: reversed(tree(top)), by_executable],
    ids=["trine and its supervisor", "children first", "as pidof selects"],
)
def test_a_signal_to_several_processes_arrives_once(start, targets):
    job = start([], BATCH)
    kill(targets(job.top), "TERM")
    assert (job.exit_code(), job.log()) == (7, ["saved"])


def test_a_signal_to_the_process_group_arrives_once_without_a_terminal(start):
    job = start([], BATCH)
    subprocess.run(["kill", "--", f"-{job.top}"], check=True)
    assert (job.exit_code(), job.log()) == (7, ["saved"])


def test_systemd_sees_that_the_program_died_by_its_signal(cluster):
    service = ["sh", "-c", 'SYSTEMD_EXEC_PID=$$ exec "$@"', "sh"]
    run = [TRINE, "run", "demo", "--", "sh", "-c", "kill $$"]
    assert [subprocess.call([*it, *run], env=cluster.env) for it in (service, [])] == [-15, 143]


def test_ctrl_z_does_not_stop_a_job_that_no_shell_could_continue(cluster):
    """As under `ssh -t`."""

    class Remote(Foreground):
        def type(self, keys):
            super().type(f"exec {keys}" if str(TRINE) in keys else keys)

    command = [TRINE, "run", "demo", "--", *SUBJECT, "prompt"]
    job = Remote(cluster.home / "remote", cluster.stack, command, cluster.env)
    job.suspend()
    job.enter("finish")
    eventually(lambda: state(job.root.pid) == "Z")
    assert job.log() == ["finished"]


def test_a_nested_run_gets_a_signal_once(start):
    job = start([], [TRINE, "run", "demo", "--", *BATCH], Foreground)
    kill([job.top], "TERM")
    assert (job.exit_code(), job.log()) == (7, ["saved"])


def test_a_daemon_that_survives_a_managers_signal_can_still_be_ended(start):
    daemon = ["sh", "-c", f"{shlex.join(SUBJECT)} service & exit"]
    job = start(["--wait-descendants", "--grace", "1s"], daemon)
    eventually(lambda: job.pid in children(children(job.top)[0]))
    job.send("TERM")
    eventually(job.log)
    kill([job.top], "TERM")
    assert (job.exit_code(), job.log()) == (143, ["TERM"])


def test_a_revocation_does_not_interrupt_a_job_that_is_saving(cluster, start):
    job = start(["--ttl", "12s", "--holder", "saving"], [*SUBJECT, "service"])
    job.send("TERM")
    (seat,) = (it for it in cluster.json("seats")["seats"] if it["holder"] == "saving")
    cluster.run("seats", "revoke", seat["seat"])
    assert (job.exit_code(), job.log()) == (3, ["TERM"])


def test_a_program_in_its_own_group_is_not_stopped_by_the_terminal(start):
    program = ["timeout", "60", "sh", "-c", "echo $$ >p; mv p pid; stty echo; sleep 1; exit 7"]
    assert start([], program, Foreground).exit_code() == 7
