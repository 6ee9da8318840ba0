"""Waits for native tasks in a thread, or in a greenlet of gevent or eventlet."""

import _thread
import logging
import sys
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from typing import TypeVar

from . import _exit
from ._errors import SeatLostError
from ._native import Losses, Task
from ._types import OnLost, OnQueue

_T = TypeVar("_T")
# How often a blocked call lets signal handlers run, and how often a greenlet polls.
_POLL_SECONDS = 0.05
# Background threads run no signal handlers, so they need not wake up.
IDLE_SECONDS = 3600


def wait(
    task: Task[_T],
    on_queue: OnQueue | None = None,
    seconds: float = _POLL_SECONDS,
    *,
    for_seat: bool = False,
) -> _T:
    since = time.monotonic()

    def poll(seconds: float) -> tuple[_T] | tuple[int, int] | None:
        if for_seat:
            _exit.check_wait(since)
        return task.wait(seconds)

    try:
        while True:
            progress = block(poll, seconds)
            if len(progress) == 1:
                return progress[0]
            if on_queue is not None:
                on_queue(*progress)
    finally:
        task.cancel()


def watch(losses: Losses, on_lost: OnLost) -> None:
    """Calls `on_lost` for each loss, on a thread of its own."""

    def run() -> None:
        while error := wait(losses.next(), seconds=IDLE_SECONDS):
            try:
                on_lost(error)
            except BaseException:  # Not even sys.exit() may silence later losses.
                logging.getLogger("trine").exception("on_lost raised an exception")

    start("trine-on-lost", run)


def start(name: str, run: Callable[[], None]) -> None:
    """Starts a daemon thread, which is a greenlet after monkey-patching."""

    def until_forked() -> None:
        # Unlike a thread, a greenlet survives a fork, and then finds its parent's objects.
        with suppress(SeatLostError):
            run()

    if _green_sleep():
        # A patched `threading.Thread` raises KeyError if it ends in a forked child.
        _thread.start_new_thread(until_forked, ())
    else:
        threading.Thread(target=run, name=name, daemon=True).start()


def block(native_wait: Callable[[float], _T | None], seconds: float) -> _T:
    """Repeats `native_wait(seconds)` until it has a result.

    A greenlet polls instead, because waiting in native code would stop all other greenlets.
    """
    pause = 0.001
    while True:
        sleep = _green_sleep()
        if (result := native_wait(0 if sleep else seconds)) is not None:
            return result
        if sleep:
            sleep(pause)
            pause = min(2 * pause, _POLL_SECONDS)


def _green_sleep() -> Callable[[float], object] | None:
    """The `sleep` of the library that has monkey-patched this process."""
    for library, patcher, is_patched in (
        ("gevent", "gevent.monkey", "is_module_patched"),
        ("eventlet", "eventlet.patcher", "is_monkey_patched"),
    ):
        check = getattr(sys.modules.get(patcher), is_patched, None)
        if check and any(map(check, ("socket", "thread", "threading", "time"))):
            return getattr(sys.modules[library], "sleep", None)
    return None
