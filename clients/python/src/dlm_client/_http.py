"""Resolves hosts and sends single HTTP requests. It never retries, redirects or uses a proxy."""

import _socket
import ipaddress
import json
import ssl
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import NamedTuple, Protocol, cast

from ._config import Config, Endpoint
from ._connection import Connection
from ._errors import UnavailableError, UnsupportedError
from ._exchange import exchange
from ._loop import Future, get_running_loop, loop_time
from ._poller import SocketLoop
from ._protocol import Body, Response
from ._threads import start_thread

_MAX_IDLE = 192  # above the session's number of concurrent requests, or a crowd of waiters would keep reconnecting
_MAX_IDLE_TIME = 30.0  # less than a NAT gateway or a proxy is likely to allow
_URGENT = "/Extend", "/Release"  # the methods that may take a holder's last connection
# Without Accept-Encoding, a proxy may choose any compression.
_HEADERS = {"User-Agent": "dlm-client-python", "Accept-Encoding": "identity", "Content-Type": "application/json"}


class Node(NamedTuple):
    """One address of an endpoint. `name` is for the Host header and the certificate."""

    address: str
    port: int
    name: str

    def __str__(self) -> str:
        return f"[{self.address}]:{self.port}" if ":" in self.address else f"{self.address}:{self.port}"

    def host_header(self, secure: bool) -> str:
        """Leave out the default port, because some proxies compare the header with their routes as text."""
        return str(self._replace(address=self.name)).removesuffix(":443" if secure else ":80")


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
    """Gives each request a connection of its own, so a renewal never queues behind a waiter.

    While locks are held, the last idle connection to a node is kept for them, because the node may accept no more.
    """

    def __init__(self, config: Config) -> None:
        self.holds_locks: Callable[[], bool] = lambda: False
        self._config = config
        self._idle: list[_Idle] = []
        self._credentials: tuple[str, ssl.SSLContext | None] | None = None  # as last read, unless they may be wrong

    async def resolve(self, endpoint: Endpoint) -> list[Node]:
        with suppress(ValueError):
            return [Node(str(ipaddress.IPv4Address(endpoint.host)), endpoint.port, endpoint.host)]
        loop = cast(SocketLoop, get_running_loop())
        result: Future[list[Node]] = Future()

        def look_up() -> None:
            try:
                settle = partial(result.set_result, _look_up(endpoint))
            except Exception as error:
                settle = partial(result.set_exception, _lookup_error(endpoint, error))
            loop.call_soon_threadsafe(settle)

        try:
            start_thread("dlm-resolver", look_up)
        except RuntimeError:  # as while the interpreter shuts down
            look_up()
        return await result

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
        path = f"{self._config.path}/dlm.v1.{method}"
        headers = {"Host": node.host_header(secure=bool(context)), **_HEADERS}
        if token:
            headers["Authorization"] = f"Bearer {token}"
        connection, reusable = None, False
        reserved = int(self.holds_locks() and not method.endswith(_URGENT))
        reused = self._take(node, context, reserved)
        try:
            connection = reused or await self._connect(node, context)
            on_sent()
            response, reusable = await exchange(connection, path, headers, json.dumps(body).encode())
            return response
        except (OSError, ValueError) as error:
            self._credentials = None
            if reused:
                self.close_idle(node)  # they may be just as dead
            message = str(error)
            if context and not connection and isinstance(error, ConnectionResetError):
                message += " during the TLS handshake; the node is busy, or at max-connections"
            raise UnavailableError(message, not_applied=not connection) from None
        finally:
            if connection and reusable and connection.idle:
                self._keep(_Idle(node, context, connection, loop_time()))
            elif connection:
                connection.close()

    async def _connect(self, node: Node, context: ssl.SSLContext | None) -> Connection:
        connection = Connection(node.address, node.port)
        try:
            await connection.open(context, self._config.server_name or node.name)
        except BaseException:
            connection.close()
            raise
        return connection

    def _take(self, node: Node, context: ssl.SSLContext | None, reserved: int) -> Connection | None:
        """Return the newest idle connection, apart from the `reserved` newest."""
        for i in reversed(range(len(self._idle))):
            idle = self._idle[i]
            if idle[:2] != (node, context):
                continue
            if not idle.connection.idle or loop_time() >= idle.since + _MAX_IDLE_TIME:
                self._idle.pop(i).connection.close()
            elif reserved:
                reserved -= 1
            else:
                return self._idle.pop(i).connection
        return None

    def _keep(self, idle: _Idle) -> None:
        self._idle.append(idle)
        if len(self._idle) > _MAX_IDLE:
            self._idle.pop(0).connection.close()

    def close_idle(self, node: Node | None = None) -> None:
        for idle in [idle for idle in self._idle if node in (None, idle.node)]:
            self._idle.remove(idle)
            idle.connection.close()


def _lookup_error(endpoint: Endpoint, error: Exception) -> Exception:
    if isinstance(error, ImportError):
        return UnsupportedError("an SRV name needs dnspython; install dlm-client[srv]")
    return UnavailableError(f"cannot resolve {endpoint.host}: {error}", not_applied=True)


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
            addresses = _socket.getaddrinfo(host, port, 0, _socket.SOCK_STREAM)  # tools replace that of `socket`
            nodes += [Node(str(address[4][0]), port, name.rstrip(".")) for address in addresses]
        except OSError as error:
            failure = error
    if not nodes:
        raise failure
    return nodes
