"""The blocking API."""

from __future__ import annotations

import io
from typing import TYPE_CHECKING

from . import _held
from ._base import (
    BaseClient,
    BaseLocal,
    BaseSeat,
    ProtectedFile,
    default_client,
    logging_failed_release,
)
from ._blocking import wait, watch
from ._errors import SeatLostError
from ._types import (
    Borrowed,
    Duration,
    FilePath,
    Holder,
    Item,
    LocalLicense,
    OnApproval,
    Product,
    SeatOptions,
)

if TYPE_CHECKING:
    from typing_extensions import Self, Unpack


def seat(
    product: str,
    *,
    count: int = 1,
    version: str | None = None,
    features: int = 0,
    **options: Unpack[SeatOptions],
) -> Seat:
    """Acquires a seat with the settings in the environment. `SeatOptions` lists the options."""
    client = default_client(Client)
    return client.seat(product, count=count, version=version, features=features, **options)


def seats(*products: str | Item, **options: Unpack[SeatOptions]) -> Seats:
    """Acquires up to 64 products, all or none, with the settings in the environment."""
    return default_client(Client).seats(*products, **options)


def held() -> Seats:
    """The seats that this process holds, oldest first, from all clients and from `trine.aio`."""
    return Seats(Seat(entry.owner, seat) for seat, entry in _held.current().items())


class Client(BaseClient):
    """A thread-safe client of one cluster. It connects on first use."""

    def seat(
        self,
        product: str,
        *,
        count: int = 1,
        version: str | None = None,
        features: int = 0,
        **options: Unpack[SeatOptions],
    ) -> Seat:
        """Acquires a seat. `SeatOptions` lists the options."""
        return self.seats(Item(product, count, version, features), **options)[0]

    def seats(self, *products: str | Item, **options: Unpack[SeatOptions]) -> Seats:
        """Acquires up to 64 products, all or none."""
        granted = wait(self._acquire(products, options), options.get("on_queue"), for_seat=True)
        return Seats(self._granted(Seat, granted, watch, options.get("on_lost")))

    def products(self) -> list[Product]:
        """Lists the licensed products by name."""
        return wait(self._client().products())

    def holders(self, product: str) -> list[Holder]:
        """Lists up to 1,000 leases of a product, oldest first, if the site policy allows it."""
        return wait(self._client().holders(product))

    def consume(self, product: str, units: int, *, id: str | None = None) -> int:
        """Consumes pay-per-use units exactly once, and returns the number left.

        Repeating a call with the same `id` within 24 h consumes nothing more.
        """
        return wait(self._client().consume(product, units, id))

    def consume_with_proof(
        self, product: str, units: int, *, id: str | None = None, required: bool = True
    ) -> tuple[int, bool]:
        """Like `consume`, and also returns whether the charge was verified under a pinned root.

        Feature levels below 6 give no proof. If one is `required`, it charges nothing.
        """
        return wait(self._client().consume_with_proof(product, units, id, required))

    def borrow(
        self,
        product: str,
        period: Duration,
        *,
        count: int = 1,
        version: str | None = None,
        features: int = 0,
    ) -> Borrowed:
        """Borrows a seat for offline use on this machine."""
        return wait(self._client().borrow(Item(product, count, version, features), period))

    def extend_borrowed(self, product: str, period: Duration) -> Borrowed:
        """Makes this machine's borrow last at least `period` from now."""
        return wait(self._client().extend_borrowed(product, period))

    def return_borrowed(self, product: str) -> None:
        """Returns a borrowed seat early."""
        wait(self._client().return_borrowed(product))

    def close(self) -> None:
        """Ends all calls and releases all seats. Takes up to 5 s if the cluster is unreachable."""
        self._close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()


