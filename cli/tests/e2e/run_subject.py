"""The programs of `test_run_comparison`. Each notes what happens to it in the file `log`."""

import os
import signal
import sys
import time
from pathlib import Path

FORWARDED = "HUP INT QUIT TERM USR1 USR2 ALRM XCPU PWR URG WINCH".split()


def note(text):
    with open("log", "a") as log:
        print(text, file=log)


def ready():
    Path("pid.partial").write_text(str(os.getpid()))
    os.rename("pid.partial", "pid")


def work():
    ready()
    while not os.path.exists("finish"):
        time.sleep(0.3)
    note("finished")


def batch(seconds_to_save=1):
    """Saves on SIGTERM. A second one ends it at once."""

    def save(*_):
        signal.signal(signal.SIGTERM, signal.SIG_DFL)
        time.sleep(float(seconds_to_save))
        note("saved")
        sys.exit(7)

    signal.signal(signal.SIGINT, signal.SIG_DFL)
    signal.signal(signal.SIGTERM, save)
    work()


def service():
    for name in FORWARDED:
        signal.signal(signal.Signals[f"SIG{name}"], lambda *_, name=name: note(name))
    work()


def workers():
    """Like Celery and gunicorn, it stops its worker by other means than the signal that it got."""
    role = "worker"
    for name in ("HUP", "USR1", "TERM"):
        signal.signal(signal.Signals[f"SIG{name}"], lambda *_, name=name: note(f"{role}-{name}"))
    if os.fork() == 0:
        while not os.path.exists("finish"):
            time.sleep(0.3)
        sys.exit()
    role = "main"
    signal.signal(signal.SIGTERM, lambda *_: (time.sleep(1), Path("finish").touch()))
    ready()
    note(f"drained-{os.wait()[1]}")


def prompt():
    signal.signal(signal.SIGINT, lambda *_: note("interrupted"))
    ready()
    while (line := sys.stdin.readline().strip()) != "finish":
        if line == "suspend":
            # As prompts do that read Ctrl-Z as a key.
            os.kill(os.getpid(), signal.SIGTSTP)
        elif not line:
            # The terminal is gone, and its SIGHUP follows.
            signal.pause()
    note("finished")


if __name__ == "__main__":
    globals()[sys.argv[1]](*sys.argv[2:])
