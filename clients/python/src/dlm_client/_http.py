"""Resolves hosts and sends single HTTP requests. It never retries, redirects or uses a proxy."""

import asyncio
import socket
import ssl
import threading
from collections.abc import Mapping
from concurrent.futures import Future
from typing import NamedTuple, Protocol

import httpx

from ._config import Config, Endpoint
from ._errors import UnavailableError, UnsupportedError
from ._protocol import Body

_MAX_IDLE = 192  # above the session's number of concurrent requests, or a crowd of waiters would keep reconnecting


class Node(NamedTuple):
    """One address of an endpoint. `name` is for the Host header and the certificate."""

    address: str
    port: int
    name: str

    def __str__(self) -> str:
        return f"[{self.address}]:{self.port}" if ":" in self.address else f"{self.address}:{self.port}"


class Transport(Protocol):
    async def resolve(self, endpoint: Endpoint) -> list[Node]: ...
    async def post(self, node: Node, method: str, body: Body, timeout: float) -> tuple[int, bytes]: ...
    async def close_idle(self, node: Node | None = None) -> None: ...


class _Stream(Protocol):
    async def aclose(self) -> None: ...


class Http:
    """Gives each request a connection of its own, so a renewal never queues behind a waiter."""

    def __init__(self, config: Config) -> None:
        self._config = config
        self._idle: list[tuple[Node, ssl.SSLContext, httpx.AsyncHTTPTransport]] = []
        self._unused_context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)  # httpx would load the system's CAs

    async def resolve(self, endpoint: Endpoint) -> list[Node]:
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

    async def post(self, node: Node, method: str, body: Body, timeout: float) -> tuple[int, bytes]:
        config, streams, sent = self._config, list[_Stream](), False

        async def trace(event: str, info: Mapping[str, _Stream]) -> None:
            nonlocal sent
            sent = sent or event.startswith("http11.send")
            if event == "connection.connect_tcp.complete":
                streams.append(info["return_value"])

        headers = {"Host": str(node._replace(address=node.name))}
        if token := config.token():
            headers["Authorization"] = f"Bearer {token}"
        url = f"{'https' if config.tls else 'http'}://{node}{config.path}/dlm.v1.{method}"
        backstop = httpx.Timeout(2 * timeout).as_dict()  # older versions of anyio can swallow a cancellation
        extensions = {"sni_hostname": config.server_name or node.name, "trace": trace, "timeout": backstop}
        context = config.tls() if config.tls else self._unused_context
        connection, reusable = self._take(node, context), False
        try:
            request = httpx.Request("POST", url, headers=headers, json=body, extensions=extensions)
            async with asyncio.timeout(timeout):
                response = await connection.handle_async_request(request)
                content = await response.aread()
            reusable = True
        except TimeoutError:
            raise UnavailableError(f"no response within {timeout:.3g}s", not_applied=not sent) from None
        except (httpx.HTTPError, httpx.InvalidURL, OSError, ValueError) as error:
            raise UnavailableError(_describe(error), not_applied=not sent) from None
        finally:
            if not reusable:
                for stream in (connection, *streams):  # httpx leaves a socket open if its TLS handshake is cancelled
                    await stream.aclose()
        self._idle.append((node, context, connection))
        if len(self._idle) > _MAX_IDLE:
            await self._idle.pop(0)[2].aclose()
        return response.status_code, content

    def _take(self, node: Node, context: ssl.SSLContext) -> httpx.AsyncHTTPTransport:
        for i in reversed(range(len(self._idle))):
            if self._idle[i][:2] == (node, context):
                return self._idle.pop(i)[2]
        return httpx.AsyncHTTPTransport(verify=context, trust_env=False, limits=httpx.Limits(keepalive_expiry=30))

    async def close_idle(self, node: Node | None = None) -> None:
        while idle := next((idle for idle in self._idle if node in (None, idle[0])), None):
            self._idle.remove(idle)
            await idle[2].aclose()


def _describe(error: BaseException) -> str:
    """Return the innermost cause, as httpx's own errors often have no text."""
    text = str(error) or "the connection was closed"
    while cause := error.__cause__ or error.__context__:
        error = cause
        if isinstance(error, OSError) and not isinstance(error, ssl.SSLWantReadError):
            text = str(error) or text
    return text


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
