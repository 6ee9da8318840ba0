"""Starts a command as a user at a terminal would, or as a service manager would."""

import fcntl
import os
import pty
import shlex
import signal
import struct
import subprocess
import sys
import termios
from contextlib import suppress
from pathlib import Path

from conftest import eventually

SUBJECT = [sys.executable, "-IS", str(Path(__file__).with_name("run_subject.py"))]
# Whichever signals the test runner ignores, and without core files.
PLAIN = ["env", "--default-signal", "prlimit", "--core=0"]


def state(pid):
    """The letter that `ps` shows. A process that is gone counts as a zombie."""
    with suppress(OSError):
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0]
    return "Z"


def children(pid):
    with suppress(OSError):
        files = Path(f"/proc/{pid}/task").glob("*/children")
        return [int(child) for file in files for child in file.read_text().split()]
    return []


def tree(pid):
    """A process and its descendants, parents first."""
    return [pid, *(found for child in children(pid) for found in tree(child))]


def kill(pids, name):
    for pid in pids:
        with suppress(ProcessLookupError):
            os.kill(pid, signal.Signals[f"SIG{name}"])


class Job:
    """A command whose program writes the files `pid` and `log`. It reads the FIFO `in`."""

    def __init__(self, home, stack, command, env, is_read=True):
        self.home, self.stack, self.command, self.env = home, stack, command, env
        home.mkdir()
        self.input = self.fifo("in")
        if not is_read:
            output = self.fifo("out")
            os.write(output, bytes(fcntl.fcntl(output, fcntl.F_SETPIPE_SZ, 4096)))
        self.root = self.start()
        stack.callback(self.root.wait)
        stack.callback(lambda: self.root.poll() is None and kill(tree(self.root.pid), "KILL"))
        eventually((home / "pid").exists)
        self.pid = int((home / "pid").read_text())
        self.top = self.find_top()
        # It may outlive its shell.
        handle = os.pidfd_open(self.top)
        stack.callback(os.close, handle)
        stack.callback(self.kill_top, handle)

    def kill_top(self, handle):
        with suppress(ProcessLookupError):
            # This fails once the process id may be another's.
            signal.pidfd_send_signal(handle, 0)
            kill(tree(self.top), "KILL")

    def fifo(self, name):
        os.mkfifo(self.home / name)
        self.stack.callback(os.close, file := os.open(self.home / name, os.O_RDWR))
        return file

    def enter(self, line):
        os.write(self.input, f"{line}\n".encode())

    def log(self):
        log = self.home / "log"
        return sorted(log.read_text().split()) if log.exists() else []

    def is_stopped(self):
        return state(self.pid) == "T"

    def has_ended(self):
        return state(self.top) == "Z"

    def fall_asleep(self):
        # A shell must not see its job stop.
        kill([self.root.pid], "STOP")
        eventually(lambda: state(self.root.pid) == "T")
        kill(tree(self.root.pid), "STOP")

    def wake(self):
        kill(reversed(tree(self.root.pid)), "CONT")


class Manager(Job):
    """Signals every process, as systemd and Slurm do."""

    def start(self):
        with open(self.home / "out", "a") as output:
            return subprocess.Popen(
                [*PLAIN, *self.command],
                **{"cwd": self.home, "env": self.env, "start_new_session": True},
                **{"stdin": self.input, "stdout": output, "stderr": output},
            )

    def find_top(self):
        return self.root.pid

    def send(self, name):
        # A thread of this process could wait for the interpreter's lock between two signals.
        processes = " ".join(map(str, tree(self.top)))
        names = [name, "CONT"] if name == "TERM" else [name]
        script = "; ".join(f"kill -s {it} {processes}" for it in names)
        subprocess.run(["bash", "-c", script], stderr=subprocess.DEVNULL, check=False)

    def suspend(self):
        self.fall_asleep()

    def resume(self):
        kill(tree(self.top), "CONT")

    def exit_code(self):
        code = self.root.wait(60)
        return code if code >= 0 else 128 - code


class Parent(Manager):
    """Signals only the process that it has started, as Docker and supervisord do."""

    def send(self, name):
        kill([self.top], name)


class Shell(Job):
    """An interactive Bash on a terminal."""

    def start(self):
        self.keyboard, terminal = pty.openpty()
        self.stack.callback(self.close_terminal)
        shell = subprocess.Popen(
            [*PLAIN, "setsid", "--ctty", "bash", "--norc", "--noediting", "+o", "history", "-i"],
            **{"cwd": self.home, "env": self.env},
            **{"stdin": terminal, "stdout": terminal, "stderr": terminal},
        )
        os.close(terminal)
        self.type(f"{shlex.join(map(str, self.command))} >>out 2>&1 {self.SUFFIX}\n")
        return shell

    def find_top(self):
        return children(self.root.pid)[0]

    def type(self, keys):
        os.write(self.keyboard, keys.encode())

    def ask(self, command):
        """Returns the exit code of a command. The shell must have the terminal."""
        answer = self.home / "answer"
        answer.unlink(missing_ok=True)
        self.type(f"{command}; echo $? >answer\n")
        return int(eventually(lambda: answer.exists() and answer.read_text()))

    def close_terminal(self):
        if self.keyboard is not None:
            os.close(self.keyboard)
            self.keyboard = None

    def exit_code(self):
        return None if self.keyboard is None else self.ask(self.EXIT_CODE)


class Foreground(Shell):
    SUFFIX, EXIT_CODE = "", "(exit $?)"

    def enter(self, line):
        if self.keyboard is not None:
            self.type(f"{line}\n")

    def send(self, name):
        if name == "WINCH":
            fcntl.ioctl(self.keyboard, termios.TIOCSWINSZ, struct.pack("4H", 30, 100, 0, 0))
        elif key := {"INT": "\x03", "QUIT": "\x1c"}.get(name):
            self.type(key)
        else:
            kill([self.top], name)

    def suspend(self):
        self.type("\x1a")

    def resume(self):
        eventually(lambda: os.tcgetpgrp(self.keyboard) == self.root.pid)
        self.type("fg\n")

    def log_out(self):
        self.close_terminal()
        self.root.wait(60)


class Background(Shell):
    SUFFIX, EXIT_CODE = "<in &", "wait $!"

    def send(self, name):
        self.ask(f"kill -{name} %1")

    def suspend(self):
        self.send("TSTP")
        eventually(lambda: self.ask('test "$(jobs -s)"') == 0)

    def resume(self):
        self.ask("bg")

    def log_out(self):
        self.type("disown; exit\n")
        self.root.wait(60)
        self.close_terminal()
