"""The synchronous API."""

import math
import threading
import time
from collections.abc import Iterator
from contextlib import AbstractContextManager
from functools import partial
from typing import Self

from ._base import BaseBlock, BaseClient, BaseLock, note_loss, watched_exit
from ._errors import LostError
from ._lease import Lease
from ._protocol import Claim, KeyInfo, Leader, leader
from ._runner import Runner
from ._session import Session
from ._threads import MAX_BLOCK, Wakeup


class _LossEvent(threading.Event):
    """An event that reads the clock itself, so it is on time even if the background thread is not."""

    def __init__(self, lease: Lease) -> None:
        super().__init__()
        self._lease, self._waiters = lease, set[Wakeup]()
        lease.on_loss = partial(_wake_all, self._waiters)

    def is_set(self) -> bool:
        return self._lease.loss() is not None

    def wait(self, timeout: float | None = None) -> bool:
        end = time.monotonic() + (math.inf if timeout is None else timeout)
        wakeup = Wakeup()
        try:
            self._waiters.add(wakeup)
            while not self.is_set() and (left := end - time.monotonic()) > 0:
                wakeup.wait(min(left, self._lease.remaining() or MAX_BLOCK, MAX_BLOCK))
        finally:
            self._waiters.discard(wakeup)
        return self.is_set()


def _wake_all(waiters: set[Wakeup]) -> None:
    for wakeup in waiters.copy():
        wakeup.send()


class Lock(BaseLock):
    """A lock that is renewed until it is released or lost. Any thread may use it."""

    lost: threading.Event
    """Set when the lock is lost, but not when it is released."""

    def __init__(self, runner: Runner, claim: Claim, block: object) -> None:
        super().__init__(runner, claim, block)
        self.lost = _LossEvent(self._lease)

    def __enter__(self) -> Self:
        """Release the lock at the end of a `with` block, as in `with client.acquire(key):`."""
        try:
            self.check()
            return self
        except BaseException as error:
            note_loss(error, self._leave())
            raise

    def __exit__(self, _type: object, error: BaseException | None, _traceback: object) -> None:
        try:
            if error is None:
                self.release()
            else:
                note_loss(error, self._leave())
        except BaseException:
            self._finish()  # an interrupt may have come before the release began
            raise

    def release(self) -> None:
        """Release the lock, and raise LostError if it was lost. It can be called again."""
        if loss := self._leave():
            raise loss

    def _take(self) -> Self:
        try:
            self._acquire().wait()
            return self
        except BaseException:
            self._leave()
            raise

    def _leave(self) -> LostError | None:
        return self._finish().wait(otherwise=self._lease.loss)


class _Block(BaseBlock):
    def __enter__(self) -> Lock:
        self._check_unused()
        self._lock = Lock(self._runner, self._claim, threading.current_thread())
        self._watch_statement(self._lock)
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
        """Like `lock`, but the caller calls `Lock.release`, or uses the result in a `with` statement."""
        return Lock(self._runner, self._claim(key, ttl, wait, shared, permits, label), None)._take()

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
