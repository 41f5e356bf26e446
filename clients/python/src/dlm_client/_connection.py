"""One TCP connection, with or without TLS.

It makes few system calls. Each gives up the GIL, and a program that is in a long C call keeps it for seconds.
"""

import _socket
import os
import socket
import ssl
from contextlib import suppress
from typing import cast

from ._loop import Event, get_running_loop
from ._poller import READ, WRITE, SocketLoop

_READ_SIZE = 65536


class Connection:
    """It reads all the time, and so notices a close while it is idle. Its methods raise OSError if it fails."""

    def __init__(self, address: str, port: int) -> None:
        self.received = bytearray()  # decrypted; the reader removes what it has used
        self.closed_by_peer = False  # in an orderly way
        self._loop, self._peer = cast(SocketLoop, get_running_loop()), (address, port)
        self._socket = _socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET)
        self._unsent = b""
        self._connected = False
        self._end: OSError | None = None
        self._changed: Event | None = None  # what the reader waits for
        self._tls: ssl.SSLObject | None = None

    @property
    def idle(self) -> bool:
        return not (self._end or self.received or self._unsent)

    async def open(self, context: ssl.SSLContext | None, name: str) -> None:
        self._loop.watch(self._socket, WRITE, self._on_ready)
        self._socket.setblocking(False)
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        with suppress(BlockingIOError):
            self._socket.connect(self._peer)
        while not self._connected:
            await self.change()
        if context:
            await self._shake_hands(context, name)

    async def _shake_hands(self, context: ssl.SSLContext, name: str) -> None:
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        tls = context.wrap_bio(self._incoming, self._outgoing, server_hostname=name)
        while True:
            self._incoming.write(self.received)
            self.received.clear()
            try:
                tls.do_handshake()
                break
            except ssl.SSLWantReadError:
                self._send(self._outgoing.read())
            await self.change()
        self._tls = tls  # the last message of the handshake is sent with the first request

    def write(self, data: bytes) -> None:
        if self._tls:
            self._tls.write(data)
            data = self._outgoing.read()
        self._send(data)

    async def change(self) -> None:
        """Wait until something may have arrived. Raise if nothing more can."""
        if self._end:
            raise self._end
        self._changed = Event()
        await self._changed

    def close(self) -> None:
        self._end = self._end or ConnectionError("the connection was closed")
        self._loop.close_socket(self._socket)

    def _send(self, data: bytes) -> None:
        if self._end:
            raise self._end
        self._unsent += data
        if self._unsent:
            with suppress(BlockingIOError):
                self._unsent = self._unsent[self._socket.send(self._unsent) :]
        self._loop.watch(self._socket, READ | WRITE if self._unsent else READ, self._on_ready)

    def _on_ready(self) -> None:
        if self._end:  # it was closed after the poll
            return
        try:
            if not self._connected:
                self._finish_connecting()
            else:
                self._receive()
            if self._unsent:
                self._send(b"")
        except OSError as error:
            self._end = error
            self.close()
        if self._changed:
            self._changed.set()

    def _finish_connecting(self) -> None:
        if code := self._socket.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR):
            raise OSError(code, os.strerror(code))
        self._connected = True
        self._loop.watch(self._socket, READ, self._on_ready)

    def _receive(self) -> None:
        try:
            data = self._socket.recv(_READ_SIZE)
        except BlockingIOError:
            return
        if data and not self._tls:
            self.received += data
            return
        if data and self._tls:
            self._incoming.write(data)
            if self._decrypt(self._tls):
                return
        self.closed_by_peer = True
        raise ConnectionResetError("the connection was closed")

    def _decrypt(self, tls: ssl.SSLObject) -> bool:
        """Return false if the peer has ended the TLS session."""
        with suppress(ssl.SSLWantReadError):
            while self._incoming.pending or tls.pending():
                if not (data := tls.read(_READ_SIZE)):
                    return False
                self.received += data
        return True
