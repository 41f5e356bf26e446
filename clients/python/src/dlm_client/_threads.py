"""Starts threads of the operating system and waits for them, also in a program that gevent or eventlet has patched.

They would make the client's thread a greenlet. That would renew nothing while another greenlet computes or is in a
C call, and would go on running in a forked child.
"""

import _socket
import atexit
import contextvars
import importlib
import logging
import sys
import threading
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Protocol

from . import _anyio, _loop
from ._unpatched import queue, thread

if sys.platform == "win32":
    from socket import socketpair as socket_pair
else:
    from _socket import socketpair as socket_pair

__all__ = ["MAX_BLOCK", "Wakeup", "log_deferred_warnings", "new_wakeup", "socket_pair", "start_thread", "warn"]

_log = logging.getLogger("dlm_client")
_deferred_warnings: deque[Callable[[], None]] = deque(maxlen=100)

# Python runs a signal handler only when the main thread wakes. A signal does not wake it if it arrives just before
# the thread blocks, or goes to another thread.
MAX_BLOCK = 0.25
_LONG_WAIT = 0.1  # after this, a waiting thread no longer counts against the limit of AnyIO's pool


def _uses_gevent() -> bool:
    monkey = sys.modules.get("gevent.monkey")
    return bool(monkey and monkey.is_anything_patched())


def _uses_eventlet() -> bool:
    patcher = sys.modules.get("eventlet.patcher")
    return bool(patcher and patcher.already_patched)


def _in_eventlet_hub() -> bool:
    eventlet = sys.modules["eventlet"]
    return eventlet.getcurrent() is eventlet.hubs.get_hub().greenlet


def start_thread(name: str, run: Callable[[], object]) -> None:
    """Start a daemon thread without the caller's context variables. Raise RuntimeError if that is impossible."""
    if sys.is_finalizing():  # Python 3.11 would wait for ever for the thread to start
        raise RuntimeError("the interpreter is shutting down")
    mocked = getattr(threading.Thread.start, "__module__", None) != "threading"
    if mocked or _uses_gevent() or _uses_eventlet():
        thread.start_new_thread(contextvars.Context().run, (run,))
    else:
        threading.Thread(target=contextvars.Context().run, args=(run,), name=name, daemon=True).start()


def warn(message: str, *args: object, error: Exception | None = None) -> None:
    """Log on another thread, because a handler can block, or an interrupted caller can have left it locked."""
    log = partial(_log.warning, message, *args, exc_info=error)
    if _uses_eventlet():  # its locks work only within one thread, so a caller logs the warning
        _deferred_warnings.append(log)
        return
    with suppress(RuntimeError):
        start_thread("dlm-log", log)


@atexit.register
def log_deferred_warnings() -> None:
    """Log what `warn` has left to callers. The client's thread and the hub do not: they cannot wait for a handler."""
    if not _deferred_warnings or _loop.current.get(None) is not None or _in_eventlet_hub():
        return
    with suppress(IndexError):  # none is left
        while True:
            log = _deferred_warnings.popleft()
            log()


class Wakeup(Protocol):
    """Lets the thread or greenlet that creates it sleep until any thread calls `send`."""

    def send(self) -> None: ...

    def wait(self, timeout: float = ...) -> None:
        """Sleep. It can return early, so the caller checks its condition in a loop."""


def new_wakeup() -> Wakeup:
    """Return one that yields to other greenlets if the caller can. A finalizer that runs in a hub itself cannot."""
    if _uses_gevent():
        gevent = sys.modules["gevent"]
        if gevent.getcurrent() is not gevent.get_hub():
            return _GeventWakeup()
    elif _uses_eventlet() and not _in_eventlet_hub():
        return _EventletWakeup()
    return _ThreadWakeup()


class _ThreadWakeup:
    def __init__(self) -> None:
        self._queue: queue.SimpleQueue[None] = queue.SimpleQueue()

    def send(self) -> None:
        self._queue.put(None)

    def wait(self, timeout: float | None = None) -> None:
        if timeout is not None:
            self._receive(timeout)
        elif threading.current_thread() is threading.main_thread():
            self._receive(MAX_BLOCK)
        elif not (loop := _anyio.pool_loop()):
            self._receive(None)  # it sleeps on, so that it does not compete with the background thread for the GIL
        elif not self._receive(_LONG_WAIT):
            with _anyio.extra_thread(loop):
                self._receive(None)

    def _receive(self, timeout: float | None) -> bool:
        try:
            self._queue.get(timeout=timeout)
        except queue.Empty:
            return False
        return True


class _GeventWakeup:
    def __init__(self) -> None:
        self._hub = sys.modules["gevent"].get_hub()
        self._event = importlib.import_module("gevent.event").Event()

    def send(self) -> None:
        with suppress(AttributeError, ValueError):  # the hub has been destroyed
            self._hub.loop.run_callback_threadsafe(self._event.set)

    def wait(self, timeout: float = MAX_BLOCK) -> None:
        self._event.wait(timeout)
        self._event.clear()


class _WaitOverError(Exception):
    """Ends a wait in eventlet's hub. A standard exception could be that of the application's own timeout."""


class _EventletWakeup:
    """Only a descriptor can wake eventlet's hub from another thread."""

    _sockets: tuple[_socket.socket, ...] = ()

    def __init__(self) -> None:
        self._hubs = sys.modules["eventlet.hubs"]
        self._sockets = self._reader, self._writer = socket_pair()
        self._writer.setblocking(False)
        self._hubs.notify_opened(self._reader.fileno())
        self._reader.setblocking(False)

    def __del__(self) -> None:
        """Close the sockets only now, when no other thread can be in `send`."""
        for sock in self._sockets:
            sock.close()

    def send(self) -> None:
        with suppress(BlockingIOError):
            self._writer.send(b"\0")

    def wait(self, timeout: float = MAX_BLOCK) -> None:
        with suppress(_WaitOverError, BlockingIOError):
            self._hubs.trampoline(self._reader.fileno(), read=True, timeout=timeout, timeout_exc=_WaitOverError)
            self._reader.recv(4096)
        log_deferred_warnings()
