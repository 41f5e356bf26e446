"""The asyncio API."""

import asyncio
import sys
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterable
from contextlib import AbstractAsyncContextManager, suppress
from functools import partial
from typing import Any, Generic, ParamSpec, Self, TypeVar

from ._base import (
    BaseBlock,
    BaseClient,
    BaseHold,
    BaseItemLock,
    BaseLock,
    BaseMultiItemLock,
    BaseMultiLock,
    note_loss,
    watched_exit,
)
from ._decorator import hold_during_async
from ._errors import LostError
from ._lease import Lease, first_loss
from ._outcome import Outcome, record
from ._protocol import Claim, KeyInfo, Leader, leader
from ._runner import Job, Runner
from ._session import Session
from ._threads import log_deferred_warnings

P = ParamSpec("P")
T = TypeVar("T")


async def _result(job: Job[T]) -> T:
    """Wait for a job, which goes on if the caller is cancelled."""
    loop, done = asyncio.get_running_loop(), asyncio.Event()
    job.on_done = partial(_call_soon, loop, done.set)
    while not job.result:
        await done.wait()
    log_deferred_warnings()
    return job.result()


def _call_soon(loop: asyncio.AbstractEventLoop, callback: Callable[[], object]) -> None:
    with suppress(RuntimeError):  # the loop is closed
        loop.call_soon_threadsafe(callback)


class _LossEvent(asyncio.Event):
    """An event that reads the clock itself, so it is right even before its loop has run."""

    def __init__(self, leases: list[Lease]) -> None:
        super().__init__()
        self._leases = leases

    def is_set(self) -> bool:
        return first_loss(self._leases) is not None


class _Hold(BaseHold):
    lost: asyncio.Event
    """Set when the lock is lost, but not when it is released."""

    def __init__(self, runner: Runner, claims: list[Claim], block: object) -> None:
        super().__init__(runner, claims, block)
        self.lost = _LossEvent(self._leases)
        self._loop = asyncio.get_running_loop()
        self._timer: asyncio.TimerHandle | None = None
        self._task: asyncio.Task[object] | None = None  # the one in the block
        self._cancelling = 0  # the task's count of cancellations when it entered the block
        self._cancelled: asyncio.Task[object] | None = None  # that task, once a loss has cancelled it
        for lease in self._leases:
            lease.on_loss = partial(_call_soon, self._loop, self._watch)

    async def __aenter__(self) -> Self:
        """Make the rest of the hold a block, as in `async with await client.acquire(key):`."""
        try:
            self.check()
            task = _current_task()
        except BaseException as error:
            await self._give_up(error)
            raise
        self._task, self._cancelling = task, task.cancelling()
        return self

    async def __aexit__(self, _type: object, error: BaseException | None, _traceback: object) -> None:
        try:
            await self._end_block(error)
        except BaseException as failure:
            self._record_run(failure)
            raise
        if error is not None:
            self._record_run(error)

    async def _end_block(self, error: BaseException | None) -> None:
        # As in asyncio.timeout: a cancellation is ours only if nobody else has requested one.
        only_ours = self._cancelled and self._cancelled.uncancel() <= self._cancelling
        self._cancelled = None
        # A task that is being cancelled can fail with any exception.
        if not (error and self._task and self._task.cancelling() > self._cancelling + _stale_cancellations(error)):
            self._end_run(error)
        loss = await self._leave()
        if loss and (error is None or (only_ours and isinstance(error, asyncio.CancelledError))):
            raise loss from error
        if error:
            note_loss(error, loss)

    async def release(self) -> None:
        """Release the lock, and raise LostError if it was lost. It can be called again."""
        self._end_run(None)
        if loss := await self._leave():
            raise loss

    async def _take(self) -> Self:
        try:
            await _result(self._acquire())
            self._watch()
            return self
        except BaseException as error:
            await self._give_up(error)
            raise

    async def _give_up(self, error: BaseException) -> None:
        """Withdraw or release the lock after an error that keeps its block from starting."""
        record(error, Outcome.NOT_RUN)
        try:
            await self._leave()
        except asyncio.CancelledError as cancellation:
            record(cancellation, Outcome.NOT_RUN)
            raise

    async def _leave(self) -> LostError | None:
        self._task, finished = None, self._finish()
        self._watch()
        return self._released(await _result(finished))

    def _watch(self) -> None:
        """Signal a loss, or run again at the deadline in case the background thread is late."""
        if self._timer:
            self._timer.cancel()
        if remaining := self.remaining:
            self._timer = self._loop.call_later(remaining, self._watch)
        elif self.lost.is_set():
            self.lost.set()
            if self._task and not self._cancelled and self._task.cancel():
                self._cancelled = self._task


