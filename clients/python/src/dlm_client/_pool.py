"""Acquires any one of a pool's items, by the rules of AcquireAny in the Go package."""

from dataclasses import replace

from . import _roles as roles
from ._attempts import Attempts
from ._errors import DlmError, HeldError, InvalidError, PermissionDeniedError, RateLimitedError, UnavailableError
from ._lease import Lease
from ._loop import Future, Tasks
from ._protocol import Claim

_TURN_TTL = 10.0  # how long a caller that dies at the front of the queue blocks the pool


async def acquire_any(attempts: Attempts, pool: Claim, end: float) -> Lease:
    """Return the lease of an item. The wait lasts until `end`."""
    try:
        # A try skips the queue. Concurrent tries would otherwise refuse each other while items are free.
        turn = await _await_turn(attempts, pool, end) if pool.wait else None
        item = await _try_each(attempts, pool)
        if not item:
            # A try without a response may have been granted. The wait must not queue behind it.
            await attempts.discard(keep=turn)
            item = await _await_first(attempts, pool, end)
    except HeldError as held:
        why = f"no item of the pool {pool.key!r} is free"
        raise HeldError(why, pool.key, held.holder, held.remaining) from None
    await attempts.discard(keep=item)
    return item


async def _await_turn(attempts: Attempts, pool: Claim, end: float) -> Lease:
    """Wait until the caller is at the front of the pool's queue. That lock only gives order, so its loss is ignored."""
    claim = replace(pool, label=roles.with_role(pool.label, roles.POOL), items=())
    turn = attempts.add(replace(claim, ttl=min(pool.ttl, _TURN_TTL)))
    try:
        return await attempts.acquire(turn, end)
    except (InvalidError, PermissionDeniedError):
        # The daemon's policy may rule out the short TTL. A request that has been queued failed for another reason.
        if pool.ttl <= _TURN_TTL or turn.stored:
            raise
        return await attempts.acquire(attempts.add(claim), end)


def _item_claim(pool: Claim, item: str, wait: float) -> Claim:
    return Claim(f"{pool.key}/{item}", pool.ttl, wait, label=roles.with_role(pool.label, roles.item_role(item)))


async def _try_each(attempts: Attempts, pool: Claim) -> Lease | None:
    """Take the first item that is free. Return None if the caller is to wait for one."""
    for item in pool.items:
        try:
            return await attempts.acquire(attempts.add(_item_claim(pool, item, 0)))
        except HeldError:
            if not pool.wait and item == pool.items[-1]:
                raise
        except (UnavailableError, RateLimitedError):
            if not pool.wait:
                raise
            break  # unlike a try, a wait outlasts an outage
    return None


async def _await_first(attempts: Attempts, pool: Claim, end: float) -> Lease:
    """Wait for all items at once, until one is granted or one wait fails."""
    leases = [attempts.add(_item_claim(pool, item, pool.wait)) for item in pool.items]
    first: Future[Lease] = Future()

    async def wait_for(lease: Lease) -> None:
        try:
            first.set_result(await attempts.acquire(lease, end))
        except DlmError as error:
            first.set_exception(error)

    waits = Tasks()
    for lease in leases:
        waits.start(wait_for(lease))
    try:
        return await first
    finally:
        waits.cancel()
