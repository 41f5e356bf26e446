"""Reads an HTTP/1.1 response. A general parser would take more CPU time than the rest of a call."""

import re
from functools import lru_cache

from ._connection import Connection
from ._protocol import Response

_MAX_HEAD = 65536
_STATUS_LINE = re.compile(r"HTTP/1\.([01]) ([0-9]{3})(?: .*)?")
_LINE_END, _HEAD_END = re.compile(rb"\r?\n"), re.compile(rb"\r?\n\r?\n")


async def read_response(connection: Connection) -> tuple[Response, bool]:
    """Also return whether the connection can take another request. Raise ValueError if the response is malformed."""
    status = 100
    while status < 200:  # skip informational responses
        persistent, status, headers = _parse_head(await _read_until(connection, _HEAD_END))
    if status in (204, 304):
        content = b""
    elif "transfer-encoding" in headers:
        if headers["transfer-encoding"].lower() != "chunked":
            raise ValueError("the response has an unknown Transfer-Encoding")
        content = await _read_chunks(connection)
    elif "content-length" in headers:
        content = await _read(connection, _length(headers["content-length"], 10))
    else:
        content, persistent = await _read_rest(connection), False
    return Response(status, content, headers.get("retry-after", "")), persistent


@lru_cache(maxsize=16)  # within a second, a node's responses have few different heads
def _parse_head(head: str) -> tuple[bool, int, dict[str, str]]:
    first, *lines = head.split("\n")
    if not (match := _STATUS_LINE.fullmatch(first.rstrip())):
        raise ValueError("the response is not HTTP/1.1")
    headers: dict[str, str] = {}
    for line in lines:
        name, _, value = line.partition(":")
        name, value = name.lower(), value.strip()
        headers[name] = value if headers.get(name, value) == value else f"{headers[name]}, {value}"
    return match[1] == "1" and "close" not in headers.get("connection", "").lower(), int(match[2]), headers


def _length(text: str, base: int) -> int:
    if not text.isalnum():  # int would accept a sign
        raise ValueError("the response has an invalid length")
    return int(text, base)


async def _read_until(connection: Connection, end: re.Pattern[bytes]) -> str:
    while not (match := end.search(connection.received)):
        if len(connection.received) > _MAX_HEAD:
            raise ValueError("the response's header is too long")
        await connection.change()
    text = connection.received[: match.start()].decode("latin-1")
    del connection.received[: match.end()]
    return text


async def _read(connection: Connection, length: int) -> bytes:
    while len(connection.received) < length:
        await connection.change()
    data = bytes(connection.received[:length])
    del connection.received[:length]
    return data


async def _read_chunks(connection: Connection) -> bytes:
    chunks = []
    while length := _length((await _read_until(connection, _LINE_END)).partition(";")[0].strip(), 16):
        chunks.append(await _read(connection, length))
        if await _read_until(connection, _LINE_END):
            raise ValueError("a chunk of the response is longer than it says")
    while await _read_until(connection, _LINE_END):  # skip the trailers
        pass
    return b"".join(chunks)


async def _read_rest(connection: Connection) -> bytes:
    while not connection.closed_by_peer:
        await connection.change()
    return bytes(connection.received)
