"""The asyncio API. Canceling a request leaves the queue; callbacks run on the event loop."""

from __future__ import annotations

import asyncio
import io
from collections.abc import Coroutine, Generator
from typing import TYPE_CHECKING, Any, TypeVar

from ._asyncio import wait, watch
from ._base import (
    BaseClient,
    BaseLocal,
    BaseSeat,
    ProtectedFile,
    default_client,
    logging_failed_release,
)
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

__all__ = ["Acquiring", "Client", "Local", "Seat", "Seats", "seat", "seats"]

_Held = TypeVar("_Held", bound="Seat | Seats")


def seat(
    product: str,
    *,
    count: int = 1,
    version: str | None = None,
    features: int = 0,
    **options: Unpack[SeatOptions],
) -> Acquiring[Seat]:
    """Acquires a seat with the settings in the environment. `SeatOptions` lists the options."""
    client = default_client(Client)
    return client.seat(product, count=count, version=version, features=features, **options)


def seats(*products: str | Item, **options: Unpack[SeatOptions]) -> Acquiring[Seats]:
    """Acquires up to 64 products, all or none, with the settings in the environment."""
    return default_client(Client).seats(*products, **options)


class Client(BaseClient):
    """A client of one cluster. It connects on first use, and is not tied to one event loop."""

    def seat(
        self,
        product: str,
        *,
        count: int = 1,
        version: str | None = None,
        features: int = 0,
        **options: Unpack[SeatOptions],
    ) -> Acquiring[Seat]:
        """Acquires a seat. `SeatOptions` lists the options."""

        async def acquire() -> Seat:
            return (await self.seats(Item(product, count, version, features), **options))[0]

        return Acquiring(acquire())

    def seats(self, *products: str | Item, **options: Unpack[SeatOptions]) -> Acquiring[Seats]:
        """Acquires up to 64 products, all or none."""

        async def acquire() -> Seats:
            granted = await wait(self._acquire(products, options), options.get("on_queue"))
            return Seats(self._granted(Seat, granted, watch, options.get("on_lost")))

        return Acquiring(acquire())

    async def products(self) -> list[Product]:
        """Lists the licensed products by name."""
        return await wait(self._client().products())

    async def holders(self, product: str) -> list[Holder]:
        """Lists up to 1,000 leases of a product, oldest first, if the site policy allows it."""
        return await wait(self._client().holders(product))

    async def consume(self, product: str, units: int, *, id: str | None = None) -> int:
        """Consumes pay-per-use units exactly once, and returns the number left.

        Repeating a call with the same `id` within 24 h consumes nothing more.
        """
        return await wait(self._client().consume(product, units, id))

    async def consume_with_proof(
        self, product: str, units: int, *, id: str | None = None, required: bool = True
    ) -> tuple[int, bool]:
        """Like `consume`, and also returns whether the charge was verified under a pinned root.

        Feature levels below 6 give no proof. If one is `required`, it charges nothing.
        """
        return await wait(self._client().consume_with_proof(product, units, id, required))

    async def borrow(
        self,
        product: str,
        period: Duration,
        *,
        count: int = 1,
        version: str | None = None,
        features: int = 0,
    ) -> Borrowed:
        """Borrows a seat for offline use on this machine."""
        return await wait(self._client().borrow(Item(product, count, version, features), period))

    async def extend_borrowed(self, product: str, period: Duration) -> Borrowed:
        """Makes this machine's borrow last at least `period` from now."""
        return await wait(self._client().extend_borrowed(product, period))

    async def return_borrowed(self, product: str) -> None:
        """Returns a borrowed seat early."""
        await wait(self._client().return_borrowed(product))

    async def close(self) -> None:
        """Ends all calls and releases all seats. Takes up to 5 s if the cluster is unreachable."""
        await asyncio.to_thread(self._close)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *exception: object) -> None:
        await self.close()


