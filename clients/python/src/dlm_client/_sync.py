"""The synchronous API."""

import math
import threading
from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractContextManager
from functools import partial
from typing import Generic, ParamSpec, Self, TypeVar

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
from ._decorator import hold_during
from ._errors import LostError
from ._lease import Lease, first_loss, now
from ._outcome import Outcome, record
from ._protocol import Claim, KeyInfo, Leader, leader
from ._runner import Runner
from ._session import Session
from ._threads import MAX_BLOCK, Wakeup, log_deferred_warnings, new_wakeup

P = ParamSpec("P")
T = TypeVar("T")


class _LossEvent(threading.Event):
    """An event that reads the clock itself, so it is on time even if the background thread is not."""

    def __init__(self, leases: list[Lease]) -> None:
        super().__init__()
        self._leases, self._waiters = leases, set[Wakeup]()
        for lease in leases:
            lease.on_loss = partial(_wake_all, self._waiters)

    def is_set(self) -> bool:
        return first_loss(self._leases) is not None

    def wait(self, timeout: float | None = None) -> bool:
        end = now() + (math.inf if timeout is None else timeout)
        wakeup = new_wakeup()
        try:
            self._waiters.add(wakeup)
            while not self.is_set() and (left := end - now()) > 0:
                remaining = min(lease.remaining() for lease in self._leases)
                wakeup.wait(min(left, remaining or MAX_BLOCK, MAX_BLOCK))
        finally:
            self._waiters.discard(wakeup)
        log_deferred_warnings()
        return self.is_set()


def _wake_all(waiters: set[Wakeup]) -> None:
    for wakeup in waiters.copy():
        wakeup.send()


class _Hold(BaseHold):
    lost: threading.Event
    """Set when the lock is lost, but not when it is released."""

    def __init__(self, runner: Runner, claims: list[Claim], block: object) -> None:
        super().__init__(runner, claims, block)
        self.lost = _LossEvent(self._leases)

    def __enter__(self) -> Self:
        """Release the lock at the end of a `with` block, as in `with client.acquire(key):`."""
        try:
            self.check()
            return self
        except BaseException as error:
            record(error, Outcome.NOT_RUN)
            note_loss(error, self._leave())
            raise

    def __exit__(self, _type: object, error: BaseException | None, _traceback: object) -> None:
        try:
            if error is None:
                self.release()
            else:
                self._end_run(error)
                note_loss(error, self._leave())
                self._record_run(error)
        except BaseException as failure:
            self._finish()  # an interrupt may have come before the release began
            self._record_run(failure)
            raise

    def release(self) -> None:
        """Release the lock, and raise LostError if it was lost. It can be called again."""
        self._end_run(None)
        if loss := self._leave():
            raise loss

    def _take(self) -> Self:
        try:
            self._acquire().wait()
            return self
        except BaseException as error:
            record(error, Outcome.NOT_RUN)
            self._leave()
            raise

    def _leave(self) -> LostError | None:
        return self._released(self._finish().wait(otherwise=self._loss))


class Lock(_Hold, BaseLock):
    """A lock that is renewed until it is released or lost. Any thread may use it."""


class ItemLock(Lock, BaseItemLock):
    """The lock on one item of a pool."""


class MultiLock(_Hold, BaseMultiLock):
    """The locks of several keys. It is lost as soon as one of them is; the others are kept until the release."""


class MultiItemLock(MultiLock, BaseMultiItemLock):
    """The locks on several items of a pool."""


H = TypeVar("H", bound=_Hold)


class _Block(BaseBlock, Generic[H]):
    def __init__(self, kind: type[H], runner: Runner, claims: list[Claim]) -> None:
        super().__init__(runner, claims)
        self._kind = kind

    def __enter__(self) -> H:
        self._check_unused()
        self._lock = self._kind(self._runner, self._claims, threading.current_thread())
        self._watch_statement(self._lock, self._lock)  # which lives at least as long as this block
        return self._lock._take().__enter__()

    @watched_exit
    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        self._lock.__exit__(kind, error, traceback)


