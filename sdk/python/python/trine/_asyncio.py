"""Awaits native tasks. One thread forwards their wakeups to any number of event loops."""

import asyncio
import functools
import os
from collections.abc import Callable
from contextlib import suppress
from typing import TypeVar

from ._blocking import IDLE_SECONDS, block, start
from ._native import Losses, Task, Wakeups
from ._types import OnLost, OnQueue

_T = TypeVar("_T")


async def wait(task: Task[_T], on_queue: OnQueue | None = None) -> _T:
    dispatcher = _dispatcher(os.getpid())
    ready = asyncio.Event()
    dispatcher.waiters[id(task)] = _in_this_loop(ready.set)
    try:
        while True:
            ready.clear()
            progress = task.poll(dispatcher.wakeups, id(task))
            if progress is None:
                await ready.wait()
            elif len(progress) == 1:
                return progress[0]
            elif on_queue is not None:
                on_queue(*progress)
    finally:
        task.cancel()
        del dispatcher.waiters[id(task)]


def watch(losses: Losses, on_lost: OnLost) -> None:
    """Calls `on_lost` on the running loop for each loss.

    This is not an asyncio task, which a program would find in `all_tasks` and cancel or await.
    """
    dispatcher, loop = _dispatcher(os.getpid()), asyncio.get_running_loop()
    key, task = id(losses), losses.next()

    def poll() -> None:
        nonlocal task
        while dispatcher.waiters.get(key) is wake:
            progress = task.poll(dispatcher.wakeups, key)
            if progress is None:
                return
            if len(progress) == 1 and progress[0] is not None:
                loop.call_soon(on_lost, progress[0])
                task = losses.next()
            else:
                del dispatcher.waiters[key]

    wake = dispatcher.waiters[key] = _in_this_loop(poll)
    poll()


def _in_this_loop(callback: Callable[[], object]) -> Callable[[], None]:
    """Wraps `callback` so that any thread can schedule it on the running loop."""
    loop = asyncio.get_running_loop()

    def schedule() -> None:
        with suppress(RuntimeError):  # The loop has closed.
            loop.call_soon_threadsafe(callback)

    return schedule


class _Dispatcher:
    def __init__(self) -> None:
        self.wakeups = Wakeups()
        self.waiters: dict[int, Callable[[], None]] = {}
        start("trine-asyncio", self._run)

    def _run(self) -> None:
        while True:
            if wake := self.waiters.get(block(self.wakeups.next, IDLE_SECONDS)):
                wake()


@functools.cache
def _dispatcher(pid: int) -> _Dispatcher:
    """Cached by process, because a forked child does not inherit the thread."""
    return _Dispatcher()
