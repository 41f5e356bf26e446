"""The locks that a call takes on the way to the one that it returns."""

from collections.abc import Awaitable, Callable
from typing import Protocol

from ._http import Node
from ._lease import Lease
from ._loop import Task, Tasks, get_running_loop, wait
from ._protocol import Claim, KeyInfo


class Locks(Protocol):
    """The part of the session that pools and standbys use."""

    async def acquire_until(self, lease: Lease, end: float) -> Task[None]: ...

    async def finish(self, *leases: Lease) -> object: ...

    async def get(self, key: str, verify: Callable[[Node], Awaitable[None]] | None = None) -> KeyInfo: ...


class Attempts:
    """Records each lease before its first request. So nothing is left behind, wherever the call is cancelled."""

    def __init__(self, locks: Locks) -> None:
        self.locks = locks
        self._leases: list[Lease] = []
        self._finishing = Tasks()

    def add(self, claim: Claim) -> Lease:
        lease = Lease(claim, get_running_loop().time)
        self._leases.append(lease)
        return lease

    async def acquire(self, lease: Lease, end: float = 0) -> Lease:
        """Wait for the grant until `end`. The lock is renewed until it is discarded or adopted."""
        await self.locks.acquire_until(lease, end)
        return lease

    async def discard(self, keep: Lease | None = None) -> None:
        """Release or withdraw all but one of the leases."""
        await self.discard_if(lambda lease: lease is not keep)

    async def discard_if(self, unwanted: Callable[[Lease], bool]) -> None:
        """Release or withdraw some of the leases. That goes on if the caller is cancelled."""
        self.start_discard(unwanted)
        await wait(self._finishing)

    def start_discard(self, unwanted: Callable[[Lease], bool]) -> None:
        if others := [lease for lease in self._leases if unwanted(lease)]:
            self._finishing.start(self.locks.finish(*others))
        self._leases = [lease for lease in self._leases if not unwanted(lease)]
