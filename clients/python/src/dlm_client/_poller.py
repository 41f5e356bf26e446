"""The loop that waits for sockets."""

import _socket
from collections.abc import Callable
from contextlib import suppress

from ._loop import Loop
from ._threads import socket_pair, warn
from ._unpatched import select, thread

READ, WRITE = getattr(select, "POLLIN", 1), getattr(select, "POLLOUT", 4)

_MAX_SLEEP = 0.25  # the timeout of a poll does not count the time that the machine is suspended
_POLL_INTERVAL = 100  # the callbacks, about a millisecond of them, for which a busy loop does not poll


class _Select:
    """Stands in for select.poll, which Windows lacks."""

    def __init__(self) -> None:
        self._events: dict[int, int] = {}

    def register(self, descriptor: int, events: int) -> None:
        self._events[descriptor] = events

    def unregister(self, descriptor: int) -> None:
        del self._events[descriptor]

    def poll(self, milliseconds: float) -> list[tuple[int, int]]:
        writers = [descriptor for descriptor, events in self._events.items() if events & WRITE]
        readable, writable, failed = select.select(list(self._events), writers, writers, milliseconds / 1000)
        return [(descriptor, 0) for descriptor in {*readable, *writable, *failed}]


class SocketLoop(Loop):
    """Uses poll, because a forked child would share an epoll or kqueue instance with its parent.

    Its sockets are those of the module _socket, which gevent, eventlet and mocks of HTTP do not replace.
    """

    def __init__(self, clock: Callable[[], float]) -> None:
        super().__init__(clock)
        self.busy = thread.RLock()  # held by the loop's thread, except while it sleeps
        self.busy.acquire()
        self._poll = select.poll() if hasattr(select, "poll") else _Select()
        self._watched: dict[int, tuple[_socket.socket, Callable[[], object]]] = {}
        self._unpolled = 0  # the callbacks since the last poll
        self._woken, self._waker = socket_pair()
        self._woken.setblocking(False)
        self._waker.setblocking(False)
        self.watch(self._woken, READ, lambda: self._woken.recv(4096))

    @property
    def sockets(self) -> list[_socket.socket]:
        return [self._waker, *(sock for sock, _ in list(self._watched.values()))]

    def watch(self, sock: _socket.socket, events: int, callback: Callable[[], object]) -> None:
        """Call back whenever the socket is ready or has failed."""
        self._watched[sock.fileno()] = sock, callback
        self._poll.register(sock.fileno(), events)

    def close_socket(self, sock: _socket.socket) -> None:
        if self._watched.pop(sock.fileno(), None):
            self._poll.unregister(sock.fileno())
        sock.close()

    def wake(self) -> None:
        """End the loop's sleep. Any thread may call this."""
        with suppress(OSError):  # the loop is closed, or has not yet read earlier calls
            self._waker.send(b"\0")

    def call_soon_threadsafe(self, callback: Callable[[], object]) -> None:
        self.ready.append(callback)
        self.wake()

    def poll(self, until: float) -> None:
        # Each poll gives up the GIL, which a program that is in a long C call keeps for seconds.
        self._unpolled += len(self.ready)
        if self.ready and self._unpolled < _POLL_INTERVAL:
            return
        self._unpolled = 0
        timeout = 0 if self.ready else min(max(until - self.time(), 0), _MAX_SLEEP)
        self.busy.release()
        try:
            events = self._poll.poll(timeout * 1000)
        finally:
            if not self.busy.acquire(timeout=1):  # a fork was interrupted
                self.busy = thread.RLock()
                self.busy.acquire()
        for descriptor, _ in events:
            self.ready.append(self._watched[descriptor][1])

    def report(self, error: Exception) -> None:
        warn("unexpected error in the background thread", error=error)

    def close(self) -> None:
        for sock in self.sockets:
            sock.close()
        self.busy.release()
