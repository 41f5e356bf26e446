"""Tells a stall of the program from the time that a node takes."""

import asyncio
import math
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager, suppress

_BEAT = 0.25  # the most that a stall of any length adds to the running time
_LONG_STALL = 0.5
_STALL_MEMORY = 5.0  # how long after a long stall the next one is expected


def loop_time() -> float:
    return asyncio.get_running_loop().time()


class RunningClock:
    """Counts only the time in which the event loop could have read a response.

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
        loop, at = asyncio.get_running_loop(), self.now() + delay
        handle: asyncio.TimerHandle

        def cancel() -> None:
            self._watchers.discard(cancel)
            handle.cancel()

        def check() -> None:
            nonlocal handle
            if at + self._stalled > min(max(loop.time(), handle.when()), self._beat_at):
                handle = loop.call_at(at + self._stalled, check)
            else:
                cancel()
                callback()

        self._watch(cancel)
        handle = loop.call_at(at + self._stalled, check)
        return cancel

    @asynccontextmanager
    async def timeout(self, delay: float) -> AsyncIterator[None]:
        """Like asyncio.timeout, in running time."""
        async with asyncio.timeout(None) as timeout:
            cancel = self.timer(delay, lambda: timeout.reschedule(-math.inf))
            try:
                yield
            finally:
                cancel()

    async def wait(self, event: asyncio.Event, delay: float) -> bool:
        """Wait for the event for at most that much running time, and return whether it is set."""
        with suppress(TimeoutError):
            async with self.timeout(delay):
                await event.wait()
        return event.is_set()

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
            asyncio.get_running_loop().call_at(self._beat_at, self._beat)
