"""The runner of .ci/full and the cached copy, in a small repository with two parts."""

import os
import shutil
import subprocess
from pathlib import Path

import pytest

SCRIPT = """#!/usr/bin/env bash
set -euo pipefail
source .ci/lib
source .ci/parts
parts=(first second)
part_first() { echo ran first; eval "${FIRST:-}"; echo finished first; }
part_second() { echo ran second; }
run_parts "$@"
"""


@pytest.fixture
def shell(tmp_path):
    home = tmp_path / "a clone"
    shutil.copytree(Path(__file__).parents[2], home / ".ci")
    (home / ".ci/full").write_text(SCRIPT)
    (home / ".gitignore").write_text("__pycache__\ntarget\n")

    def run(line, code=0):
        env = {"PATH": os.environ["PATH"], "HOME": str(tmp_path)}
        options = {"cwd": home, "env": env, "text": True, "capture_output": True, "timeout": 60}
        done = subprocess.run(["bash", "-ec", line], check=False, **options)
        assert done.returncode == code, done
        return done.stdout

    run("git init; git add -A; git -c user.name=test -c user.email=test@example.com commit -m one")
    return run


def results(shell):
    return [line.split()[1:3] for line in shell(".ci/full --list").splitlines()[1:]]


def test_a_failed_part_stops_no_other_and_is_the_only_one_resumed(shell):
    commit = shell("git rev-parse --short=8 HEAD").strip()
    output = shell("FIRST=false .ci/full", code=1)
    assert "finished first" not in output and "ran second" in output
    assert results(shell) == [["failed", commit], ["passed", commit]]
    output = shell(".ci/full --resume")
    assert "finished first" in output and "ran second" not in output
    assert results(shell) == [["passed", commit]] * 2


def test_a_killed_part_does_not_keep_its_earlier_result(shell):
    shell(".ci/full first")
    shell("FIRST='kill -KILL $$' exec .ci/full", code=-9)
    assert [it[0] for it in results(shell)] == ["unfinished", "not"]


def test_an_uncommitted_change_is_checked_again(shell):
    shell(".ci/full")
    for text in "ab":
        assert "ran second" in shell(f"echo {text} >new; .ci/full --resume")
    assert "ran second" not in shell(".ci/full --resume")
    shell(".ci/full third", code=2)


def test_a_copied_file_gets_a_new_time_only_with_new_contents(shell):
    shell("echo a | tee same changed gone")
    shell(".ci/cached sh -c 'mkdir target; touch -d 2001-01-01 same changed target/built'")
    shell("touch same; rm gone; echo b >changed; touch -d 2001-01-01 changed")
    assert shell(".ci/cached find same changed -newer target/built") == "changed\n"
    shell(".ci/cached test -e gone", code=1)


def test_the_command_gets_the_callers_signals_and_runs_under_the_lock(shell):
    outer, inner = shell("echo $$; exec .ci/cached sh -c 'echo $$'").split()
    assert outer == inner
    shell(".ci/cached flock --nonblock -E 7 ../checkout.lock true", code=7)


def test_a_cache_inside_the_checkout_is_not_copied(shell):
    shell("TRINE_CACHE=cache .ci/cached test ! -e cache")


@pytest.mark.parametrize(
    ("idle", "command", "code"),
    [("true", "true", 0), ("false", "true", 1), ("sleep 600", "false", 1)],
)
def test_a_failure_beside_another_step_fails_the_run(tmp_path, idle, command, code):
    script = f"""
        source .ci/lib
        builds() {{ step first {idle}; step second chrt --pid $BASHPID; }}
        in_idle_time builds step tests {command}
    """
    env = os.environ | {"TRINE_CACHE": str(tmp_path)}
    options = {"cwd": Path(__file__).parents[3], "env": env, "timeout": 300, "text": True}
    done = subprocess.run(
        ["bash", "-euo", "pipefail", "-c", script], capture_output=True, check=False, **options
    )
    assert (done.returncode, "SCHED_IDLE" in done.stdout) == (code, code == 0)
