"""Runs a client's session on a background thread, which exists only while the client is in use."""

import asyncio
import contextvars
import os
import selectors
import socket
import sys
import threading
import weakref
from collections.abc import Callable, Coroutine
from concurrent.futures import Future
from contextlib import suppress
from typing import TypeVar

from ._config import Config
from ._http import Transport
from ._session import Session

T = TypeVar("T")

_LINGER = 30.0  # how long an unused thread and its connections are kept
_MAX_SLEEP = 0.25  # the selector's timeout does not count the time that the machine is suspended

# A forked child would share an epoll or kqueue instance with its parent.
if sys.platform == "win32":
    _PrivateSelector = selectors.SelectSelector
else:
    _PrivateSelector = selectors.PollSelector


class _Selector(_PrivateSelector):
    def __init__(self) -> None:
        super().__init__()
        self.busy = threading.RLock()  # held by the loop's thread, except while it sleeps

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        self.busy.release()
        try:
            return super().select(_MAX_SLEEP if timeout is None else min(timeout, _MAX_SLEEP))
        finally:
            self.busy.acquire()


class _Loop(asyncio.SelectorEventLoop):
    """An event loop on the leases' clock that knows its sockets."""

    def __init__(self, clock: Callable[[], float], session: Session) -> None:
        self.clock, self.session, self.selector, self.submissions = clock, session, _Selector(), 0
        super().__init__(self.selector)
        self.sockets = weakref.WeakSet(value for value in vars(self).values() if isinstance(value, socket.socket))

    def time(self) -> float:
        return self.clock()

    async def sock_connect(self, sock: socket.socket, address: tuple[object, ...] | str) -> None:  # type: ignore[override]
        self.sockets.add(sock)
        await super().sock_connect(sock, address)


class Runner:
    def __init__(self, config: Config, clock: Callable[[], float], connect: Callable[[Config], Transport]) -> None:
        self.config, self.clock, self.connect, self.closed = config, clock, connect, False
        self._loop: _Loop | None = None

    def submit(self, work: Callable[[Session], Coroutine[object, object, T]]) -> Future[T]:
        """Start a coroutine on the background thread. Coroutines start in the order of these calls."""
        with _process().mutex:
            loop = self._loop
            if loop is None or loop not in _process().loops:
                loop = _Loop(self.clock, Session(self.config, self.connect(self.config)))
                if self.closed:
                    loop.session.closed.set()
                threading.Thread(target=self._run, args=(loop,), name="dlm-client", daemon=True).start()
                _process().loops.add(loop)
                self._loop = loop
            loop.submissions += 1
            # Background tasks must not keep the caller's context variables.
            return contextvars.Context().run(asyncio.run_coroutine_threadsafe, work(loop.session), loop)

    def _run(self, loop: _Loop) -> None:
        with loop.selector.busy:
            loop.run_until_complete(self._serve(loop))
            loop.close()

    async def _serve(self, loop: _Loop) -> None:
        """Return when there are no tasks, and nothing has been submitted for a while."""
        while True:
            with _process().mutex:
                submissions = loop.submissions
            await asyncio.sleep(0)  # turns those submissions into tasks
            if tasks := asyncio.all_tasks() - {asyncio.current_task()}:
                await asyncio.wait(tasks)
                continue
            with suppress(TimeoutError):
                async with asyncio.timeout(_LINGER):
                    await loop.session.closed.wait()
            await loop.session.transport.close_idle()
            with _process().mutex:
                if submissions == loop.submissions:
                    _process().loops.discard(loop)
                    return


class _Process:
    """The running loops of one process."""

    def __init__(self) -> None:
        self.mutex = threading.RLock()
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
    _forking.stopped = [loop for loop in _forking.loops if loop.selector.busy.acquire(timeout=1)]


def _after_fork_in_parent() -> None:
    for loop in _forking.stopped:
        loop.selector.busy.release()


def _after_fork_in_child() -> None:
    _processes[os.getpid()] = _Process()
    for loop in _forking.loops:
        for sock in list(loop.sockets):
            sock.close()


if sys.platform != "win32":
    os.register_at_fork(before=_before_fork, after_in_parent=_after_fork_in_parent, after_in_child=_after_fork_in_child)
