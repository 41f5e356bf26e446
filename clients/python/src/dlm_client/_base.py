"""What the synchronous and the asyncio API have in common."""

import itertools
import math
import os
import re
import socket
import weakref
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import replace
from functools import cache
from types import MethodType
from typing import Any, TypeVar, cast

from . import _config
from ._errors import InvalidError, LostError
from ._http import Http
from ._lease import Lease, first_loss, now
from ._outcome import Outcome, record
from ._protocol import MAX_TTL, TTL_CHECK, Claim, check_seconds, check_text, covering_ttl
from ._roles import ONCE, with_role
from ._runner import Job, Runner

F = TypeVar("F", bound=Callable[..., object])

# As in Go.
_MAX_KEYS = 64
_MAX_ITEMS = 256
_TAKEOVER_TTL = 30.0


@cache
def _default_label(pid: int) -> str:
    return f"{re.sub('[^!-~]', '_', socket.gethostname())[:100]}:{pid}"


class BaseClient:
    def __init__(self, url: str | None = None) -> None:
        """Read the URL and its files, without connecting. The default is DLM_BACKEND, then DLM_BACKEND_FILE."""
        self._runner = Runner(_config.load(url), now, Http)

    def _claim(self, key: str, ttl: float | None, wait: float | None, shared: bool, permits: int, label: str) -> Claim:
        config = self._runner.config
        ttl, wait = config.ttl if ttl is None else ttl, config.wait if wait is None else wait
        return Claim(key, ttl, wait, shared, permits, _default_label(os.getpid()) if label == "" else label)

    def _claims(self, keys: Iterable[str], ttl: float | None, wait: float | None, label: str) -> list[Claim]:
        """Sort the keys by their bytes, as Go does, so that no two callers can wait for each other."""
        if isinstance(keys, str | bytes) or not isinstance(keys, Iterable):
            raise InvalidError("keys must be a collection of str, such as a list")
        claims = {claim.key: claim for claim in (self._claim(key, ttl, wait, False, 1, label) for key in keys)}
        if not 1 <= len(claims) <= _MAX_KEYS:
            raise InvalidError(f"keys has {len(claims)} different keys, must have 1 to {_MAX_KEYS}")
        return [claims[key] for key in sorted(claims, key=str.encode)]

    def _tick(self, key: str, min_hold: float, label: str) -> Claim:
        check_seconds("min_hold", min_hold, 0.001, MAX_TTL // 2)
        claim = self._claim(key, covering_ttl(min_hold), 0, False, 1, label)
        return replace(claim, label=with_role(claim.label, ONCE), min_hold=min_hold)

    def _takeover(self, key: str, window: float, ttl: float | None, retry_failed: bool, label: str) -> Claim:
        check_text("key", key, 1, 512 - len(TTL_CHECK))
        check_seconds("window", window, 0.001, MAX_TTL)
        window = math.ceil(window)
        ttl = min(_TAKEOVER_TTL, window / 3) if ttl is None else ttl
        # Standbys tell a finished run by its TTL, so that of a running one must be well below it.
        check_seconds("ttl, which is at most half the window,", ttl, 0.001, window / 2)
        if type(retry_failed) is not bool:
            raise InvalidError(f"retry_failed is {retry_failed!r}, must be True or False")
        return replace(self._claim(key, ttl, 0, False, 1, label), window=window, retry_failed=retry_failed)

    def _pool(self, pool: str, items: Iterable[str], ttl: float | None, wait: float | None, label: str) -> Claim:
        check_text("pool", pool, 1, 510)
        if isinstance(items, str | bytes) or not isinstance(items, Iterable):
            raise InvalidError("items must be a collection of str, such as a list")
        names = tuple(check_text("each item", item, 1, 511 - len(pool.encode())) for item in items)
        if not 1 <= len(names) <= _MAX_ITEMS:
            raise InvalidError(f"the pool has {len(names)} items, must have 1 to {_MAX_ITEMS}")
        for i, name in enumerate(names):
            if name in names[:i]:
                raise InvalidError(f"the pool has the item {name!r} twice")
        return replace(self._claim(pool, ttl, wait, False, 1, label), items=names)

    def _several(self, pool: Claim, count: int) -> list[Claim]:
        """Repeat a pool's claim for each item that is wanted."""
        most = min(len(pool.items), _MAX_KEYS)
        if type(count) is not int or not 1 <= count <= most:
            raise InvalidError(f"count is {count!r}, must be an integer from 1 to {most} for {len(pool.items)} items")
        return [pool] * count

    def _candidacy(self, key: str, node_id: str, ttl: float, wait: float | None) -> Claim:
        return Claim(key, ttl, math.inf if wait is None else wait, label=node_id, election=True)

    def _close(self, caller: object) -> Job[None]:
        self._runner.closed = True
        return self._runner.submit(lambda session: session.close(caller))


class BaseHold:
    """One or more locks that are acquired and released together."""

    def __init__(self, runner: Runner, claims: list[Claim], block: object) -> None:
        self._runner, self._leases = runner, [Lease(claim, runner.clock, block) for claim in claims]
        self._lost_at_release = False  # only the first release can find that the store no longer had the lock

    @property
    def remaining(self) -> float:
        """The seconds until the lock is lost unless it is renewed, or 0 if it has ended."""
        return min([lease.remaining() for lease in self._leases])

    @property
    def held(self) -> bool:
        return self.remaining > 0

    def check(self) -> None:
        """Raise LostError unless the lock is held. It reads the clock, and does no I/O."""
        if not self.held:
            key, token = self._leases[0].claim.key, self._leases[0].token
            raise self._loss() or LostError(f"the lock on {key!r} was released", key, token, "released")

    def _loss(self) -> LostError | None:
        return first_loss(self._leases)

    def _released(self, loss: LostError | None) -> LostError | None:
        """Remember the result of a release, and return it."""
        self._lost_at_release |= loss is not None
        return loss

    def _record_run(self, error: BaseException) -> None:
        """Record the outcome of a block that has run, on the exception that is leaving it."""
        lost = self._lost_at_release or self._loss() is not None
        record(error, Outcome.RAN_UNPROTECTED if lost else Outcome.RAN)

    def _acquire(self) -> Job[None]:
        return self._runner.submit(lambda session: session.acquire(*self._leases))

    def _end_run(self, error: BaseException | None) -> None:
        """Decide whether a tick's run counts, given what ended its block. One that was interrupted never does."""
        lease = self._leases[0]
        if lease.claim.window and self.held:
            lease.finished = error is None or (isinstance(error, Exception) and not lease.claim.retry_failed)

    def _finish(self) -> Job[LostError | None]:
        for lease in self._leases:
            lease.end("released")
        if not self._leases[0].forked:
            return self._runner.submit(lambda session: session.finish(*self._leases))
        job = Job(lambda session: session.finish(*self._leases))
        job.result = self._loss
        return job


class BaseLock(BaseHold):
    def __repr__(self) -> str:
        return f"<{type(self).__name__} key={self.key!r} token={self.token} held={self.held}>"

    @property
    def key(self) -> str:
        return self._leases[0].claim.key

    @property
    def owner(self) -> str:
        """The name of this acquisition in `get` and `dlm ls`."""
        return self._leases[0].owner

    @property
    def token(self) -> int:
        """The fencing token. It is larger than that of every earlier grant of the key."""
        return self._leases[0].token


class BaseItemLock(BaseLock):
    def __init__(self, runner: Runner, claims: list[Claim], block: object) -> None:
        super().__init__(runner, claims, block)
        self._pool = claims[0].key

    @property
    def item(self) -> str:
        """The item that is held. The lock's key is POOL/ITEM."""
        return self.key[len(self._pool) + 1 :]


class BaseMultiLock(BaseHold):
    def __repr__(self) -> str:
        return f"<{type(self).__name__} tokens={self.tokens} held={self.held}>"

    @property
    def tokens(self) -> dict[str, int]:
        """The fencing token of each key."""
        return {lease.claim.key: lease.token for lease in self._leases}


class BaseMultiItemLock(BaseMultiLock):
    def __init__(self, runner: Runner, claims: list[Claim], block: object) -> None:
        super().__init__(runner, claims, block)
        self._pool = claims[0].key

    @property
    def items(self) -> tuple[str, ...]:
        """The items that are held, in the order of the caller's list. An item's key in `tokens` is POOL/ITEM."""
        return tuple(lease.claim.key[len(self._pool) + 1 :] for lease in self._leases)


class BaseBlock:
    """The result of `lock` and `lead`. It is no decorator, which would not cover a coroutine's or generator's body."""

    def __init__(self, runner: Runner, claims: list[Claim]) -> None:
        self._runner, self._claims, self._entries = runner, claims, itertools.count()
        self._exit: Callable[[], object] = lambda: None  # a weak reference; see `watched_exit`

    def _watch_statement(self, lock: BaseHold, manager: object) -> None:
        """If a `with` statement may be entering the block, renew the lock only while `manager` is alive."""
        if self._exit():
            for lease in lock._leases:
                lease.manager = weakref.ref(manager)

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
    """Decorate a block's `__exit__`, so that `__enter__` can tell whether a `with` statement may be calling it.

    Ctrl-C can come just before `__exit__`, and the lock would then be renewed for ever. But the statement looks the
    method up before it calls `__enter__`, and keeps it until its end. Other code can do that too and drop the method
    early, so the end of the bound method does not show that the program is done with the lock.
    """
    return cast(F, _WatchedExit(method))


def note_loss(error: BaseException, loss: LostError | None) -> None:
    """Mention a loss in the exception that is leaving a block."""
    if loss and not (isinstance(error, LostError) and (error.key, error.token) == (loss.key, loss.token)):
        with suppress(AttributeError):  # a frozen dataclass takes no note
            error.add_note(str(loss))
