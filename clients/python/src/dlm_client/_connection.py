"""One HTTP/1.1 connection.

It makes few system calls. Each gives up the GIL, and a program that is in a long C call keeps it for seconds.
"""

import asyncio
from typing import cast

import h11

from ._protocol import Response


class Connection(asyncio.Protocol):
    def __init__(self) -> None:
        self._parser = h11.Connection(h11.CLIENT)
        self._changed = asyncio.Event()  # something has arrived that the parser has not seen
        self._end: Exception | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)

    def data_received(self, data: bytes) -> None:
        self._parser.receive_data(data)
        self._changed.set()

    def connection_lost(self, exc: Exception | None) -> None:
        self._end = exc or ConnectionError("the connection was closed")
        self._parser.receive_data(b"")
        self._changed.set()

    @property
    def reusable(self) -> bool:
        idle = self._parser.our_state is h11.IDLE and not self._parser.trailing_data[0]
        return idle and not self._transport.is_closing() and not self._end

    def close(self) -> None:
        self._transport.abort()

    async def post(self, path: str, headers: list[tuple[str, str]], content: bytes) -> Response:
        """Raise OSError or h11.ProtocolError if the connection fails."""
        head = h11.Request(method="POST", target=path, headers=[*headers, ("Content-Length", str(len(content)))])
        parts = self._parser.send(head), self._parser.send(h11.Data(content)), self._parser.send(h11.EndOfMessage())
        self._transport.write(b"".join(parts))
        status, retry_after, chunks = 0, b"", list[bytes]()
        while not isinstance(event := await self._next_event(), h11.EndOfMessage):
            if isinstance(event, h11.Response):
                status, retry_after = event.status_code, dict(event.headers).get(b"retry-after", b"")
            elif isinstance(event, h11.Data):
                chunks.append(event.data)
        if self._parser.our_state is h11.DONE and self._parser.their_state is h11.DONE:
            self._parser.start_next_cycle()
        return Response(status, b"".join(chunks), retry_after.decode("latin-1"))

    async def _next_event(self) -> h11.Event:
        while True:
            self._changed.clear()
            try:
                event = self._parser.next_event()
            except h11.RemoteProtocolError as error:
                raise self._end or error from None
            if isinstance(event, h11.Event):
                return event
            await self._changed.wait()
