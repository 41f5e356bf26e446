"""Sends a call to one node, and to further ones while no response comes."""

import math
import random
from collections.abc import Awaitable, Callable, Iterable
from contextlib import nullcontext
from dataclasses import dataclass
from typing import Generic, TypeVar

from ._errors import DlmError, RateLimitedError, UnauthenticatedError, UnavailableError
from ._http import Node
from ._lease import backoff, spread
from ._loop import CancelledError, Future, Semaphore, Task, get_running_loop, loop_time
from ._nodes import Nodes, SilenceError
from ._protocol import Body, OldNodeError

T = TypeVar("T")

_MAX_OPEN = 3  # requests of one call
_AT_ONCE = 0.01  # a delay before the first request, for which its timers are not worth setting again
_NODE_FAILURES = UnavailableError, UnauthenticatedError, OldNodeError


@dataclass(slots=True)
class Request(Generic[T]):
    body: Body
    parse: Callable[[Body], T]
    wait: float = 0  # how long the daemon may wait for the key


@dataclass(slots=True)
class Call(Generic[T]):
    method: str
    # Is called just before each request. Its argument says whether that is a hedge: one that follows an open request.
    prepare: Callable[[bool], Request[T]]
    # Returns the longest pause that may begin at the given time, so that the next request comes before a deadline.
    max_pause: Callable[[float], float] = lambda _: math.inf
    # Returns the failures within the result of a batch.
    failures: Callable[[T], Iterable[DlmError]] = lambda _: ()
    renewal: bool = False  # it has no timeout, and `max_pause` holds even while the program is stalled
    verify: Callable[[Node], Awaitable[None]] | None = None  # raises if the node must not get the call
    service: str = "LockService"


