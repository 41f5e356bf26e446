"""Resolves hosts and sends single HTTP requests. It never retries, redirects or uses a proxy."""

import asyncio
import ipaddress
import json
import socket
import ssl
import threading
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from typing import NamedTuple, Protocol

import h11

from ._config import Config, Endpoint
from ._connection import Connection
from ._errors import UnavailableError, UnsupportedError
from ._protocol import Body, Response
from ._running import loop_time

_MAX_IDLE = 192  # above the session's number of concurrent requests, or a crowd of waiters would keep reconnecting
_MAX_IDLE_TIME = 30.0  # less than a NAT gateway or a proxy is likely to allow
_HANDSHAKE_TIME = 86400.0  # asyncio needs a limit, and would count a stall of the program against it


class Node(NamedTuple):
    """One address of an endpoint. `name` is for the Host header and the certificate."""

    address: str
    port: int
    name: str

    def __str__(self) -> str:
        return f"[{self.address}]:{self.port}" if ":" in self.address else f"{self.address}:{self.port}"


class Transport(Protocol):
    async def resolve(self, endpoint: Endpoint) -> list[Node]: ...
    async def post(self, node: Node, method: str, body: Body, on_sent: Callable[[], None], hurry: bool) -> Response: ...
    def close_idle(self, node: Node | None = None) -> None: ...


class _Idle(NamedTuple):
    node: Node
    context: ssl.SSLContext | None
    connection: Connection
    since: float


class Http:
    """Gives each request a connection of its own, so a renewal never queues behind a waiter."""

    def __init__(self, config: Config) -> None:
        self._config = config
        self._idle: list[_Idle] = []
        self._credentials: tuple[str, ssl.SSLContext | None] | None = None  # as last read, unless they may be wrong

    async def resolve(self, endpoint: Endpoint) -> list[Node]:
        with suppress(ValueError):
            return [Node(str(ipaddress.IPv4Address(endpoint.host)), endpoint.port, endpoint.host)]
        result: Future[list[Node]] = Future()
        result.set_running_or_notify_cancel()

        def look_up() -> None:
            try:
                result.set_result(_look_up(endpoint))
            except ImportError:
                result.set_exception(UnsupportedError("an SRV name needs dnspython; install dlm-client[srv]"))
            except Exception as error:
                result.set_exception(UnavailableError(f"cannot resolve {endpoint.host}: {error}", not_applied=True))

        # An executor would refuse work once the main thread has returned, and a hung lookup would delay the exit.
        threading.Thread(target=look_up, name="dlm-resolver", daemon=True).start()
        return await asyncio.wrap_future(result)

    async def post(self, node: Node, method: str, body: Body, on_sent: Callable[[], None], hurry: bool) -> Response:
        """Send a request. It has no timeout; a cancellation closes its connection.

        With `hurry`, the token and TLS files are read again only after a failure, because reading a file gives up the
        GIL about ten times.
        """
        config = self._config
        if hurry and self._credentials:
            response = await self._post(node, method, body, on_sent, *self._credentials)
            if response.status != 401:
                return response
        self._credentials = config.token(), config.tls() if config.tls else None
        return await self._post(node, method, body, on_sent, *self._credentials)

    async def _post(
        self,
        node: Node,
        method: str,
        body: Body,
        on_sent: Callable[[], None],
        token: str,
        context: ssl.SSLContext | None,
    ) -> Response:
        headers = [("Host", str(node._replace(address=node.name))), ("Content-Type", "application/json")]
        if token:
            headers.append(("Authorization", f"Bearer {token}"))
        connection = None
        try:
            connection = self._take(node, context) or await self._connect(node, context)
            on_sent()
            return await connection.post(f"{self._config.path}/dlm.v1.{method}", headers, json.dumps(body).encode())
        except (h11.ProtocolError, OSError, ValueError) as error:
            self._credentials = None
            self.close_idle(node)  # they may be just as dead
            message = str(error) or "the connection was closed"
            if context and not connection and isinstance(error, ConnectionResetError):
                message += " during the TLS handshake; the node is busy, or at max-connections"
            raise UnavailableError(message, not_applied=not connection) from None
        finally:
            if connection:
                self._keep(_Idle(node, context, connection, loop_time()))

    async def _connect(self, node: Node, context: ssl.SSLContext | None) -> Connection:
        _, connection = await asyncio.get_running_loop().create_connection(
            Connection,
            node.address,
            node.port,
            ssl=context,
            server_hostname=(self._config.server_name or node.name) if context else None,
            ssl_handshake_timeout=_HANDSHAKE_TIME if context else None,
        )
        return connection

    def _take(self, node: Node, context: ssl.SSLContext | None) -> Connection | None:
        for i in reversed(range(len(self._idle))):
            if self._idle[i][:2] == (node, context):
                idle = self._idle.pop(i)
                if idle.connection.reusable and loop_time() < idle.since + _MAX_IDLE_TIME:
                    return idle.connection
                idle.connection.close()
        return None

    def _keep(self, idle: _Idle) -> None:
        if not idle.connection.reusable:
            idle.connection.close()
            return
        self._idle.append(idle)
        if len(self._idle) > _MAX_IDLE:
            self._idle.pop(0).connection.close()

    def close_idle(self, node: Node | None = None) -> None:
        for idle in [idle for idle in self._idle if node in (None, idle.node)]:
            self._idle.remove(idle)
            idle.connection.close()


def _look_up(endpoint: Endpoint) -> list[Node]:
    name, hosts = endpoint.host, [(endpoint.host, endpoint.port)]
    if not endpoint.port:
        import dns.resolver

        # Certificates must name the configured domain, because DNS is not authenticated.
        name = name.partition("._tcp.")[2]
        records = sorted(dns.resolver.resolve(endpoint.host, "SRV", search=True), key=lambda record: record.priority)
        hosts = [(str(record.target), record.port) for record in records]
    nodes, failure = list[Node](), OSError("no DNS records")
    for host, port in hosts:
        try:
            addresses = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)
            nodes += [Node(str(address[4][0]), port, name.rstrip(".")) for address in addresses]
        except OSError as error:
            failure = error
    if not nodes:
        raise failure
    return nodes
