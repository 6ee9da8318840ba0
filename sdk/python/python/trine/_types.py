"""Arguments and results. Returned times are in UTC."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import date, datetime, timedelta
from enum import Enum
from os import PathLike
from typing import TypeAlias, TypedDict

from ._errors import SeatLostError

Duration: TypeAlias = float | timedelta
FilePath: TypeAlias = str | PathLike[str]
OnQueue: TypeAlias = Callable[[int, int], object]
OnApproval: TypeAlias = Callable[[str, str], object]
OnLost: TypeAlias = Callable[[SeatLostError], object]


class SeatOptions(TypedDict, total=False):
    """The keyword arguments of `seat` and `seats`. A number is a duration in seconds."""

    wait: Duration
    """How long to queue, or to wait out an outage: under 24 h, 0 by default."""
    ttl: Duration
    """How long a seat stays taken after a crash: 1 s to 24 h, 30 s by default."""
    reacquire: bool
    """Whether a seat may come back from a pause with other features."""
    pause_limit: Duration | None
    """How long a seat may be overdue before it is lost; no limit by default."""
    holder: str | None
    """The label that operators see."""
    user: str | None
    machine: str | None
    project: str | None
    """What the use is charged to."""
    alternatives: Sequence["str | Item"]
    """Up to 7 products to take instead, in order. `seat.info.product` names the one granted."""
    release_date: date | None
    """This build's release date, which the license's maintenance period must cover."""
    on_queue: OnQueue | None
    """Receives each new position and the length of the queue."""
    on_lost: OnLost | None
    """Called each time a seat stops being usable."""


@dataclass(frozen=True)
class Item:
    """One product in a request for several, or an alternative."""

    product: str
    count: int = 1
    version: str | None = None
    features: int = 0
    """The feature bits that the license must have."""


class State(Enum):
    """The state of a seat."""

    HELD = "held"
    AT_RISK = "at-risk"
    """Usable, but renewal is failing, or the seat is revoked or idle."""
    OVERDUE = "overdue"
    """Not usable until it is renewed or acquired again."""
    LOST = "lost"
    RELEASED = "released"
    """Released by the program."""


@dataclass(frozen=True, kw_only=True)
class Proof:
    """What a verified proof states. `data` can be saved for `verify_proof`."""

    vendor: str
    license: str
    license_seats: int | None
    feature_map: int
    feature_text: str
    subject: str
    token: int
    data: bytes = field(repr=False)


@dataclass(frozen=True, kw_only=True)
class _Labels:
    ends: datetime | None
    """When the license ends."""
    licensee: str = ""
    """The customer's name."""
    fields: Mapping[str, str] = field(default_factory=dict, hash=False)
    """The vendor's custom fields."""

    @property
    def valid_through(self) -> date | None:
        """The last valid day in UTC."""
        return (self.ends - timedelta(seconds=1)).date() if self.ends else None


@dataclass(frozen=True, kw_only=True)
class SeatInfo(_Labels):
    """A snapshot of a seat."""

    product: str
    display_name: str
    license: str
    count: int
    token: int
    """The fencing token, which also names the seat to operators."""
    feature_map: int
    feature_text: str
    trial: bool
    overdraft: bool
    emergency: bool
    borrowed: bool
    in_outage: bool
    """Whether the seat is running on the vendor's outage tolerance."""
    proof: Proof | None
    """The latest proof, if the client pins a vendor root."""


@dataclass(frozen=True, kw_only=True)
class Product:
    """The sum of one product's licenses. `total` and `free` are None if seats are unlimited."""

    name: str
    display_name: str
    state: str
    version: str | None
    total: int | None
    used: int
    free: int | None
    queue: int
    units_left: int | None
    borrow_max: timedelta | None
    ends: datetime | None
    trial: bool
    emergency: bool


@dataclass(frozen=True, kw_only=True)
class Holder:
    """A lease of a product. Names that are unknown are empty."""

    user: str
    machine: str
    holder: str
    """The holder's own label."""
    count: int
    held: timedelta
    idle: timedelta
    """Zero unless it is idle."""
    borrowed: bool
    lingering: bool
    """Released, but still kept for its user and machine."""


@dataclass(frozen=True, kw_only=True)
class Borrowed:
    """A seat that this machine may use offline."""

    product: str
    count: int
    ends: datetime
    remaining: timedelta
    feature_map: int
    feature_text: str


@dataclass(frozen=True, kw_only=True)
class LocalLicense(_Labels):
    """A node-locked license, for display. `product` is empty for a file that is damaged."""

    product: str
    license: str
    vendor: str
    seats: int | None
    """How many instances may run at once; None is unlimited."""
    seats_used: int
    units_left: int | None
    contact_due: datetime | None
    """When it stops serving unless it is synchronized."""
    trial: bool
    on_drive: bool
    reason: str | None
    """Why it does not serve, such as "CONTACT_OVERDUE"; None if it does."""
    problem: str | None
    """The same for people."""
    code: str | None = None
    """The specific cause of the problem, or else its reason."""