class Seat(BaseSeat):
    """A lease that is renewed until it is released, its client closes, or the process exits."""

    def wait_lost(self) -> SeatLostError:
        """Waits until the seat is overdue, lost or released, and returns the cause."""
        return wait(self._seat.lost(), for_seat=True)

    def wait_usable(self, timeout: Duration | None = None) -> None:
        """Like `check`, but waits up to `timeout` while the seat is overdue."""
        wait(self._seat.usable(timeout), for_seat=True)

    def open(self, path: FilePath) -> io.BufferedReader:
        """Opens a file made by `trine vendor protect`. The stream cannot seek."""
        return io.BufferedReader(ProtectedFile(path, wait(self._seat.content_key())))

    def call(self, function: str, data: bytes = b"", *, portal: str | None = None) -> bytes:
        """Calls a function that the vendor keeps at its portal. Needs a pinned vendor root.

        Without `portal`, TRINE_PORTAL or the stored sign-in names it.
        """
        return wait(self._seat.call(portal, function, data))

    def release(self) -> None:
        """Releases the seat. May be called again, and does nothing in a forked child."""
        wait(self._release())

    def __enter__(self) -> Self:
        Seats([self]).__enter__()
        return self

    def __exit__(self, *exception: object) -> None:
        with logging_failed_release():
            self.release()


class Seats(tuple[Seat, ...]):
    """One seat for each requested product, in order."""

    def release(self) -> None:
        """Releases all of them."""
        for task in [seat._release() for seat in self]:
            wait(task)

    def __enter__(self) -> Self:
        try:
            for seat in self:
                seat.check()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *exception: object) -> None:
        with logging_failed_release():
            self.release()


class Local(BaseLocal):
    """Manages node-locked licenses and sign-ins. Seats come from `seat`, as always."""

    def activate(self, ticket: str) -> list[LocalLicense]:
        """Redeems a ticket at the portal, and returns that vendor's licenses."""
        return wait(self._local.activate(ticket))

    def start_trial(self, product: str, email: str | None = None) -> list[LocalLicense]:
        """Installs or continues a product's public trial. The email address is optional."""
        return wait(self._local.start_trial(product, email))

    def replace_machine(self, ticket: str, lost: str | None = None) -> list[LocalLicense]:
        """Activates, and uses a move to free the lost machine of this name, or the only one."""
        return wait(self._local.replace_machine(ticket, lost))

    def status(self) -> list[LocalLicense]:
        """Lists the installed licenses, valid or not."""
        return wait(self._local.status())

    def sync(self, product: str | None = None) -> list[LocalLicense]:
        """Fetches renewals and revocations from the vendor of `product`, or from all."""
        return wait(self._local.sync(product))

    def deactivate(self, product: str) -> None:
        """Ends a license, and frees its activation for another machine."""
        wait(self._local.deactivate(product))

    def request(self, vendor_root: bytes) -> bytes:
        """The request to send to the vendor from a machine without a network."""
        return wait(self._local.request(vendor_root))

    def install(self, data: bytes) -> list[LocalLicense]:
        """Installs the vendor's answer to a request."""
        return wait(self._local.install(data))

    def deactivate_offline(self, product: str) -> bytes:
        """Ends a license, and returns the receipt to send to the vendor."""
        return wait(self._local.deactivate_offline(product))

    def sign_in(self, ticket: str | None = None, *, on_approval: OnApproval | None = None) -> None:
        """Signs in to hosted seats with a ticket's code, or else in the browser.

        `on_approval(url, code)` shows the user where to approve this device, and the call waits
        for that. Clients that are created afterward use the sign-in, unless they have a server.
        """
        if ticket is None:
            show = self._approval_callback(on_approval)
            approval = wait(self._local.request_approval())
            show(approval.url(), approval.code())
            wait(approval.finish())
        else:
            wait(self._local.sign_in(ticket))
        self._sign_in_changed()

    def join(self, code: str, *, all_users: bool = False) -> None:
        """Joins a site's server. For `all_users`, that needs an administrator's rights."""
        wait(self._local.join(code, all_users))

    def sign_out(self) -> None:
        """Removes this device at the portal, and deletes its sign-in if there is one."""
        wait(self._local.sign_out())
        self._sign_in_changed()
