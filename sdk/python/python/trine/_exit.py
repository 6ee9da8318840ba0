"""Closes clients at exit, after the program's threads and exit handlers have finished."""

import atexit
import multiprocessing
import threading
from multiprocessing.util import Finalize, is_exiting

from ._native import Client

_to_close: list[Client] = []


class _AfterExitHandlers:
    """CPython frees the arguments of exit handlers only after it has run all handlers."""

    def __del__(self) -> None:
        while _to_close:
            _to_close.pop().close()


atexit.register(id, _AfterExitHandlers())


def close_with(owner: object, client: Client) -> None:
    """Closes `client` when `owner` is collected or the process exits."""
    # Unlike atexit, this also runs in multiprocessing workers. With a negative priority it runs
    # after child processes have been joined.
    Finalize(owner, _close, (client,), exitpriority=-1)


def _close(client: Client) -> None:
    if not is_exiting() or threading.current_thread() is not threading.main_thread():
        client.close()
    elif multiprocessing.parent_process() is None:
        _to_close.append(client)
    else:
        # A worker would join its threads only afterward. This also ends those of idle executors.
        threading._shutdown()  # type: ignore[attr-defined]
        client.close()
