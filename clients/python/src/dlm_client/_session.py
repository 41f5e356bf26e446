"""Acquires, releases and inspects locks. Both clients run these coroutines on their background thread."""

import asyncio
import math
from collections.abc import Awaitable, Callable
from contextlib import nullcontext, suppress
from functools import partial
from typing import TypeVar

from . import _protocol as protocol
from ._config import Config
from ._errors import (
    ClosedError,
    DlmError,
    HeldError,
    LostError,
    PermissionDeniedError,
    QuotaExceededError,
    RateLimitedError,
    UnauthenticatedError,
    UnavailableError,
)
from ._http import Node, Transport
from ._lease import Lease
from ._nodes import RETRY_TIME, Nodes, Tasks, loop_time, warn
from ._renewer import Renewer

T = TypeVar("T")

_LONG_POLL = 2.0
_SHORT_POLL = 0.001  # joins the queue or keeps the place, and returns at once
_RELEASE_TIME = 5.0  # how long a caller waits for a release, which then goes on in the background
_WITHDRAW_TIME = 1.0  # the same for a withdrawal
_OVERTAKE_TIME = 0.25
_MAX_LATE_GRANTS = 5

# These limits leave file descriptors and CPU time for renewals, which have none.
_MAX_LONG_POLLS = 128
_MAX_SHORT_POLLS = 16
_MAX_CALLS = 16  # first requests of acquisitions; and as many releases and reads