def _stale_cancellations(error: BaseException) -> int:
    """Before Python 3.13, a TaskGroup whose child fails cancels its parent and does not take that back."""
    return int(sys.version_info < (3, 13) and isinstance(error, ExceptionGroup))


def _current_task() -> asyncio.Task[object]:
    if (task := asyncio.current_task()) is None:
        raise RuntimeError("a lock's block must run in a task")
    return task


class AsyncLock(_Hold, BaseLock):
    """A lock that is renewed until it is released or lost. It belongs to the event loop that acquired it."""


class AsyncItemLock(AsyncLock, BaseItemLock):
    """The lock on one item of a pool."""


class AsyncMultiLock(_Hold, BaseMultiLock):
    """The locks of several keys. It is lost as soon as one of them is; the others are kept until the release."""


class AsyncMultiItemLock(AsyncMultiLock, BaseMultiItemLock):
    """The locks on several items of a pool."""


H = TypeVar("H", bound=_Hold)


class _Block(BaseBlock, Generic[H]):
    def __init__(self, kind: type[H], runner: Runner, claims: list[Claim]) -> None:
        super().__init__(runner, claims)
        self._kind = kind

    async def __aenter__(self) -> H:
        self._check_unused()
        self._lock = self._kind(self._runner, self._claims, _current_task())
        self._watch_statement(self._lock, self)  # the event loop keeps the lock object alive
        await self._lock._take()
        return await self._lock.__aenter__()

    @watched_exit
    async def __aexit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        await self._lock.__aexit__(kind, error, traceback)


