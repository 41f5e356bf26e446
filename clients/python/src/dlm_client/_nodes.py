"""Finds the nodes of a URL and fails over between them."""

import asyncio
import itertools
import logging
import math
import threading
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from typing import TypeVar

from . import _protocol as protocol
from ._config import Config, Endpoint
from ._errors import DlmError, InvalidError, RateLimitedError, UnauthenticatedError, UnavailableError
from ._http import Node, Transport
from ._lease import backoff

T = TypeVar("T")

_log = logging.getLogger("dlm_client")

RETRY_TIME = 10.0  # how long a new call tolerates an outage
_SURVEY_GRACE = 0.25  # how long the first call waits for other nodes once one has responded
_SURVEY_INTERVAL = 1.0


def warn(message: str, *args: object) -> None:
    """Log on another thread, because a handler can block, or an interrupted caller can have left it locked."""
    with suppress(RuntimeError):  # no thread can be started
        threading.Thread(target=_log.warning, args=(message, *args), name="dlm-log", daemon=True).start()


def loop_time() -> float:
    return asyncio.get_running_loop().time()


class Tasks(set[asyncio.Task[object]]):
    """The running tasks of one kind. The event loop alone would not keep them from being collected."""

    def start(self, work: Coroutine[object, object, T]) -> asyncio.Task[T]:
        task = asyncio.create_task(work)
        self.add(task)
        task.add_done_callback(self.discard)
        return task

    def cancel(self) -> None:
        for task in self:
            task.cancel()


class Nodes:
    """Stays on one node until it fails, then takes the one whose last failure is the oldest."""

    def __init__(self, config: Config, transport: Transport) -> None:
        self.timeout, self.surveys, self._transport = config.timeout, Tasks(), transport
        self._nodes: dict[Endpoint, list[Node]] = {endpoint: [] for endpoint in config.endpoints}
        self._failed: dict[Node, int] = {}
        self.reached = False  # a daemon has responded, so the URL is right
        self._sequence = itertools.count(1)
        self._clusters: dict[Node, str] = {}
        self._ready, self._surveyed = asyncio.Event(), -math.inf
        self._surveying: set[Endpoint] = set()
        self._unresolved: DlmError = UnavailableError("no host has been resolved yet", not_applied=True)

    def _all(self) -> list[Node]:
        return list(dict.fromkeys(itertools.chain(*self._nodes.values())))

    async def pick(self) -> Node:
        if not self._ready.is_set() or not self._all():
            self._survey()
            with suppress(TimeoutError):
                async with asyncio.timeout(self.timeout):
                    await self._ready.wait()
            self._ready.set()
        if not self._all():
            raise self._unresolved.with_traceback(None)
        return min(self._all(), key=lambda node: self._failed.get(node, 0))

    def demote(self, node: Node) -> None:
        self._failed[node] = next(self._sequence)
        self._survey()

    def check_one_cluster(self) -> None:
        """Refuse nodes that would each grant the same key."""
        clusters = {cluster: node for node in self._all() if (cluster := self._clusters.get(node))}
        if len(clusters) > 1:
            self._survey()
            raise InvalidError(f"{' and '.join(map(str, clusters.values()))} belong to different clusters")

    def _survey(self) -> None:
        """Resolve the hosts again in the background, and ask each node for its cluster."""
        if loop_time() >= self._surveyed + _SURVEY_INTERVAL:
            self._surveyed = loop_time()
            for endpoint in [endpoint for endpoint in self._nodes if endpoint not in self._surveying]:
                self._surveying.add(endpoint)
                self.surveys.start(self._survey_endpoint(endpoint))

    async def _survey_endpoint(self, endpoint: Endpoint) -> None:
        try:
            nodes = self._nodes[endpoint] = await self._transport.resolve(endpoint)
            if len(self._nodes) > 1 or len(nodes) > 1:
                await asyncio.gather(*map(self._greet, nodes))
        except DlmError as error:
            self._unresolved = error
        finally:
            self._surveying.remove(endpoint)
            if not self._surveying:
                self._ready.set()

    async def _greet(self, node: Node) -> None:
        new = node not in self._failed
        rank = self._failed.setdefault(node, next(self._sequence))  # a node is not preferred until it has responded
        with suppress(DlmError):
            response = await self._transport.post(node, "DriverService/Info", {}, self.timeout)
            self._clusters[node] = protocol.cluster_id(protocol.decode(*response))
            if new and self._failed[node] == rank and not self._ready.is_set():
                self._failed[node] = 0
            asyncio.get_running_loop().call_later(_SURVEY_GRACE, self._ready.set)

    async def call(
        self, node: Node, method: str, body: protocol.Body, parse: Callable[[protocol.Body], T], wait: float = 0
    ) -> T:
        """Send one request, to which the node may take `wait` longer than the timeout to respond."""
        try:
            response = await self._transport.post(node, f"LockService/{method}", body, wait + self.timeout)
            result = parse(protocol.decode(*response))
        except DlmError as error:
            if type(error) is not UnavailableError:
                self.reached = True
            if isinstance(error, UnavailableError | UnauthenticatedError | protocol.OldNodeError):
                error.args = (f"{node}: {error}",)
                self.demote(node)
                await self._transport.close_idle(node)  # they may be just as dead
            raise
        self.reached = True
        return result

    async def retry(self, attempt: Callable[[], Awaitable[T]], until: float) -> T:
        """Repeat an attempt until it is served, or until the given time has passed and each node has failed."""
        failures = old = 0
        while True:
            try:
                return await attempt()
            except (UnavailableError, RateLimitedError, protocol.OldNodeError) as error:
                failures, count = failures + 1, max(len(self._all()), 1)
                old = old + 1 if isinstance(error, protocol.OldNodeError) else 0
                if old >= count or (failures >= count and loop_time() >= until):
                    raise
                if failures == 10 * count:
                    warn("retrying: %s", error)
                if failures % count == 0 or isinstance(error, RateLimitedError):
                    await asyncio.sleep(min(backoff(math.ceil(failures / count)), max(until - loop_time(), 0)))
