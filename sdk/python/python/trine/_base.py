"""What the blocking and asyncio APIs share."""

import inspect
import io
import logging
import os
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from datetime import date, datetime, time, timedelta, timezone
from typing import TYPE_CHECKING, TypeVar, cast

from . import _exit, _held, _log, _native
from ._errors import ClosedError, Error, InvalidError
from ._types import Duration, FilePath, Item, OnApproval, OnLost, SeatInfo, SeatOptions, State

if TYPE_CHECKING:
    from typing_extensions import Buffer

_Seat = TypeVar("_Seat", bound="BaseSeat")
_Client = TypeVar("_Client", bound="BaseClient")
_default_clients: dict[type, "BaseClient"] = {}


class BaseClient:
    def __init__(
        self,
        host: str | None = None,
        *,
        credentials: FilePath | None = None,
        ca: FilePath | None = None,
        cert: FilePath | None = None,
        key: FilePath | None = None,
        token_file: FilePath | None = None,
        user: str | None = None,
        machine: str | None = None,
        project: str | None = None,
        proxy: str | None = None,
        vendor_root: bytes | Sequence[bytes] | None = None,
        timeout: Duration | None = None,
        auto_sync: bool | None = None,
        discover: bool | None = None,
        drives: bool | None = None,
    ) -> None:
        """Omitted settings come from TRINE_HOST, TRINE_CA and so on.

        `vendor_root` is the contents of one or more vendor.root files; each grant and renewal
        then needs a proof. Calls retry for `timeout` without a definite answer: by default
        10 s, and up to 60 s for an acquire while the cluster is overloaded. With `auto_sync`
        set to False, the client does not sync node-locked licenses. With `discover` and a root,
        it finds the server by DNS if none is named. With `drives` set to False, it does not look
        for licenses on removable drives.
        """
        files = {
            "credentials": credentials,
            "ca": ca,
            "cert": cert,
            "key": key,
            "token_file": token_file,
        }
        names = {"host": host, "user": user, "machine": machine, "project": project, "proxy": proxy}
        given = names | files
        options = [(name, os.fspath(value)) for name, value in given.items() if value is not None]
        switches = {"auto_sync": auto_sync, "discover": discover, "drives": drives}
        options += [(name, "1" if on else "0") for name, on in switches.items() if on is not None]
        self._settings = (options, _roots(vendor_root), timeout)
        self._by_pid: dict[int, _native.Client] = {}
        self._closed = False
        self._client()

    def _client(self) -> _native.Client:
        """The native client of this process. A forked child starts its own."""
        if self._closed:
            raise ClosedError("the client is closed; create a new one", "CANCELED")
        _log.forward()
        pid = os.getpid()
        if pid not in self._by_pid:
            client = self._by_pid.setdefault(pid, _native.Client(*self._settings))
            _exit.close_with(self, client)
        return self._by_pid[pid]

    def _acquire(
        self, products: Sequence[str | Item], options: SeatOptions
    ) -> _native.Task[list[_native.Seat]]:
        if any(inspect.iscoroutinefunction(value) for value in options.values()):
            raise TypeError("a callback must be a plain function, not a coroutine function")
        items, alternatives = _items(products), _items(options.get("alternatives", ()))
        for item in items + alternatives:
            _held.warn_if_unreferenced(item.product)
        release_date = _unix_seconds(options.get("release_date"))
        arguments = {**options, "alternatives": alternatives, "release_date": release_date}
        return self._client().acquire(items, list(arguments.items()))

    def _granted(
        self,
        kind: type[_Seat],
        granted: Sequence[_native.Seat],
        watch: Callable[[_native.Losses, OnLost], None],
        on_lost: OnLost | None,
    ) -> list[_Seat]:
        seats = [kind(self, seat) for seat in granted]
        for seat in seats:
            if on_lost is not None:
                watch(seat._seat.losses(), on_lost)
        # Last, so that a failure above releases the seats.
        for seat in seats:
            _held.add(seat, self, seat._seat)
        return seats

    def _close(self) -> None:
        self._closed = True
        if client := self._by_pid.get(os.getpid()):
            client.close()
        _held.remove_all(self)


def default_client(kind: type[_Client]) -> _Client:
    """The client of the module's `seat` and `seats`."""
    return cast(_Client, _default_clients.get(kind) or _default_clients.setdefault(kind, kind()))


