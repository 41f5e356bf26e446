"""Starts threads of the operating system and waits for them, also in a program that gevent has patched.

gevent would make the client's thread a greenlet. That would renew nothing while another greenlet computes or is in a
C call, and would go on running in a forked child.
"""

import contextvars
import importlib
import logging
import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from queue import Empty
from typing import Any

_log = logging.getLogger("dlm_client")

# Python runs a signal handler only when the main thread wakes. A signal does not wake it if it arrives just before
# the thread blocks, or goes to another thread.
MAX_BLOCK = 0.25


def _patched() -> bool:
    monkey = sys.modules.get("gevent.monkey")
    return bool(monkey and monkey.is_anything_patched())


def original(module: str, name: str) -> Any:
    """Return an object of the standard library as it was before gevent replaced it."""
    if _patched():
        return sys.modules["gevent.monkey"].get_original(module, name)
    return getattr(_MODULES[module], name)


# Nothing can be imported while the interpreter shuts down.
_MODULES = {name: importlib.import_module(name) for name in ("_thread", "queue", "select", "socket")}


def start_thread(name: str, run: Callable[[], object]) -> None:
    """Start a daemon thread without the caller's context variables. Raise RuntimeError if that is impossible."""
    if sys.is_finalizing():  # Python 3.11 would wait for ever for the thread to start
        raise RuntimeError("the interpreter is shutting down")
    if _patched():
        original("_thread", "start_new_thread")(contextvars.Context().run, (run,))
    else:
        threading.Thread(target=contextvars.Context().run, args=(run,), name=name, daemon=True).start()


def warn(message: str, *args: object, error: Exception | None = None) -> None:
    """Log on another thread, because a handler can block, or an interrupted caller can have left it locked."""
    with suppress(RuntimeError):
        start_thread("dlm-log", lambda: _log.warning(message, *args, exc_info=error))


class Wakeup:
    """Lets the thread or greenlet that creates it sleep until any thread calls `send`."""

    def __init__(self) -> None:
        self._hub = _cooperative_hub()
        if self._hub:
            self._event = importlib.import_module("gevent.event").Event()
        else:
            self._queue = original("queue", "SimpleQueue")()

    def send(self) -> None:
        if self._hub:
            with suppress(AttributeError, ValueError):  # the hub has been destroyed
                self._hub.loop.run_callback_threadsafe(self._event.set)
        else:
            self._queue.put(None)

    def wait(self, timeout: float | None = None) -> None:
        """Sleep. It can return early, so the caller checks its condition in a loop."""
        # Other threads sleep on, so that they do not compete with the background thread for the GIL.
        if timeout is None and (self._hub or threading.current_thread() is threading.main_thread()):
            timeout = MAX_BLOCK
        if self._hub:
            self._event.wait(timeout)
            self._event.clear()
            return
        with suppress(Empty):
            self._queue.get(timeout=timeout)


def _cooperative_hub() -> Any:
    """Return gevent's hub if the caller can yield to it. A finalizer that runs in the hub itself cannot."""
    if not _patched():
        return None
    gevent = sys.modules["gevent"]
    hub = gevent.get_hub()
    return None if gevent.getcurrent() is hub else hub
