"""Acquires items of a pool, by the rules of AcquireItems in the Go package."""

import math
import secrets
from collections.abc import Sequence
from dataclasses import replace

from . import _pool_rules as rules
from . import _roles as roles
from ._attempts import Attempts
from ._errors import DlmError, HeldError, InvalidError, PermissionDeniedError, RateLimitedError, UnavailableError
from ._lease import Lease
from ._loop import Event, Task, loop_time, wait
from ._protocol import Claim, KeyInfo
from ._unpatched import time

_TURN_TTL = 10.0  # how long a caller that dies at the front of a queue stays there
_BATCH_GROWTH = 4  # the size of a search's first batch of reads, and the factor by which each further one is larger
_SAMPLE = 32  # how many items a caller reads at the front of the queue, before it takes a ticket for every item
_PLENTY = 2  # how many spare items in a random sample let that caller admit the next one before its own last try
_YIELD_INTERVAL = 0.5  # how often a caller that has some of its items reads their waiters

_random = secrets.SystemRandom()  # the application may seed the default generator alike in all its processes


class PoolRequest:
    """One call for `count` items. Its wait lasts until `end`. After a failure, the caller discards the attempts."""

    def __init__(self, attempts: Attempts, pool: Claim, count: int, end: float) -> None:
        self._attempts, self._pool, self._count, self._end = attempts, pool, count, end
        self._held: dict[str, Lease] = {}
        self._readable = False  # a search reads the items before it tries them
        self._refusal = HeldError("")  # of the latest try

    async def run(self, crowded: bool) -> list[Lease]:
        """Return the leases in the order of the list. `crowded` says that the client has another such call."""
        pool, count = self._pool, self._count
        try:
            if pool.wait:
                await self._take_or_wait(crowded)
            elif not await self._take_free(pool.items, _BATCH_GROWTH):
                raise self._refusal
        except HeldError as held:
            why = f"no item of the pool {pool.key!r} is free"
            if count > 1:
                why = f"fewer than {count} items of the pool {pool.key!r} are free"
            raise HeldError(why, pool.key, held.holder, held.remaining) from None
        taken = [self._held[item] for item in pool.items if item in self._held][:count]
        await self._attempts.discard_if(lambda lease: lease not in taken)
        return taken

    async def _take_or_wait(self, crowded: bool) -> None:
        items = self._pool.items
        queue = rules.queue_key(self._pool.key, items)
        [waiting] = await self._read([queue])
        if waiting:
            self._readable = True
            leave = rules.demand(waiting)
            # With waiters the pool is probably full, and the caller has no place in the queue yet.
            batch = len(items) if leave else _BATCH_GROWTH
            # A client limits its concurrent reads, so its calls would each read past all that the others have taken.
            order = _random.sample(items, len(items)) if crowded and len(items) > _SAMPLE else items
            if await self._take_free(order, batch, leave):
                return
        turn = await self._await_turn(queue)
        if self._readable and len(items) > _SAMPLE:
            done = await self._take_free(_random.sample(items, _SAMPLE), _SAMPLE, turn=turn)
        else:
            done = await self._take_free(items, _SAMPLE)
        if not done:
            await self._collect()

    async def _await_turn(self, queue: str) -> Lease:
        """Wait until the caller is at the front of a queue. That lock only gives order, so its loss is ignored."""
        attempts, pool = self._attempts, self._pool
        claim = Claim(queue, pool.ttl, pool.wait, label=roles.with_role(pool.label, rules.queue_role(self._count)))
        turn = attempts.add(replace(claim, ttl=min(pool.ttl, _TURN_TTL)))
        try:
            return await attempts.acquire(turn, self._end)
        except (InvalidError, PermissionDeniedError):
            # The daemon's policy may rule out the short TTL. A request that has been queued failed for another reason.
            if pool.ttl <= _TURN_TTL or turn.stored:
                raise
            return await attempts.acquire(attempts.add(claim), self._end)

    async def _take_free(self, items: Sequence[str], batch: int, leave: int = 0, turn: Lease | None = None) -> bool:
        """Take enough items without waiting, or none. `leave` free items must be left for the callers in the queue."""
        unread = list(items)
        free: list[str] = []
        while len(self._held) < self._count:
            needed = self._count - len(self._held) + leave
            if len(free) + len(unread) < needed or (leave and not self._readable):
                await self._release(list(self._held))
                return False
            if len(free) < needed:
                free += await self._maybe_free(unread[:batch])
                del unread[:batch]
                batch *= _BATCH_GROWTH
                continue
            item = free.pop(0)
            if turn and self._readable and needed == 1 and len(free) >= _PLENTY:
                Task(self._attempts.discard_if(lambda lease: lease is turn))  # the next discard waits for it
            lease = self._add_lease(item, 0)
            try:
                self._held[item] = await self._attempts.acquire(lease)
            except HeldError as refusal:
                self._refusal = refusal
                if self._readable:  # another caller was faster; in the same order, they would collide on every item
                    unread += free
                    free.clear()
                    _random.shuffle(unread)
                    batch = _BATCH_GROWTH
            except (UnavailableError, RateLimitedError):
                if not self._pool.wait:  # unlike a try, a wait outlasts an outage
                    raise
                self._held[item] = lease  # it may have been granted, and the wait must not queue behind it
                await self._release(list(self._held))
                return False
        return True

    async def _maybe_free(self, items: list[str]) -> list[str]:
        """Return the items that are not known to be in use."""
        if not self._readable:
            return items
        infos = await self._read_items(items)
        self._readable = all(infos.values())
        return [item for item, info in infos.items() if not (info and (info.holders or info.waiters))]

    async def _collect(self) -> None:
        """Wait for all items at once, until enough are granted or one wait fails.

        The caller keeps the items that it is granted. If it gave them back, callers that need fewer could starve it.
        """
        rank = rules.rank(time.time(), secrets.randbits(32)) if self._count > 1 else ""
        waits: dict[str, Task[Lease]] = {}
        changed = Event()

        def notify() -> None:
            changed.set()

        try:
            while len(self._held) < self._count:
                for item in self._pool.items:
                    if item not in self._held and item not in waits:
                        lease = self._add_lease(item, self._pool.wait, rank)
                        waits[item] = Task(self._attempts.acquire(lease, self._end))
                        waits[item].callbacks.append(notify)
                if not await wait([changed], _YIELD_INTERVAL if self._held else math.inf):
                    await self._yield_items(rank)
                await self._release([item for item, lease in self._held.items() if lease.loss()])
                changed = Event()
                for item, task in list(waits.items()):
                    if task.done() and len(self._held) < self._count:
                        self._held[item] = waits.pop(item).result()
        finally:
            for task in waits.values():
                task.cancel()

    async def _yield_items(self, rank: str) -> None:
        """Prevent a deadlock: release the items that an earlier caller of several items waits for."""
        infos = await self._read_items(list(self._held))
        await self._release([item for item, info in infos.items() if info and rules.outranked(rank, info)])

    def _add_lease(self, item: str, patience: float, rank: str = "") -> Lease:
        label = roles.with_role(self._pool.label, rank + roles.item_role(item))
        return self._attempts.add(Claim(f"{self._pool.key}/{item}", self._pool.ttl, patience, label=label))

    async def _release(self, items: list[str]) -> None:
        leases = [self._held.pop(item) for item in items]
        await self._attempts.discard_if(lambda lease: lease in leases)

    async def _read_items(self, items: list[str]) -> dict[str, KeyInfo | None]:
        infos = await self._read([f"{self._pool.key}/{item}" for item in items])
        return dict(zip(items, infos, strict=True))

    async def _read(self, keys: list[str]) -> list[KeyInfo | None]:
        """Read keys concurrently. The result is None if a read fails or outlasts the wait."""
        reads = [Task(self._get(key)) for key in keys]
        try:
            await wait(reads, self._end - loop_time())
            return [read.result() if read.done() else None for read in reads]
        finally:
            for read in reads:
                read.cancel()

    async def _get(self, key: str) -> KeyInfo | None:
        try:
            return await self._attempts.locks.get(key)
        except DlmError as error:
            if self._count > 1 and isinstance(error, PermissionDeniedError):
                raise PermissionDeniedError(f"a wait for several items must read the pool's keys: {error}") from None
            return None