class Client(BaseClient):
    """A client of the dlm daemon. Threads can share it, and it stays usable in a forked child."""

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def lock(
        self,
        key: str,
        *,
        ttl: float | None = None,
        wait: float | None = None,
        shared: bool = False,
        permits: int = 1,
        label: str = "",
    ) -> AbstractContextManager[Lock]:
        """Hold a lock in a `with` block. Leaving the block after a loss raises LostError.

        `ttl` is how many seconds the lock outlives a dead holder: by default DLM_TTL, or 30. HeldError is raised
        after `wait` seconds: by default DLM_WAIT, or never; 0 tries once. `shared` takes a read lock. `permits` is
        the capacity of a semaphore, of which this takes one. `label` is shown as the first part of the owner: by
        default host:pid.
        """
        return _Block(Lock, self._runner, [self._claim(key, ttl, wait, shared, permits, label)])

    def acquire(
        self,
        key: str,
        *,
        ttl: float | None = None,
        wait: float | None = None,
        shared: bool = False,
        permits: int = 1,
        label: str = "",
    ) -> Lock:
        """Like `lock`, but the caller calls `Lock.release`, or uses the result in a `with` statement."""
        return Lock(self._runner, [self._claim(key, ttl, wait, shared, permits, label)], None)._take()

    def lock_all(
        self, keys: Iterable[str], *, ttl: float | None = None, wait: float | None = None, label: str = ""
    ) -> AbstractContextManager[MultiLock]:
        """Hold the locks of up to 64 keys in a `with` block, all or none. `wait` limits the whole call.

        The keys are locked in byte order, so callers that take all their keys in one call cannot deadlock.
        """
        return _Block(MultiLock, self._runner, self._claims(keys, ttl, wait, label))

    def acquire_all(
        self, keys: Iterable[str], *, ttl: float | None = None, wait: float | None = None, label: str = ""
    ) -> MultiLock:
        """Like `lock_all`, but the caller calls `MultiLock.release`."""
        return MultiLock(self._runner, self._claims(keys, ttl, wait, label), None)._take()

    def lock_any(
        self, pool: str, items: Iterable[str], *, ttl: float | None = None, wait: float | None = None, label: str = ""
    ) -> AbstractContextManager[ItemLock]:
        """Hold any one of a pool's 1 to 256 items in a `with` block. `ItemLock.item` says which.

        It takes the first free item of the list. If all are held, callers with the same items are served in order of
        arrival. Use the keys POOL and POOL/queue-HASH for nothing else: they are queues.
        """
        return _Block(ItemLock, self._runner, [self._pool(pool, items, ttl, wait, label)])

    def acquire_any(
        self, pool: str, items: Iterable[str], *, ttl: float | None = None, wait: float | None = None, label: str = ""
    ) -> ItemLock:
        """Like `lock_any`, but the caller calls `ItemLock.release`."""
        return ItemLock(self._runner, [self._pool(pool, items, ttl, wait, label)], None)._take()

    def lock_items(
        self,
        pool: str,
        items: Iterable[str],
        count: int,
        *,
        ttl: float | None = None,
        wait: float | None = None,
        label: str = "",
    ) -> AbstractContextManager[MultiItemLock]:
        """Like `lock_any`, but hold `count` items, up to 64, or none. `MultiItemLock.items` says which.

        Callers that take all their items in one call cannot deadlock.
        """
        claims = self._several(self._pool(pool, items, ttl, wait, label), count)
        return _Block(MultiItemLock, self._runner, claims)

    def acquire_items(
        self,
        pool: str,
        items: Iterable[str],
        count: int,
        *,
        ttl: float | None = None,
        wait: float | None = None,
        label: str = "",
    ) -> MultiItemLock:
        """Like `lock_items`, but the caller calls `MultiItemLock.release`."""
        claims = self._several(self._pool(pool, items, ttl, wait, label), count)
        return MultiItemLock(self._runner, claims, None)._take()

    def once(self, key: str, *, min_hold: float, label: str = "") -> AbstractContextManager[Lock]:
        """Run a `with` block on only one of the hosts that reach it at about the same time.

        The key stays locked for `min_hold` seconds from the start of the block, even if the block fails; if the process
        exits, from the grant. The others get HeldError at once. UnavailableError comes after two thirds of `min_hold`.
        """
        return _Block(Lock, self._runner, [self._tick(key, min_hold, label)])

    def takeover(
        self, key: str, *, window: float, ttl: float | None = None, retry_failed: bool = False, label: str = ""
    ) -> AbstractContextManager[Lock]:
        """Like `once`, but the other hosts stand by, and one of them runs the block if the runner loses its lock.

        The block runs at least once, so it must be safe to repeat. A standby gets HeldError when the run has finished,
        or after `window` seconds. A finished run keeps the key locked for as long. `ttl` is how long standbys wait for
        a dead runner: by default 30, or a third of the window if that is less.

        A block that raises an Exception has finished the run too, unless `retry_failed` is set. After
        KeyboardInterrupt, SystemExit or a cancellation, a standby takes over at once.
        """
        return _Block(Lock, self._runner, [self._takeover(key, window, ttl, retry_failed, label)])

    def locked(
        self,
        key: str,
        *,
        ttl: float | None = None,
        wait: float | None = None,
        shared: bool = False,
        permits: int = 1,
        label: str = "",
    ) -> Callable[[Callable[P, T]], Callable[P, T]]:
        """Decorate a function so that each call holds a lock; see `lock`.

        The key is a format string with the function's parameters, such as "order:{order.id}". Generators and
        coroutine functions are refused with TypeError, because their bodies run after the call.
        """
        self._claim(key, ttl, wait, shared, permits, label)  # so that a wrong argument fails now
        lock = partial(self.lock, ttl=ttl, wait=wait, shared=shared, permits=permits, label=label)
        return lambda function: hold_during(function, key, lock)

    def lead(
        self, key: str, node_id: str, *, ttl: float = 15, wait: float | None = None
    ) -> AbstractContextManager[Lock]:
        """Lead an election for one term, in a `with` block. The lock's token is the term.

        If the lock cannot be renewed, its loss is signalled a fifth of the TTL early, so the work has time to stop.
        After a slow response, that can shrink to a tenth.
        """
        return _Block(Lock, self._runner, [self._candidacy(key, node_id, ttl, wait)])

    def leader(self, key: str) -> Leader | None:
        """Return the leader of an election. The result can be stale at once."""
        return leader(self.get(key))

    def get(self, key: str) -> KeyInfo:
        """Return a key's holders and waiters."""
        return self._runner.submit(partial(Session.get, key=key)).wait()

    def list(self, prefix: str = "") -> Iterator[KeyInfo]:
        """Iterate over the keys in use, in byte order."""
        after = ""
        while True:
            page, after = self._runner.submit(partial(Session.page, prefix=prefix, after=after)).wait()
            yield from page
            if not after:
                return

    def close(self) -> None:
        """End all waits, and signal the loss of all locks and release them. It takes at most 5 seconds.

        A lock whose `with` block is still running is released when the block ends.
        """
        self._close(threading.current_thread()).wait(otherwise=lambda: None)
