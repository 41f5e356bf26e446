"""The synchronous API."""

import math
import threading
import time
from collections.abc import Iterator
from concurrent import futures
from contextlib import AbstractContextManager, contextmanager
from functools import partial
from typing import Self, TypeVar

from ._base import BaseClient, BaseLock, note_loss
from ._lease import Lease
from ._protocol import Claim, KeyInfo, Leader, leader
from ._runner import Runner
from ._session import Session

T = TypeVar("T")

# Python runs a signal handler only when the main thread wakes. A signal does not wake it if it arrives just before
# the thread blocks, or goes to another thread.
_MAX_BLOCK = 0.25


def _result(future: futures.Future[T]) -> T:
    while not future.done():
        futures.wait([future], _MAX_BLOCK)
    return future.result()


class _LossEvent(threading.Event):
    """An event that reads the clock itself, so it is on time even if the background thread is not."""

    def __init__(self, lease: Lease) -> None:
        super().__init__()
        self._lease = lease

    def is_set(self) -> bool:
        return self._lease.loss() is not None

    def wait(self, timeout: float | None = None) -> bool:
        end = time.monotonic() + (math.inf if timeout is None else timeout)
        while not self.is_set() and (left := end - time.monotonic()) > 0:
            if super().wait(min(left, self._lease.remaining() or _MAX_BLOCK, _MAX_BLOCK)):
                break
        return self.is_set()


class Lock(BaseLock):
    """A lock that is renewed until it is released or lost. Any thread may use it."""

    lost: threading.Event
    """Set when the lock is lost, but not when it is released."""

    def __init__(self, runner: Runner, claim: Claim, block: object) -> None:
        super().__init__(runner, claim, block)
        self.lost = _LossEvent(self._lease)
        self._lease.on_loss = self.lost.set

    def release(self) -> None:
        """Release the lock, and raise LostError if it was lost. It can be called again."""
        if loss := _result(self._finish()):
            raise loss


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
        the capacity of a semaphore, of which this takes one. `label` is shown as the first part of the owner.
        """
        return self._hold(self._claim(key, ttl, wait, shared, permits, label))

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
        """Like `lock`, but the caller calls `Lock.release`."""
        lock = Lock(self._runner, self._claim(key, ttl, wait, shared, permits, label), None)
        try:
            _result(lock._acquire())
        except BaseException:
            _result(lock._finish())
            raise
        return lock

    def lead(
        self, key: str, node_id: str, *, ttl: float = 15, wait: float | None = None
    ) -> AbstractContextManager[Lock]:
        """Lead an election for one term, in a `with` block. The lock's token is the term.

        If the lock cannot be renewed, its loss is signalled a fifth of the TTL early, so the work has time to stop.
        """
        return self._hold(self._candidacy(key, node_id, ttl, wait))

    @contextmanager
    def _hold(self, claim: Claim) -> Iterator[Lock]:
        lock = Lock(self._runner, claim, threading.current_thread())
        try:
            _result(lock._acquire())
            lock.check()
            yield lock
        except BaseException as error:
            note_loss(error, _result(lock._finish()))
            raise
        lock.release()

    def leader(self, key: str) -> Leader | None:
        """Return the leader of an election. The result can be stale at once."""
        return leader(self.get(key))

    def get(self, key: str) -> KeyInfo:
        """Return a key's holders and waiters."""
        return _result(self._runner.submit(partial(Session.get, key=key)))

    def list(self, prefix: str = "") -> Iterator[KeyInfo]:
        """Iterate over the keys in use, in byte order."""
        after = ""
        while True:
            page, after = _result(self._runner.submit(partial(Session.page, prefix=prefix, after=after)))
            yield from page
            if not after:
                return

    def close(self) -> None:
        """End all waits, and signal the loss of all locks and release them. It takes at most 5 seconds.

        A lock whose `with` block is still running is released when the block ends.
        """
        _result(self._close(threading.current_thread()))
