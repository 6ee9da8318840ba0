"""Closes clients at exit, after the program's threads and exit handlers have finished."""

import atexit
import multiprocessing
import threading
import time
from multiprocessing.util import Finalize, is_exiting

from ._errors import ClosedError
from ._native import Client

_WAIT_SECONDS = 5
_EXIT_SECONDS = 60
_to_close: list[Client] = []
# When the exit first put off closing a client.
_began: float | None = None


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


def check_wait(since: float) -> None:
    """An exit handler that joins a thread without a seat must not keep the process alive."""
    close_if_late()
    if _began is not None and time.monotonic() > max(since, _began) + _WAIT_SECONDS:
        raise ClosedError("the process is exiting", "CANCELED")


def close_if_late() -> None:
    """An exit handler may also join a thread that works for as long as it has its seat."""
    if _began is not None and time.monotonic() > _began + _EXIT_SECONDS:
        for client in list(_to_close):
            client.close()


def _close(client: Client) -> None:
    global _began
    main = threading.main_thread()
    is_worker = multiprocessing.parent_process() is not None
    # Celery's workers run these finalizers, and then end without any exit handlers.
    if (
        not is_exiting()
        or threading.current_thread() is not main
        or (main.is_alive() and not is_worker)
    ):
        client.close()
        return
    _began = _began or time.monotonic()
    _to_close.append(client)
    if is_worker:
        # A worker would join its threads only afterward. This also ends those of idle executors.
        threading._shutdown()  # type: ignore[attr-defined]
        client.close()
