"""The synchronous API."""

import math
import queue
import threading
import time
import weakref
from collections.abc import Iterator
from contextlib import AbstractContextManager, suppress
from functools import partial
from typing import Self, TypeVar

from ._base import BaseBlock, BaseClient, BaseLock, note_loss
from ._lease import Lease
from ._protocol import Claim, KeyInfo, Leader, leader
from ._runner import Job, Runner
from ._session import Session

T = TypeVar("T")

# Python runs a signal handler only when the main thread wakes. A signal does not wake it if it arrives just before
# the thread blocks, or goes to another thread.
_MAX_BLOCK = 0.25


def _result(job: Job[T]) -> T:
    done: queue.SimpleQueue[None] = queue.SimpleQueue()
    job.on_done = partial(done.put, None)
    # Other threads sleep, so that they do not compete with the background thread for the GIL.
    timeout = _MAX_BLOCK if threading.current_thread() is threading.main_thread() else None
    while not job.result:
        with suppress(queue.Empty):
            done.get(timeout=timeout)
    return job.result()


class _LossEvent(threading.Event):
    """An event that reads the clock itself, so it is on time even if the background thread is not."""

    def __init__(self, lease: Lease) -> None:
        super().__init__()
        self._lease, self._wakeups = lease, queue.SimpleQueue[None]()
        lease.on_loss = partial(self._wakeups.put, None)

    def is_set(self) -> bool:
        return self._lease.loss() is not None

    def wait(self, timeout: float | None = None) -> bool:
        end = time.monotonic() + (math.inf if timeout is None else timeout)
        while not self.is_set() and (left := end - time.monotonic()) > 0:
            with suppress(queue.Empty):
                self._wakeups.get(timeout=min(left, self._lease.remaining() or _MAX_BLOCK, _MAX_BLOCK))
                self._wakeups.put(None)  # for the next waiter
        return self.is_set()


class Lock(BaseLock):
    """A lock that is renewed until it is released or lost. Any thread may use it."""

    lost: threading.Event
    """Set when the lock is lost, but not when it is released."""

    def __init__(self, runner: Runner, claim: Claim, block: object) -> None:
        super().__init__(runner, claim, block)
        self.lost = _LossEvent(self._lease)

    def release(self) -> None:
        """Release the lock, and raise LostError if it was lost. It can be called again."""
        if loss := _result(self._finish()):
            raise loss


class _Block(BaseBlock):
    def __enter__(self) -> Lock:
        self._check_unused()
        lock = self._lock = Lock(self._runner, self._claim, threading.current_thread())
        lock._lease.manager = weakref.ref(self)
        try:
            _result(lock._acquire())
            lock.check()
            return lock
        except BaseException as error:
            note_loss(error, _result(lock._finish()))
            raise

    def __exit__(self, _type: object, error: BaseException | None, _traceback: object) -> None:
        try:
            if error is None:
                self._lock.release()
            else:
                note_loss(error, _result(self._lock._finish()))
        except BaseException:
            self._lock._finish()  # an interrupt may have come before the release began
            raise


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
        return _Block(self._runner, self._claim(key, ttl, wait, shared, permits, label))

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
            return lock
        except BaseException:
            _result(lock._finish())
            raise

    def lead(
        self, key: str, node_id: str, *, ttl: float = 15, wait: float | None = None
    ) -> AbstractContextManager[Lock]:
        """Lead an election for one term, in a `with` block. The lock's token is the term.

        If the lock cannot be renewed, its loss is signalled a fifth of the TTL early, so the work has time to stop.
        """
        return _Block(self._runner, self._candidacy(key, node_id, ttl, wait))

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