class Seat(BaseSeat):
    """A lease that is renewed until it is released, its client closes, or the process exits."""

    async def wait_lost(self) -> SeatLostError:
        """Waits until the seat is overdue, lost or released, and returns the cause."""
        return await wait(self._seat.lost())

    async def wait_usable(self, timeout: Duration | None = None) -> None:
        """Like `check`, but waits up to `timeout` while the seat is overdue."""
        await wait(self._seat.usable(timeout))

    async def open(self, path: FilePath) -> io.BufferedReader:
        """Opens a file made by `trine vendor protect`. The stream blocks and cannot seek."""
        return io.BufferedReader(ProtectedFile(path, await wait(self._seat.content_key())))

    async def call(self, function: str, data: bytes = b"", *, portal: str | None = None) -> bytes:
        """Calls a function that the vendor keeps at its portal. Needs a pinned vendor root.

        Without `portal`, TRINE_PORTAL or the stored sign-in names it.
        """
        return await wait(self._seat.call(portal, function, data))

    async def release(self) -> None:
        """Releases the seat. Once started, the release survives cancellation."""
        await wait(self._release())


class Seats(tuple[Seat, ...]):
    """One seat for each requested product, in order."""

    async def release(self) -> None:
        """Releases all of them."""
        for task in [seat._release() for seat in self]:
            await wait(task)


class Acquiring(Coroutine[Any, Any, _Held]):
    """A request to use once, with `async with`, `await` or `asyncio.create_task`."""

    def __init__(self, acquire: Coroutine[Any, Any, _Held]) -> None:
        self._acquire = acquire

    async def __aenter__(self) -> _Held:
        self._held = await self._acquire
        return self._held

    async def __aexit__(self, *exception: object) -> None:
        with logging_failed_release():
            await self._held.release()

    def __await__(self) -> Generator[Any, None, _Held]:
        return self._acquire.__await__()

    def send(self, value: Any, /) -> Any:
        return self._acquire.send(value)

    def throw(self, *exception: Any) -> Any:
        return self._acquire.throw(*exception)

    def close(self) -> None:
        self._acquire.close()


class Local(BaseLocal):
    """Manages node-locked licenses and sign-ins. Seats come from `seat`, as always."""

    async def activate(self, ticket: str) -> list[LocalLicense]:
        """Redeems a ticket at the portal, and returns that vendor's licenses."""
        return await wait(self._local.activate(ticket))

    async def start_trial(self, product: str, email: str | None = None) -> list[LocalLicense]:
        """Installs or continues a product's public trial. The email address is optional."""
        return await wait(self._local.start_trial(product, email))

    async def replace_machine(self, ticket: str, lost: str | None = None) -> list[LocalLicense]:
        """Activates, and uses a move to free the lost machine of this name, or the only one."""
        return await wait(self._local.replace_machine(ticket, lost))

    async def status(self) -> list[LocalLicense]:
        """Lists the installed licenses, valid or not."""
        return await wait(self._local.status())

    async def sync(self, product: str | None = None) -> list[LocalLicense]:
        """Fetches renewals and revocations from the vendor of `product`, or from all."""
        return await wait(self._local.sync(product))

    async def deactivate(self, product: str) -> None:
        """Ends a license, and frees its activation for another machine."""
        await wait(self._local.deactivate(product))

    async def request(self, vendor_root: bytes) -> bytes:
        """The request to send to the vendor from a machine without a network."""
        return await wait(self._local.request(vendor_root))

    async def install(self, data: bytes) -> list[LocalLicense]:
        """Installs the vendor's answer to a request."""
        return await wait(self._local.install(data))

    async def deactivate_offline(self, product: str) -> bytes:
        """Ends a license, and returns the receipt to send to the vendor."""
        return await wait(self._local.deactivate_offline(product))

    async def sign_in(
        self, ticket: str | None = None, *, on_approval: OnApproval | None = None
    ) -> None:
        """Signs in to hosted seats with a ticket's code, or else in the browser.

        `on_approval(url, code)` shows the user where to approve this device, and the call waits
        for that. Clients that are created afterward use the sign-in, unless they have a server.
        """
        if ticket is None:
            show = self._approval_callback(on_approval)
            approval = await wait(self._local.request_approval())
            show(approval.url(), approval.code())
            await wait(approval.finish())
        else:
            await wait(self._local.sign_in(ticket))
        self._sign_in_changed()

    async def join(self, code: str, *, all_users: bool = False) -> None:
        """Joins a site's server. For `all_users`, that needs an administrator's rights."""
        await wait(self._local.join(code, all_users))

    async def sign_out(self) -> None:
        """Removes this device at the portal, and deletes its sign-in if there is one."""
        await wait(self._local.sign_out())
        self._sign_in_changed()