class Window:
    """Limits the calls of one kind that are in flight, and their hedges."""

    def __init__(self, size: int) -> None:
        self.calls = Semaphore(size)
        # Later hedges have their own limit, because all first ones may have gone to a second silent node.
        self.first_hedges, self.later_hedges = Semaphore(size // 4), Semaphore(size // 4)


@dataclass(eq=False)
class _Attempt:
    node: Node
    sent: bool = False

    def mark_sent(self) -> None:
        self.sent = True


class Race(Generic[T]):
    """Keeps the first request open, and takes the first response that settles the call. No slow one is discarded."""

    def __init__(self, nodes: Nodes, window: Window, call: Call[T]) -> None:
        self.in_doubt = False  # the store may have applied a request other than the one that settled the call
        self._nodes, self._window, self._call = nodes, window, call
        self._open: dict[_Attempt, Task[None]] = {}  # the oldest first
        self._asked: list[Node] = []  # the node of each request so far
        self._failures = 0
        self._began = 0.0
        self._hedge_timers: list[Callable[[], None]] = []
        self._cancel_timeout: Callable[[], None] = lambda: None
        self._result: Future[T] = Future()

    async def run(self) -> T:
        await self._nodes.connect()  # before the window, so that all calls see a failed survey at once
        async with self._window.calls:
            try:
                self._began = loop_time()
                self._set_timeout(0)
                self._start()
                return await self._result
            finally:
                self._stop()

    def _start(self) -> None:
        if self._result.done():
            return
        if len(self._open) >= _MAX_OPEN:
            oldest_hedge = list(self._open)[1]
            self._nodes.demote(oldest_hedge.node)
            self._abort(oldest_hedge)
        attempt = _Attempt(self._nodes.pick(self._asked))
        if attempt.node in [other.node for other in self._open]:
            self._nodes.close_idle(attempt.node)  # they may be as dead as the connection of the open request
        self._open[attempt] = Task(self._attempt(attempt, len(self._asked)))
        self._asked.append(attempt.node)
        self._await_response(0)

    async def _attempt(self, attempt: _Attempt, index: int) -> None:
        hedges = self._window.first_hedges if index == 1 else self._window.later_hedges
        try:
            async with hedges if index else nullcontext():
                result = await self._send(attempt, hedge=index > 0)
        except CancelledError:
            if attempt in self._open:  # not by this race
                self._result.cancel()
            raise
        except Exception as error:
            self._failed(attempt, error)
        else:
            self._succeeded(attempt, result)

    async def _send(self, attempt: _Attempt, hedge: bool) -> T:
        if self._call.verify:
            await self._call.verify(attempt.node)
        if self._result.done():  # the caller has been cancelled, and may have withdrawn the request
            raise CancelledError
        request = self._call.prepare(hedge)
        if not hedge and (request.wait or loop_time() > self._began + _AT_ONCE):
            self._set_timeout(request.wait)
            self._await_response(request.wait)
        method = f"{self._call.service}/{self._call.method}"
        return await self._nodes.post(
            attempt.node, method, request.body, request.parse, request.wait, attempt.mark_sent
        )

    def _succeeded(self, attempt: _Attempt, result: T) -> None:
        if self._result.done() or attempt not in self._open:
            return
        self._leave_slower_nodes(attempt)
        if any(isinstance(error, _NODE_FAILURES) for error in self._call.failures(result)):
            self._nodes.demote(attempt.node)
        del self._open[attempt]
        self._stop()
        self._result.set_result(result)

    def _failed(self, attempt: _Attempt, error: Exception) -> None:
        if self._result.done() or attempt not in self._open:
            return
        final = not isinstance(error, (*_NODE_FAILURES, RateLimitedError))
        if final:
            self._leave_slower_nodes(attempt)
        if isinstance(error, _NODE_FAILURES):
            error.args = (f"{attempt.node}: {error}",)
            self._nodes.demote(attempt.node)
        del self._open[attempt]
        self.in_doubt |= attempt.sent and isinstance(error, UnavailableError) and not error.not_applied
        if final or not self._open:
            self._reject(error)
            return
        self._failures += 1
        asked = spread(self._nodes.asked_pause(error, self._failures), random.random())
        self._hedge_after(0, max(backoff(self._failures, random.random()), asked))

    def _leave_slower_nodes(self, winner: _Attempt) -> None:
        attempts = list(self._open)
        for attempt in attempts[: attempts.index(winner)]:
            if attempt.node != winner.node:
                self._nodes.demote(attempt.node)

    def _await_response(self, wait: float) -> None:
        """Schedule the next hedge. Once the limit of open requests is reached, the intervals double."""
        replaced = min(max(len(self._asked) - self._failures - _MAX_OPEN + 1, 0), 32)
        self._hedge_after(wait, self._nodes.patience * (1 << replaced))

    def _hedge_after(self, wait: float, delay: float) -> None:
        for cancel in self._hedge_timers:
            cancel()
        limit = self._call.max_pause(loop_time())
        self._hedge_timers = [self._nodes.running.timer(wait + min(delay, limit), self._start)]
        if self._call.renewal:
            self._hedge_timers.append(get_running_loop().call_later(limit, self._start).cancel)

    def _set_timeout(self, wait: float) -> None:
        timeout = self._nodes.timeout

        def expire() -> None:
            silent = dict.fromkeys(attempt.node for attempt in self._open)
            for node in silent:
                self._nodes.demote(node)
            self._reject(SilenceError(f"{', '.join(map(str, silent))}: no response within {timeout:.3g}s", True))

        if not self._call.renewal:
            self._cancel_timeout()
            self._cancel_timeout = self._nodes.running.timer(wait + timeout, expire)

    def _reject(self, error: Exception) -> None:
        self._stop()
        if isinstance(error, UnavailableError) and self.in_doubt:
            error.not_applied = False
        self._result.set_exception(error)

    def _stop(self) -> None:
        for cancel in (*self._hedge_timers, self._cancel_timeout):
            cancel()
        for attempt in list(self._open):
            self._abort(attempt)

    def _abort(self, attempt: _Attempt) -> None:
        self.in_doubt |= attempt.sent
        self._open.pop(attempt).cancel()
