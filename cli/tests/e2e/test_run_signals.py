"""Ctrl-C while `trine run` is not scheduled. The other signal tests are in `online/program`."""

import os
import signal

import pexpect

from conftest import TRINE

PROGRAM = """trap 'echo interrupted' INT; trap 'exit 7' TERM; echo ready
while :; do sleep 0.05; done"""


def test_ctrl_c_arrives_once_although_the_wrapper_is_slow_after_its_fork(cluster):
    forks = "clone,clone3,vfork"
    delay = ["-DDD", "-o", os.devnull, f"-etrace={forks}", f"-einject={forks}:delay_exit=2s"]
    run = [str(TRINE), "run", "demo", "--", "sh", "-c", PROGRAM]
    words = ["--default-signal", "strace", *delay, *run]
    with pexpect.spawn("env", words, env=cluster.env, timeout=60) as terminal:
        terminal.expect("ready")
        terminal.sendintr()
        terminal.expect("interrupted")
        terminal.kill(signal.SIGTERM)
        assert b"interrupted" not in terminal.read()
        assert terminal.wait() == 7