class AsyncClient(BaseClient):
    """The asyncio form of `Client`. Locks are renewed on a background thread, even while the event loop is blocked."""

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    def lock(
        self,
        key: str,
        *,
        ttl: float | None = None,
        wait: float | None = None,
        shared: bool = False,
        permits: int = 1,
        label: str = "",
    ) -> AbstractAsyncContextManager[AsyncLock]:
        """Hold a lock in an `async with` block; see `Client.lock`.

        A loss cancels the task in the block, and the block then raises LostError.
        """
        return _Block(AsyncLock, self._runner, [self._claim(key, ttl, wait, shared, permits, label)])

    async def acquire(
        self,
        key: str,
        *,
        ttl: float | None = None,
        wait: float | None = None,
        shared: bool = False,
        permits: int = 1,
        label: str = "",
    ) -> AsyncLock:
        """Like `lock`, but the caller calls `AsyncLock.release`, and a loss cancels no task."""
        return await AsyncLock(self._runner, [self._claim(key, ttl, wait, shared, permits, label)], None)._take()

    def lock_all(
        self, keys: Iterable[str], *, ttl: float | None = None, wait: float | None = None, label: str = ""
    ) -> AbstractAsyncContextManager[AsyncMultiLock]:
        """Hold the locks of several keys in an `async with` block; see `Client.lock_all`."""
        return _Block(AsyncMultiLock, self._runner, self._claims(keys, ttl, wait, label))

    async def acquire_all(
        self, keys: Iterable[str], *, ttl: float | None = None, wait: float | None = None, label: str = ""
    ) -> AsyncMultiLock:
        """Like `lock_all`, but the caller calls `AsyncMultiLock.release`, and a loss cancels no task."""
        return await AsyncMultiLock(self._runner, self._claims(keys, ttl, wait, label), None)._take()

    def lock_any(
        self, pool: str, items: Iterable[str], *, ttl: float | None = None, wait: float | None = None, label: str = ""
    ) -> AbstractAsyncContextManager[AsyncItemLock]:
        """Hold any one of a pool's items in an `async with` block; see `Client.lock_any`."""
        return _Block(AsyncItemLock, self._runner, [self._pool(pool, items, ttl, wait, label)])

    async def acquire_any(
        self, pool: str, items: Iterable[str], *, ttl: float | None = None, wait: float | None = None, label: str = ""
    ) -> AsyncItemLock:
        """Like `lock_any`, but the caller calls `AsyncItemLock.release`, and a loss cancels no task."""
        return await AsyncItemLock(self._runner, [self._pool(pool, items, ttl, wait, label)], None)._take()

    def lock_items(
        self,
        pool: str,
        items: Iterable[str],
        count: int,
        *,
        ttl: float | None = None,
        wait: float | None = None,
        label: str = "",
    ) -> AbstractAsyncContextManager[AsyncMultiItemLock]:
        """Hold `count` of a pool's items in an `async with` block; see `Client.lock_items`."""
        claims = self._several(self._pool(pool, items, ttl, wait, label), count)
        return _Block(AsyncMultiItemLock, self._runner, claims)

    async def acquire_items(
        self,
        pool: str,
        items: Iterable[str],
        count: int,
        *,
        ttl: float | None = None,
        wait: float | None = None,
        label: str = "",
    ) -> AsyncMultiItemLock:
        """Like `lock_items`, but the caller calls `AsyncMultiItemLock.release`, and a loss cancels no task."""
        claims = self._several(self._pool(pool, items, ttl, wait, label), count)
        return await AsyncMultiItemLock(self._runner, claims, None)._take()

    def once(self, key: str, *, min_hold: float, label: str = "") -> AbstractAsyncContextManager[AsyncLock]:
        """Run an `async with` block on only one host; see `Client.once`."""
        return _Block(AsyncLock, self._runner, [self._tick(key, min_hold, label)])

    def takeover(
        self, key: str, *, window: float, ttl: float | None = None, retry_failed: bool = False, label: str = ""
    ) -> AbstractAsyncContextManager[AsyncLock]:
        """Run an `async with` block on one host, and on another if that one dies; see `Client.takeover`."""
        return _Block(AsyncLock, self._runner, [self._takeover(key, window, ttl, retry_failed, label)])

    def locked(
        self,
        key: str,
        *,
        ttl: float | None = None,
        wait: float | None = None,
        shared: bool = False,
        permits: int = 1,
        label: str = "",
    ) -> Callable[[Callable[P, Awaitable[T]]], Callable[P, Coroutine[Any, Any, T]]]:
        """Decorate a coroutine function so that each call holds a lock; see `Client.locked`."""
        self._claim(key, ttl, wait, shared, permits, label)  # so that a wrong argument fails now
        lock = partial(self.lock, ttl=ttl, wait=wait, shared=shared, permits=permits, label=label)
        return lambda function: hold_during_async(function, key, lock)

    def lead(
        self, key: str, node_id: str, *, ttl: float = 15, wait: float | None = None
    ) -> AbstractAsyncContextManager[AsyncLock]:
        """Lead an election for one term, in an `async with` block; see `Client.lead`."""
        return _Block(AsyncLock, self._runner, [self._candidacy(key, node_id, ttl, wait)])

    async def leader(self, key: str) -> Leader | None:
        """Return the leader of an election. The result can be stale at once."""
        return leader(await self.get(key))

    async def get(self, key: str) -> KeyInfo:
        """Return a key's holders and waiters."""
        return await _result(self._runner.submit(partial(Session.get, key=key)))

    async def list(self, prefix: str = "") -> AsyncIterator[KeyInfo]:
        """Iterate over the keys in use, in byte order."""
        after = ""
        while True:
            result = self._runner.submit(partial(Session.page, prefix=prefix, after=after))
            page, after = await _result(result)
            for info in page:
                yield info
            if not after:
                return

    async def close(self) -> None:
        """End all waits and locks; see `Client.close`."""
        await _result(self._close(asyncio.current_task()))
