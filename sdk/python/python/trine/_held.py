"""The seats of this process, including those that the program no longer refers to."""

import os
import sys
import warnings
import weakref
from typing import TYPE_CHECKING, NamedTuple

from ._native import Seat

if TYPE_CHECKING:
    from ._base import BaseClient


class _Entry(NamedTuple):
    owner: "BaseClient"
    product: str


# Keeps seats and their clients alive, so that garbage collection never releases a seat.
_seats: dict[Seat, _Entry] = {}
# By product, a seat without a reference. One such seat is normal: the program holds it until exit.
_unreferenced: dict[str, Seat] = {}
# A warning names the first line of code outside these modules.
_INTERNAL = ("trine", "weakref")

# A forked child can use its parent's seats, but does not hold them.
if sys.platform != "win32":
    os.register_at_fork(after_in_child=_seats.clear)
    os.register_at_fork(after_in_child=_unreferenced.clear)


def add(handle: object, owner: "BaseClient", seat: Seat) -> None:
    """Records a new seat. `handle` is the object that the program receives."""
    _seats[seat] = _Entry(owner, seat.info().product)
    weakref.finalize(handle, _on_collected, seat).atexit = False


def remove(seat: Seat) -> None:
    _seats.pop(seat, None)


def remove_all(owner: "BaseClient") -> None:
    for seat, entry in _seats.copy().items():
        if entry.owner is owner:
            remove(seat)


def current() -> dict[Seat, _Entry]:
    """The seats that are neither lost nor released, oldest first."""
    return {seat: entry for seat, entry in _seats.copy().items() if _is_held(seat)}


def warn_if_unreferenced(product: str) -> None:
    """Call before a request, which might wait for the very seat that the program has dropped."""
    if (seat := _unreferenced.pop(str(product).lower(), None)) and _is_held(seat):
        _warn(seat)


def _on_collected(seat: Seat) -> None:
    if (entry := _seats.get(seat)) and _is_held(seat):
        others = (other for other, its in _seats.copy().items() if its.product == entry.product)
        # A script also drops its seats when its main function returns, which needs no warning.
        is_interactive = hasattr(sys, "ps1")
        if is_interactive and any(other is not seat and _is_held(other) for other in others):
            _warn(seat)
        else:
            _unreferenced[entry.product] = seat


def _is_held(seat: Seat) -> bool:
    return seat.state() not in ("lost", "released")


def _warn(seat: Seat) -> None:
    level, frame = 1, sys._getframe()
    while frame.f_back and frame.f_globals.get("__name__", "").split(".")[0] in _INTERNAL:
        level, frame = level + 1, frame.f_back
    info = seat.info()
    warnings.warn(
        f"seat {info.token} of {info.product} is still held, but nothing refers to it; "
        "trine.held() lists this process's seats, and trine.held().release() releases them",
        RuntimeWarning,
        stacklevel=level,
    )
