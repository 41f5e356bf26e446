"""Runs a client's session on a background thread, which exists only while the client is in use.

A signal handler can raise anywhere in a caller's thread, and leave a mutex locked. So the background thread shares
none with callers: it uses no concurrent.futures.Future, threading.Condition or logging handler of theirs.
"""

import contextvars
import os
import sys
import threading
from collections import deque
from collections.abc import Callable, Coroutine
from contextlib import closing, suppress
from functools import partial
from typing import Any, Generic, TypeVar

from . import _loop
from ._config import Config
from ._errors import DlmError
from ._http import Transport
from ._poller import SocketLoop
from ._session import Session
from ._threads import log_deferred_warnings, new_wakeup, start_thread
from ._unpatched import thread

T = TypeVar("T")

_LINGER = 30.0  # how long an unused thread and its connections are kept


class Job(Generic[T]):
    """Work for the background thread. To wait for it without `wait`, set `on_done` and then read `result`."""

    def __init__(self, work: Callable[[Session], Coroutine[Any, None, T]]) -> None:
        self._work, self._pid = work, os.getpid()
        self.result: Callable[[], T] | None = None  # returns or raises the outcome
        self.on_done: Callable[[], object] = lambda: None

    async def run(self, session: Session) -> None:
        try:
            value = await self._work(session)
        except (Exception, _loop.CancelledError) as error:
            self.fail(error)
        else:
            self.result = lambda: value
            self.on_done()

    def fail(self, error: BaseException) -> None:
        def result() -> T:
            raise error

        self.result = result
        self.on_done()

    def wait(self, otherwise: Callable[[], T] | None = None) -> T:
        """Block until the job is done, and return its outcome.

        The garbage collector can run a finalizer on any thread, also on a client's own. That thread must not wait:
        it would wait for itself, or renew nothing meanwhile. There the job goes on, and `otherwise` gives the outcome.
        """
        if not self.result and _loop.current.get(None) is not None:
            if otherwise:
                return otherwise()
            raise DlmError("a finalizer that runs on the client's thread can only release locks and close clients")
        if not self.result:
            wakeup = new_wakeup()
            self.on_done = wakeup.send
        while not self.result:
            if self._pid != os.getpid():  # a greenlet, or the caller of a signal handler, goes on in a child
                raise DlmError("the process forked during the call, which belongs to the parent")
            wakeup.wait()
        log_deferred_warnings()
        return self.result()


class _Worker:
    """A client's background thread in one process."""

    def __init__(self) -> None:
        self.jobs: deque[Job[Any]] = deque()  # those that have not started
        self.started: set[Job[Any]] = set()
        self.running = thread.allocate_lock()  # only background threads take it, and none waits
        self.loop: SocketLoop | None = None

    def start_jobs(self, session: Session) -> None:
        while self.jobs:
            job = self.jobs.popleft()
            self.started.add(job)
            _loop.Task(job.run(session)).callbacks.append(partial(self.started.discard, job))

    def fail_jobs(self, error: BaseException) -> None:
        while self.jobs or self.started:
            job = self.jobs.popleft() if self.jobs else self.started.pop()
            if not job.result:
                job.fail(error)


class Runner:
    def __init__(self, config: Config, clock: Callable[[], float], connect: Callable[[Config], Transport]) -> None:
        self.config, self.clock, self.connect, self.closed = config, clock, connect, False
        self._reached = False
        self._workers: dict[_Process, _Worker] = {}

    def submit(self, work: Callable[[Session], Coroutine[Any, None, T]]) -> Job[T]:
        """Start a coroutine on the background thread. Coroutines start in the order of these calls."""
        job, worker = Job(work), self._workers.get(_process()) or self._workers.setdefault(_process(), _Worker())
        if sys.is_finalizing():  # the background thread has been stopped, wherever it was
            contextvars.Context().run(self._run_here, job)
            return job
        worker.jobs.append(job)
        if loop := worker.loop:
            loop.wake()  # if it has just closed, `_run` will find the job
        elif not worker.running.locked():
            self._start(worker, job)
        return job

    def _start(self, worker: _Worker, job: Job[Any]) -> None:
        try:
            start_thread("dlm-client", partial(self._run, worker))
        except RuntimeError as error:
            with suppress(ValueError):  # another caller's thread has taken the job
                worker.jobs.remove(job)
                if "shutdown" in str(error):  # Python 3.12 starts no thread in an atexit handler
                    contextvars.Context().run(self._run_here, job)
                else:
                    job.fail(error)

    def _run(self, worker: _Worker) -> None:
        while worker.jobs and worker.running.acquire(blocking=False):
            try:
                with closing(SocketLoop(self.clock)) as loop:
                    self._serve(worker, loop)
            except Exception as error:  # such as a lack of file descriptors
                worker.fail_jobs(error)
            finally:
                worker.running.release()

    def _serve(self, worker: _Worker, loop: SocketLoop) -> None:
        """Return when there are no tasks, and nothing has been submitted for a while."""
        session, used = self._open(loop), loop.time()
        _process().loops.add(loop)
        worker.loop = loop
        try:
            while True:
                worker.start_jobs(session)
                busy = bool(loop.tasks or loop.ready)
                if not busy and (session.closed or loop.time() >= used + _LINGER):
                    return
                loop.run_once()
                if busy:
                    used = loop.time()
        finally:
            worker.loop, self._reached = None, session.nodes.reached
            _process().loops.discard(loop)

    def _run_here(self, job: Job[Any]) -> None:
        """Run a job on the caller's thread, while the interpreter shuts down. Nothing is renewed after it."""
        with closing(SocketLoop(self.clock)) as loop:
            _loop.Task(job.run(self._open(loop)))
            while not job.result:
                loop.run_once()
            loop.cancel_all()

    def _open(self, loop: SocketLoop) -> Session:
        _loop.current.set(loop)
        session = Session(self.config, self.connect(self.config))
        session.nodes.reached, session.closed = self._reached, self.closed
        return session


class _Process:
    """The running loops of one process."""

    def __init__(self) -> None:
        self.loops: set[SocketLoop] = set()


# The entries of parent processes stay, so that a child never finalizes their coroutines.
_processes: dict[int, _Process] = {}
_forking = threading.local()


def _process() -> _Process:
    """Look the process up by its id, because a server written in C can fork without running Python's hooks."""
    pid = os.getpid()
    return _processes.get(pid) or _processes.setdefault(pid, _Process())


def _before_fork() -> None:
    """Stop the loops between two callbacks, where they hold no lock of the importer or of OpenSSL."""
    _forking.loops = sorted(_process().loops.copy(), key=id)
    _forking.stopped = [busy for loop in _forking.loops if (busy := loop.busy).acquire(timeout=1)]


def _after_fork_in_parent() -> None:
    for busy in _forking.stopped:
        busy.release()


def _after_fork_in_child() -> None:
    _processes[os.getpid()] = _Process()
    for loop in _forking.loops:
        for sock in loop.sockets:
            sock.close()


if sys.platform != "win32":
    os.register_at_fork(before=_before_fork, after_in_parent=_after_fork_in_parent, after_in_child=_after_fork_in_child)
