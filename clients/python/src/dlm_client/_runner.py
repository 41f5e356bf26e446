"""Runs a client's session on a background thread, which exists only while the client is in use.

A signal handler can raise anywhere in a caller's thread, and leave a mutex locked. So the background thread shares
none with callers: it uses no concurrent.futures.Future, threading.Condition or logging handler of theirs.
"""

import asyncio
import contextvars
import os
import selectors
import socket
import sys
import threading
import time
import weakref
from collections import deque
from collections.abc import Callable, Coroutine
from contextlib import suppress
from typing import Any, Generic, TypeVar

from ._config import Config
from ._http import Transport
from ._session import Session

T = TypeVar("T")

_LINGER = 30.0  # how long an unused thread and its connections are kept
_MAX_SLEEP = 0.25  # the selector's timeout does not count the time that the machine is suspended
_POLL_INTERVAL = 0.001  # the CPU time for which a busy loop does not poll its sockets

# A forked child would share an epoll or kqueue instance with its parent.
if sys.platform == "win32":
    _PrivateSelector = selectors.SelectSelector
else:
    _PrivateSelector = selectors.PollSelector


class _Selector(_PrivateSelector):
    def __init__(self) -> None:
        super().__init__()
        self.busy = threading.RLock()  # held by the loop's thread, except while it sleeps
        self._polled = 0.0

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        # Each poll gives up the GIL, which a program that is in a long C call keeps for seconds.
        if timeout == 0 and time.thread_time() < self._polled + _POLL_INTERVAL:
            return []
        self.busy.release()
        try:
            return super().select(_MAX_SLEEP if timeout is None else min(timeout, _MAX_SLEEP))
        finally:
            self._polled = time.thread_time()
            if not self.busy.acquire(timeout=1):  # a fork was interrupted
                self.busy = threading.RLock()
                self.busy.acquire()


class _Loop(asyncio.SelectorEventLoop):
    """An event loop on the leases' clock that knows its sockets."""

    def __init__(self, clock: Callable[[], float], session: Session) -> None:
        self.clock, self.session, self.selector = clock, session, _Selector()
        self.used = False  # a job has started since the loop was last idle
        super().__init__(self.selector)
        self.sockets = weakref.WeakSet(value for value in vars(self).values() if isinstance(value, socket.socket))

    def time(self) -> float:
        return self.clock()

    async def sock_connect(self, sock: socket.socket, address: tuple[object, ...] | str) -> None:  # type: ignore[override]
        self.sockets.add(sock)
        await super().sock_connect(sock, address)


class Job(Generic[T]):
    """Work for the background thread. To wait for it, set `on_done` and then read `result`."""

    def __init__(self, work: Callable[[Session], Coroutine[object, object, T]]) -> None:
        self.work = work
        self.result: Callable[[], T] | None = None  # returns or raises the outcome
        self.on_done: Callable[[], object] = lambda: None

    def settle(self, outcome: asyncio.Future[T]) -> None:
        if not outcome.cancelled():
            outcome.exception()  # so that asyncio does not log it if the caller has left
        self.result = outcome.result
        self.on_done()

    def fail(self, error: Exception) -> None:
        def result() -> T:
            raise error

        self.result = result
        self.on_done()


class _Worker:
    """A client's background thread in one process."""

    def __init__(self) -> None:
        self.jobs: deque[Job[Any]] = deque()
        self.running = threading.Lock()  # only background threads take it, and none waits for it
        self.loop: _Loop | None = None

    def start_jobs(self, loop: _Loop) -> None:
        while self.jobs and self.loop is loop:
            job = self.jobs.popleft()
            loop.create_task(job.work(loop.session)).add_done_callback(job.settle)
            loop.used = True


class Runner:
    def __init__(self, config: Config, clock: Callable[[], float], connect: Callable[[Config], Transport]) -> None:
        self.config, self.clock, self.connect, self.closed = config, clock, connect, False
        self._reached = False
        self._workers: dict[_Process, _Worker] = {}

    def submit(self, work: Callable[[Session], Coroutine[object, object, T]]) -> Job[T]:
        """Start a coroutine on the background thread. Coroutines start in the order of these calls."""
        job, worker = Job(work), self._workers.get(_process()) or self._workers.setdefault(_process(), _Worker())
        worker.jobs.append(job)
        # Background tasks must not keep the caller's context variables.
        context = contextvars.Context()
        if loop := worker.loop:
            with suppress(RuntimeError):  # it has just closed, and `_run` will find the job
                loop.call_soon_threadsafe(worker.start_jobs, loop, context=context)
        elif not worker.running.locked():
            threading.Thread(target=context.run, args=(self._run, worker), name="dlm-client", daemon=True).start()
        return job

    def _run(self, worker: _Worker) -> None:
        while worker.jobs and worker.running.acquire(blocking=False):
            try:
                loop = _Loop(self.clock, Session(self.config, self.connect(self.config)))
            except Exception as error:  # such as a lack of file descriptors
                while worker.jobs:
                    worker.jobs.popleft().fail(error)
            else:
                loop.selector.busy.acquire()
                _process().loops.add(loop)
                loop.run_until_complete(self._serve(worker, loop))
                _process().loops.discard(loop)
                loop.close()
                loop.selector.busy.release()
            worker.running.release()

    async def _serve(self, worker: _Worker, loop: _Loop) -> None:
        """Return when there are no tasks, and nothing has been submitted for a while."""
        worker.loop, loop.session.nodes.reached = loop, self._reached
        if self.closed:
            loop.session.closed.set()
        worker.start_jobs(loop)
        while loop.used:
            while tasks := asyncio.all_tasks() - {asyncio.current_task()}:
                await asyncio.wait(tasks)
            loop.used = False
            with suppress(TimeoutError):
                async with asyncio.timeout(_LINGER):
                    await loop.session.closed.wait()
            loop.session.transport.close_idle()
        worker.loop, self._reached = None, loop.session.nodes.reached


class _Process:
    """The running loops of one process."""

    def __init__(self) -> None:
        self.loops: set[_Loop] = set()


# The entries of parent processes stay, so that a child never finalizes their coroutines.
_processes: dict[int, _Process] = {}
_forking = threading.local()


def _process() -> _Process:
    """Look the process up by its id, because a server written in C can fork without running Python's hooks."""
    return _processes.get(os.getpid()) or _processes.setdefault(os.getpid(), _Process())


def _before_fork() -> None:
    """Stop the loops between two callbacks, where they hold no lock of the importer or of OpenSSL."""
    _forking.loops = sorted(_process().loops.copy(), key=id)
    _forking.stopped = [busy for loop in _forking.loops if (busy := loop.selector.busy).acquire(timeout=1)]


def _after_fork_in_parent() -> None:
    for busy in _forking.stopped:
        busy.release()


def _after_fork_in_child() -> None:
    _processes[os.getpid()] = _Process()
    for loop in _forking.loops:
        for sock in list(loop.sockets):
            sock.close()


if sys.platform != "win32":
    os.register_at_fork(before=_before_fork, after_in_parent=_after_fork_in_parent, after_in_child=_after_fork_in_child)