class Session:
    def __init__(self, config: Config, transport: Transport) -> None:
        self.transport, self.closed = transport, asyncio.Event()
        self.nodes = Nodes(config, transport)
        self._renewer = Renewer(self.nodes)
        self._long_polls, self._short_polls = asyncio.Semaphore(_MAX_LONG_POLLS), asyncio.Semaphore(_MAX_SHORT_POLLS)
        self._arrivals, self._calls = asyncio.Semaphore(_MAX_CALLS), asyncio.Semaphore(_MAX_CALLS)
        self._turn = asyncio.Lock()
        self._waits: dict[Lease, asyncio.Task[None]] = {}
        self._blocks: dict[Lease, asyncio.Future[None]] = {}
        self._releases = Tasks()

    async def acquire(self, lease: Lease) -> None:
        """Wait for a grant and start renewing it. Whatever the outcome, the caller must call `finish`."""
        self._check_open()
        wait = self._waits[lease] = asyncio.create_task(self._wait(lease))
        try:
            await wait
        except asyncio.CancelledError:
            self._check_open()
            raise
        finally:
            del self._waits[lease]
        self._check_open()
        if lease.block and lease.stored:
            self._blocks[lease] = asyncio.get_running_loop().create_future()
        self._renewer.add(lease)

    async def _wait(self, lease: Lease) -> None:
        claim = lease.claim
        end, late = loop_time() + claim.wait, 0
        limit: asyncio.Semaphore | None = self._arrivals  # None for a long poll
        # Long polls go to the oldest waiters. The others keep their places with short polls.
        slot = asyncio.create_task(self._long_polls.acquire())
        try:
            while late < _MAX_LATE_GRANTS:
                attempt = partial(self._attempt, lease, limit, end)
                try:
                    if await self.nodes.retry(attempt, min(loop_time() + RETRY_TIME, end if claim.wait else math.inf)):
                        return
                    late += 1
                except protocol.StillHeldError as held:
                    if loop_time() >= end:
                        message = f"cannot lock {claim.key!r}: {held}"
                        raise HeldError(message, claim.key, held.holder, held.remaining) from None
                    if not slot.done():
                        pause = min(max(held.position, 1), held.resume_within / 2 or 1, end - loop_time())
                        await asyncio.wait([slot], timeout=pause)
                    limit = None if slot.done() else self._short_polls
                except (UnavailableError, RateLimitedError):
                    # A wait outlasts an outage, but not an address at which no daemon has responded.
                    if loop_time() >= end or not (claim.election or self.nodes.reached):
                        raise
                except (UnauthenticatedError, PermissionDeniedError, QuotaExceededError) as error:
                    if loop_time() >= end or not claim.election:
                        raise
                    warn("still campaigning for %r: %s", claim.key, error)
                    await asyncio.sleep(min(_LONG_POLL, end - loop_time()))
            raise UnavailableError(f"each grant of {claim.key!r} expired before it arrived; raise the ttl")
        finally:
            if not slot.cancel():
                self._long_polls.release()

    async def _attempt(self, lease: Lease, limit: asyncio.Semaphore | None, end: float) -> bool:
        """Ask once. Return false if a grant expired before it could be used."""
        async with limit or nullcontext():
            # Polls start one at a time. That keeps each pass of a busy loop short, and a renewal needs several passes.
            async with self._turn:
                await asyncio.sleep(0)
            node = await self.nodes.pick()
            self.nodes.check_one_cluster()
            if not lease.remaining():  # its id may have been withdrawn
                raise asyncio.CancelledError
            claim, sent, stored = lease.claim, loop_time(), lease.stored
            wait = max(min(0 if limit else _LONG_POLL, end - sent), _SHORT_POLL) if claim.wait else 0
            lease.stored = lease.in_flight = True
            try:
                request = claim.acquire(lease.request_id, wait)
                owner, token, term = await self.nodes.call(node, "Acquire", request, protocol.grant, wait)
            except DlmError as error:
                lease.in_flight = _in_doubt(error)
                lease.stored = stored or lease.in_flight or (isinstance(error, HeldError) and wait > 0)
                raise
            lease.in_flight = False
            # A grant is provisional: it may be shorter than the TTL until it is extended.
            if term.ttl < round(claim.ttl, 3) or sent + term.valid_for - loop_time() < claim.ttl / 2:
                sent = loop_time()
                try:
                    term = await self.nodes.call(node, "Extend", claim.extend(owner, token), protocol.term)
                except LostError:
                    return False
            return lease.start(owner, token, sent, term)

    async def finish(self, lease: Lease) -> LostError | None:
        """Release a lock or withdraw its request. Return the loss if the lock did not last until now."""
        release = self._free(lease)
        if block := self._blocks.pop(lease, None):
            block.set_result(None)
        loss = lease.loss()
        # After an expiry the nodes are probably unreachable, and the caller has to learn of it.
        if release and not (loss and loss.reason == "expired"):
            await asyncio.wait([release], timeout=_RELEASE_TIME if lease.token else _WITHDRAW_TIME)
            if not release.done():
                warn("the release of %r is not confirmed; retrying in the background", lease.claim.key)
            elif not loss:
                return release.result()
        return loss

    def _free(self, lease: Lease) -> asyncio.Task[LostError | None] | None:
        """End a lease, and start removing what the store may have of it."""
        lease.end("released")
        self._renewer.notify(lease)
        if wait := self._waits.get(lease):
            wait.cancel()
        if not lease.stored:
            return None
        lease.stored = False
        if lease.in_flight:  # the first withdrawal can overtake that request
            self._releases.start(self._release(lease, _OVERTAKE_TIME))
        return self._releases.start(self._release(lease))

    async def _release(self, lease: Lease, delay: float = 0) -> LostError | None:
        await asyncio.sleep(delay)
        claim, in_doubt = lease.claim, False
        body = claim.release(lease.owner, lease.token) if lease.token else claim.withdraw(lease.request_id)

        async def attempt(node: Node) -> None:
            nonlocal in_doubt
            try:
                await self.nodes.call(node, "Release", body, dict)
            except DlmError as error:
                in_doubt = in_doubt or _in_doubt(error)
                raise

        try:
            await self._retry(attempt, max(claim.ttl, RETRY_TIME))
        except LostError as error:
            # It is no loss if an earlier attempt may have succeeded, or if the lock has expired since the call.
            return None if in_doubt or loop_time() >= lease.deadline else lease.error(error.reason)
        except DlmError as error:
            warn("cannot release %r, which is left to expire: %s", claim.key, error)
        return None

    async def get(self, key: str) -> protocol.KeyInfo:
        self._check_open()
        body = {"key": protocol.check_text("key", key, 1, 512)}
        return await self._retry(lambda node: self.nodes.call(node, "Get", body, protocol.key_info), RETRY_TIME)

    async def page(self, prefix: str, after: str) -> tuple[list[protocol.KeyInfo], str]:
        self._check_open()
        body = {"prefix": protocol.check_text("prefix", prefix, 0, 512), "after": after}
        slack = 2 * self.nodes.timeout
        return await self._retry(lambda node: self.nodes.call(node, "List", body, protocol.page, slack), RETRY_TIME)

    async def _retry(self, attempt: Callable[[Node], Awaitable[T]], duration: float) -> T:
        async def limited() -> T:
            async with self._calls:
                return await attempt(await self.nodes.pick())

        return await self.nodes.retry(limited, loop_time() + duration)

    async def close(self, caller: object) -> None:
        """End all waits and locks. A lock whose block still runs is released when the block ends."""
        self.closed.set()
        for lease in [*self._renewer.leases]:
            lease.end("closed")
            self._renewer.notify(lease)
        for lease in [*self._waits, *(lease for lease in self._renewer.leases if lease not in self._blocks)]:
            self._free(lease)
        with suppress(TimeoutError):
            async with asyncio.timeout(_RELEASE_TIME):
                if blocks := [ended for lease, ended in self._blocks.items() if lease.block is not caller]:
                    await asyncio.wait(blocks)
                while self._releases:
                    await asyncio.wait(self._releases)
        self._renewer.requests.cancel()
        self.nodes.surveys.cancel()
        await self.transport.close_idle()

    def _check_open(self) -> None:
        if self.closed.is_set():
            raise ClosedError("the client is closed")


def _in_doubt(error: DlmError) -> bool:
    return isinstance(error, UnavailableError) and not error.not_applied