class BaseLocal:
    def __init__(
        self,
        portal: str | None = None,
        *,
        portal_ca: FilePath | None = None,
        drive: FilePath | None = None,
        vendor_root: bytes | Sequence[bytes] | None = None,
    ) -> None:
        """`portal` is the vendor's address. `activate`, `sign_in` and `sign_out` need it.

        `portal_ca` is a PEM file that replaces the system's CAs. `drive` is the mount point of a
        removable drive to use instead of this machine. With `vendor_root`, the contents of one or
        more vendor.root files, calls see and change only those vendors' licenses.
        """
        given = {"portal": portal, "portal_ca": portal_ca, "drive": drive}
        options = [(name, os.fspath(value)) for name, value in given.items() if value is not None]
        self._local = _native.Local(options, _roots(vendor_root))
        _log.forward()

    @staticmethod
    def _approval_callback(given: OnApproval | None) -> OnApproval:
        if not callable(given) or inspect.iscoroutinefunction(given):
            raise TypeError("give a ticket, or a plain function as on_approval")
        return given

    @staticmethod
    def _sign_in_changed() -> None:
        """Makes the module's `seat` and `seats` read their settings again."""
        _default_clients.clear()


class BaseSeat:
    def __init__(self, owner: BaseClient, seat: _native.Seat) -> None:
        self._owner = owner
        self._seat = seat

    @property
    def info(self) -> SeatInfo:
        """What was granted, as of now."""
        return self._seat.info()

    @property
    def state(self) -> State:
        _exit.close_if_late()
        return State(self._seat.state())

    @property
    def usable(self) -> bool:
        """Whether the seat may be used now."""
        return self.state in (State.HELD, State.AT_RISK)

    @property
    def risk(self) -> str | None:
        """Why the seat is at risk, such as "SEAT_IDLE" or "SEAT_REVOKED"; None in other states."""
        return self._seat.risk()

    @property
    def risk_code(self) -> str | None:
        """The specific cause of the risk, or else the same as `risk`."""
        return self._seat.risk_code()

    def report_activity(self) -> None:
        """Says that the user is working. Call it after acquiring and for every input event.

        From the first call on, the site's idle timeout applies: the seat becomes at risk and then
        overdue, and the next call acquires it again.
        """
        self._seat.report_activity()

    def check(self) -> timedelta:
        """Raises SeatLostError unless the seat is usable. Does not use the network.

        Returns how long it stays usable without another renewal.
        """
        _exit.close_if_late()
        return self._seat.check()

    def __eq__(self, other: object) -> bool:
        return self._seat is other._seat if isinstance(other, BaseSeat) else NotImplemented

    def __hash__(self) -> int:
        return hash(self._seat)

    def __repr__(self) -> str:
        return f"<Seat {self.info.token} of {self.info.product}: {self.state.value}>"

    def _release(self) -> _native.Task[None]:
        _held.remove(self._seat)
        return self._seat.release()


class ProtectedFile(io.RawIOBase):
    def __init__(self, path: FilePath, key: _native.ContentKey) -> None:
        self._reader: _native.Reader | None = _native.Reader(path, key)

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: "Buffer", /) -> int:
        if self._reader is None:
            raise ValueError("the file is closed")
        view = memoryview(buffer).cast("B")
        chunk = self._reader.read(len(view))
        view[: len(chunk)] = chunk
        return len(chunk)

    def close(self) -> None:
        self._reader = None
        super().close()


@contextmanager
def logging_failed_release() -> Iterator[None]:
    """Keeps a failed release from replacing the result of a `with` block."""
    try:
        yield
    except Error as error:
        logging.getLogger("trine").warning("release failed; the seat ends with its TTL: %s", error)


def _items(products: Sequence[str | Item]) -> list[Item]:
    if isinstance(products, str):
        raise TypeError(f"give a list of products, such as [{products!r}]")
    return [item if isinstance(item, Item) else Item(item) for item in products]


def _roots(given: bytes | Sequence[bytes] | None) -> list[bytes]:
    if given is None:
        return []
    roots = [given] if isinstance(given, bytes) else given
    # An empty list must not turn verification off.
    if not (isinstance(roots, Sequence) and roots and all(isinstance(r, bytes) for r in roots)):
        raise InvalidError("vendor_root must be the bytes of a vendor.root file", "INVALID")
    return list(roots)


def _unix_seconds(day: date | None) -> int | None:
    if day is None:
        return None
    if not isinstance(day, date):
        raise TypeError("release_date must be a date or datetime")
    moment = day if isinstance(day, datetime) else datetime.combine(day, time(), timezone.utc)
    return int(moment.timestamp())
