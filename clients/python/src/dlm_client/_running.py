"""Tells a stall of the program from the time that a node takes."""

import math
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager
from typing import Any

from ._loop import Event, Future, get_running_loop, loop_time, wait

_BEAT = 0.25  # the most that a stall of any length adds to the running time
_LONG_STALL = 0.5
_STALL_MEMORY = 5.0  # how long after a long stall the next one is expected


class RunningClock:
    """Counts only the time in which the loop could have read a response.

    Timeouts use it. The deadlines of locks and tickets never do, because the store's time goes on.
    """

    def __init__(self) -> None:
        self._stalled = 0.0
        self._beat_at = math.inf  # when the next heartbeat is due; the time by which it is late is a stall
        self._long_stall_ended = -math.inf
        self._watchers: set[object] = set()  # the heartbeat stops without them

    def now(self) -> float:
        return min(loop_time(), self._beat_at) - self._stalled

    @property
    def stalling(self) -> bool:
        """Whether the program has just been stalled for long, and so probably will be again."""
        return loop_time() > self._beat_at + _LONG_STALL or loop_time() < self._long_stall_ended + _STALL_MEMORY

    @contextmanager
    def watching(self) -> Iterator[None]:
        """Notice stalls during the block, even if no timer is set."""
        self._watch(watcher := object())
        try:
            yield
        finally:
            self._watchers.remove(watcher)

    def timer(self, delay: float, callback: Callable[[], object]) -> Callable[[], None]:
        """Call the function after that much running time. Return a function that cancels the call."""
        return _RunningTimer(self, self.now() + delay, callback).cancel

    async def wait(self, futures: Collection[Future[Any]], delay: float) -> bool:
        """Wait for the futures for at most that much running time, and return whether all are done."""
        over = Event()
        cancel = self.timer(delay, over.set)
        try:
            return await wait(futures, over=over)
        finally:
            cancel()

    def _watch(self, watcher: object) -> None:
        self._watchers.add(watcher)
        if self._beat_at == math.inf:
            self._beat()

    def _beat(self) -> None:
        now = loop_time()
        late = max(now - self._beat_at, 0)
        self._stalled += late
        if late > _LONG_STALL:
            self._long_stall_ended = now
        self._beat_at = now + _BEAT if self._watchers else math.inf
        if self._watchers:
            get_running_loop().call_at(self._beat_at, self._beat)


class _RunningTimer:
    def __init__(self, clock: RunningClock, at: float, callback: Callable[[], object]) -> None:
        self._clock, self._at = clock, at
        self._callback: Callable[[], object] | None = callback  # None once cancelled, so that it forms no cycle
        clock._watch(self)
        self._timer = get_running_loop().call_at(at + clock._stalled, self._check)

    def cancel(self) -> None:
        self._clock._watchers.discard(self)
        self._timer.cancel()
        self._callback = None

    def _check(self) -> None:
        due = self._at + self._clock._stalled
        if due > min(loop_time(), self._clock._beat_at):
            self._timer = get_running_loop().call_at(due, self._check)
        elif callback := self._callback:
            self.cancel()
            callback()
