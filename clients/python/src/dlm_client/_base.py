"""What the synchronous and the asyncio API have in common."""

import itertools
import math
import weakref
from collections.abc import Callable
from types import MethodType
from typing import Any, TypeVar, cast

from . import _config
from ._errors import LostError
from ._http import Http
from ._lease import Lease, now
from ._protocol import Claim
from ._runner import Job, Runner

F = TypeVar("F", bound=Callable[..., object])


class BaseClient:
    def __init__(self, url: str | None = None) -> None:
        """Read the URL and its files, without connecting. The default is DLM_BACKEND, then DLM_BACKEND_FILE."""
        self._runner = Runner(_config.load(url), now, Http)

    def _claim(self, key: str, ttl: float | None, wait: float | None, shared: bool, permits: int, label: str) -> Claim:
        config = self._runner.config
        ttl, wait = config.ttl if ttl is None else ttl, config.wait if wait is None else wait
        return Claim(key, ttl, wait, shared, permits, label)

    def _candidacy(self, key: str, node_id: str, ttl: float, wait: float | None) -> Claim:
        return Claim(key, ttl, math.inf if wait is None else wait, label=node_id, election=True)

    def _close(self, caller: object) -> Job[None]:
        self._runner.closed = True
        return self._runner.submit(lambda session: session.close(caller))


class BaseLock:
    def __init__(self, runner: Runner, claim: Claim, block: object) -> None:
        self._runner, self._lease = runner, Lease(claim, runner.clock, block)

    def __repr__(self) -> str:
        return f"<{type(self).__name__} key={self.key!r} token={self.token} held={self.held}>"

    @property
    def key(self) -> str:
        return self._lease.claim.key

    @property
    def owner(self) -> str:
        """The name of this acquisition in `get` and `dlm ls`."""
        return self._lease.owner

    @property
    def token(self) -> int:
        """The fencing token. It is larger than that of every earlier grant of the key."""
        return self._lease.token

    @property
    def remaining(self) -> float:
        """The seconds until the lock is lost unless it is renewed, or 0 if it has ended."""
        return self._lease.remaining()

    @property
    def held(self) -> bool:
        return self.remaining > 0

    def check(self) -> None:
        """Raise LostError unless the lock is held. It reads the clock, and does no I/O."""
        if not self.held:
            raise self._lease.loss() or LostError(
                f"the lock on {self.key!r} was released", self.key, self.token, "released"
            )

    def _acquire(self) -> Job[None]:
        return self._runner.submit(lambda session: session.acquire(self._lease))

    def _finish(self) -> Job[LostError | None]:
        self._lease.end("released")
        if not self._lease.forked:
            return self._runner.submit(lambda session: session.finish(self._lease))
        job = Job(lambda session: session.finish(self._lease))
        job.result = self._lease.loss
        return job


class BaseBlock:
    """The result of `lock` and `lead`. It is no decorator, which would not cover a coroutine's or generator's body."""

    def __init__(self, runner: Runner, claim: Claim) -> None:
        self._runner, self._claim, self._entries = runner, claim, itertools.count()
        self._exit: Callable[[], object] = lambda: None  # a weak reference; see `watched_exit`

    def _watch_statement(self, lock: BaseLock) -> None:
        """End the lock with the `with` statement that is entering the block. A direct call has no such end."""
        if self._exit():
            lock._lease.manager = self._exit

    def _check_unused(self) -> None:
        if next(self._entries):
            raise RuntimeError("the result of lock() or lead() can be entered only once; call it again")


class _WatchedExit:
    def __init__(self, method: Callable[..., object]) -> None:
        self._method = method

    def __get__(self, block: BaseBlock | None, _: type[Any] | None = None) -> Callable[..., object]:
        if block is None:
            return self._method
        bound = MethodType(self._method, block)
        block._exit = weakref.ref(bound)
        return bound


def watched_exit(method: F) -> F:
    """Decorate a block's `__exit__`, so that the end of a `with` statement is noticed even if that is not called.

    Ctrl-C can come just before `__exit__`, and the lock would then be renewed for ever. But the statement looks the
    method up before it calls `__enter__`, and keeps it until its end. So the bound method lives exactly that long.
    """
    return cast(F, _WatchedExit(method))


def note_loss(error: BaseException, loss: LostError | None) -> None:
    """Mention a loss in the exception that is leaving a block."""
    if loss and not (isinstance(error, LostError) and (error.key, error.token) == (loss.key, loss.token)):
        error.add_note(str(loss))
