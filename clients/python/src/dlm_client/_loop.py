"""A small scheduler for the session's coroutines. It does no I/O, and only one thread may use a loop.

It is not asyncio, whose running loop the application can see: Django, for one, then refuses every query. The names
are those of asyncio, and mean the same.
"""

import heapq
import itertools
import math
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable, Collection, Coroutine, Generator
from contextvars import ContextVar
from typing import Any, Generic, TypeVar, cast

from ._errors import DlmError

T = TypeVar("T")

current: ContextVar["Loop"] = ContextVar("dlm_client.loop")
"""The loop that this thread is running."""

get_running_loop = current.get

_MIN_PURGE = 256  # a smaller heap is not searched for cancelled timers


class CancelledError(BaseException):
    """Raised in a task that is cancelled."""


class Timer:
    __slots__ = ("callback", "when")

    def __init__(self, when: float, callback: Callable[[], object]) -> None:
        self.when = when
        self.callback: Callable[[], object] | None = callback  # None once cancelled

    def cancel(self) -> None:
        self.callback = None

    def fire(self) -> None:
        if self.callback:
            self.callback()


class Loop(ABC):
    def __init__(self, clock: Callable[[], float]) -> None:
        self.time = clock
        self.tasks: set[Task[Any]] = set()  # those that have not ended
        self.ready: deque[Callable[[], object]] = deque()  # the callbacks of the next pass
        self._timers: list[tuple[float, int, Timer]] = []  # a heap, which includes cancelled timers
        self._sequence = itertools.count()
        self._purge_at = _MIN_PURGE

    @abstractmethod
    def poll(self, until: float) -> None:
        """Add the callbacks of I/O to `ready`. If that is empty, wait for I/O, at most until the given time."""

    @abstractmethod
    def report(self, error: Exception) -> None:
        """Report an exception that only a bug can have caused."""

    def call_at(self, when: float, callback: Callable[[], object]) -> Timer:
        if len(self._timers) >= self._purge_at:
            self._timers = [entry for entry in self._timers if entry[2].callback]
            heapq.heapify(self._timers)
            self._purge_at = max(2 * len(self._timers), _MIN_PURGE)
        timer = Timer(when, callback)
        heapq.heappush(self._timers, (when, next(self._sequence), timer))
        return timer

    def call_later(self, delay: float, callback: Callable[[], object]) -> Timer:
        return self.call_at(self.time() + delay, callback)

    def run_once(self) -> None:
        """Make one pass. The caller must have set `current`."""
        timers, ready = self._timers, self.ready
        while timers and not timers[0][2].callback:
            heapq.heappop(timers)
        self.poll(timers[0][0] if timers else math.inf)
        now = self.time()
        while timers and timers[0][0] <= now:
            ready.append(heapq.heappop(timers)[2].fire)
        for _ in range(len(ready)):
            try:
                ready.popleft()()
            except Exception as error:
                self.report(error)

    def cancel_all(self) -> None:
        """Cancel the tasks, and run until they have ended."""
        for task in list(self.tasks):
            task.cancel()
        while self.tasks:
            self.run_once()


class Future(Generic[T]):
    """An outcome that is set once. Later attempts to set it have no effect."""

    def __init__(self) -> None:
        self._loop, self._done = get_running_loop(), False
        self._value: T | None = None
        self._error: BaseException | None = None
        self.callbacks: list[Callable[[], object]] = []  # are scheduled when the outcome is set

    def done(self) -> bool:
        return self._done

    def result(self) -> T:
        if self._error:
            raise self._error
        return cast(T, self._value)

    def set_result(self, value: T) -> None:
        self._settle(value, None)

    def set_exception(self, error: BaseException) -> None:
        self._settle(None, error)

    def cancel(self) -> None:
        if not self._done:
            self._settle(None, CancelledError())

    def _settle(self, value: T | None, error: BaseException | None) -> None:
        if not self._done:
            self._done, self._value, self._error = True, value, error
            self._loop.ready.extend(self.callbacks)
            self.callbacks.clear()

    def __await__(self) -> Generator["Future[T]", None, T]:
        """Cancelling the task that waits here cancels the future. `wait` does not."""
        if not self._done:
            yield self
        return self.result()


class Event(Future[None]):
    """A flag that is never cleared. If several tasks wait for it, they use `wait`."""

    def set(self) -> None:
        self._settle(None, None)


class Task(Future[T]):
    """Runs a coroutine, from the next pass on."""

    def __init__(self, work: Coroutine[Any, None, T]) -> None:
        super().__init__()
        self._work, self._must_cancel = work, False
        self._awaited: Future[object] | None = None
        self._loop.tasks.add(self)
        self._loop.ready.append(self._step)

    def cancel(self) -> None:
        if self._awaited and not self._awaited.done():
            self._awaited.cancel()
        else:
            self._must_cancel = True

    def _step(self) -> None:
        cancel, self._must_cancel, self._awaited = self._must_cancel, False, None
        try:
            awaited: Future[object] = self._work.throw(CancelledError()) if cancel else self._work.send(None)
        except StopIteration as stop:
            self.set_result(stop.value)
        except BaseException as error:
            self.set_exception(error)
            if isinstance(error, Exception) and not isinstance(error, DlmError):
                self._loop.report(error)
        else:
            self._awaited = awaited
            awaited.callbacks.append(self._step)
            if self._must_cancel:  # it has cancelled itself
                awaited.cancel()
            return
        self._loop.tasks.remove(self)


class Tasks(set[Task[Any]]):
    """The running tasks of one kind."""

    def start(self, work: Coroutine[Any, None, T]) -> Task[T]:
        task = Task(work)
        self.add(task)
        task.callbacks.append(lambda: self.discard(task))
        return task

    def cancel(self) -> None:
        for task in self:
            task.cancel()


class Semaphore:
    """Admits tasks in the order of their arrival."""

    def __init__(self, size: int) -> None:
        self._free = size  # 0 while a task waits
        self._waiters: deque[Event] = deque()  # includes cancelled ones

    async def __aenter__(self) -> None:
        if self._free:
            self._free -= 1
            return
        turn = Event()
        self._waiters.append(turn)
        try:
            await turn
        except CancelledError:
            if not turn._error:  # the task was admitted just before it was cancelled
                self._pass_on()
            raise

    async def __aexit__(self, *_: object) -> None:
        self._pass_on()

    def _pass_on(self) -> None:
        while self._waiters:
            turn = self._waiters.popleft()
            if not turn.done():
                turn.set()
                return
        self._free += 1


def loop_time() -> float:
    return get_running_loop().time()


async def sleep(delay: float) -> None:
    """Sleep, at least until the next pass."""
    over = Event()
    if delay <= 0:
        get_running_loop().ready.append(over.set)
        await over
        return
    timer = get_running_loop().call_later(delay, over.set)
    try:
        await over
    finally:
        timer.cancel()


async def wait(futures: Collection[Future[Any]], timeout: float = math.inf, over: Event | None = None) -> bool:
    """Wait until all the futures are done, and return whether they are. The timeout or `over` ends the wait early."""
    pending = [future for future in futures if not future.done()]
    if not pending:
        return True
    over, left = over or Event(), len(pending)

    def count() -> None:
        nonlocal left
        left -= 1
        if not left:
            over.set()

    for future in pending:
        future.callbacks.append(count)
    timer = get_running_loop().call_later(timeout, over.set) if timeout < math.inf else None
    try:
        await over
    finally:
        if timer:
            timer.cancel()
        for future in pending:
            if not future.done():
                future.callbacks.remove(count)
    return all(future.done() for future in pending)
