"""Sends one HTTP request on a connection, and reads its response."""

import zlib
from collections.abc import Iterator

import h11

from ._connection import Connection
from ._protocol import Response

_MAX_HEAD = 64 << 10
_MAX_BODY = 64 << 20  # as it is sent, and after decompression
_GZIP = zlib.MAX_WBITS + 16
_RAW_DEFLATE = -zlib.MAX_WBITS


async def exchange(connection: Connection, path: str, headers: dict[str, str], body: bytes) -> tuple[Response, bool]:
    """Also return whether the connection can take another request. Raise ValueError if the response is malformed."""
    parser = h11.Connection(h11.CLIENT, max_incomplete_event_size=_MAX_HEAD)
    fields = [*headers.items(), ("Content-Length", str(len(body)))]
    request = h11.Request(method="POST", target=path, headers=fields)
    connection.write(parser.send(request) + parser.send(h11.Data(body)) + parser.send(h11.EndOfMessage()))
    try:
        head, content = await _read(connection, parser)
        for coding in reversed(",".join(_values(head, b"content-encoding")).lower().split(",")):
            content = _decode(content, coding.strip())
    except (h11.RemoteProtocolError, zlib.error) as error:
        raise ValueError(f"the response is not valid HTTP: {error}") from None
    reusable = parser.their_state is h11.DONE and not parser.trailing_data[0]
    retry_after = next(_values(head, b"retry-after"), "")
    return Response(head.status_code, content, retry_after), reusable


async def _read(connection: Connection, parser: h11.Connection) -> tuple[h11.Response, bytes]:
    head = await _next_event(connection, parser)
    while not isinstance(head, h11.Response):  # skip informational responses
        head = await _next_event(connection, parser)
    content = bytearray()
    while isinstance(event := await _next_event(connection, parser), h11.Data):
        content += event.data
        _check_size(content)
    return head, bytes(content)


async def _next_event(connection: Connection, parser: h11.Connection) -> object:
    while (event := parser.next_event()) is h11.NEED_DATA:
        if connection.received:
            parser.receive_data(bytes(connection.received))
            connection.received.clear()
        elif connection.closed_by_peer and parser.their_state is h11.SEND_BODY:
            parser.receive_data(b"")  # this ends a body that has no length
        else:
            await connection.change()
    return event


def _values(head: h11.Response, name: bytes) -> Iterator[str]:
    return (value.decode("latin-1") for field, value in head.headers if field == name)


def _decode(content: bytes, coding: str) -> bytes:
    if not content or coding in ("", "identity"):
        return content
    if coding in ("gzip", "x-gzip"):
        return _inflate(content, _GZIP)
    if coding != "deflate":
        raise ValueError(f"the response has the Content-Encoding {coding[:20]!r}; only gzip and deflate are supported")
    try:
        return _inflate(content, zlib.MAX_WBITS)
    except zlib.error:  # some servers leave out the zlib header
        return _inflate(content, _RAW_DEFLATE)


def _inflate(content: bytes, wbits: int) -> bytes:
    inflated = bytearray()
    while content:  # gzip can have several members
        stream = zlib.decompressobj(wbits)
        inflated += stream.decompress(content, _MAX_BODY + 1 - len(inflated))
        _check_size(inflated)
        if not stream.eof:
            raise zlib.error("the compressed body is incomplete")
        content = stream.unused_data
    return bytes(inflated)


def _check_size(content: bytearray) -> None:
    if len(content) > _MAX_BODY:
        raise ValueError(f"the response is larger than {_MAX_BODY >> 20} MiB")
