"""Finds the nodes of a URL and fails over between them."""

import copy
import itertools
import math
import random
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import TypeVar

from . import _protocol as protocol
from ._config import Config, Endpoint
from ._errors import DlmError, InvalidError, RateLimitedError, UnavailableError
from ._http import Node, Transport
from ._lease import backoff, spread
from ._loop import Event, Tasks, loop_time, sleep, wait
from ._running import RunningClock
from ._threads import warn

T = TypeVar("T")


RETRY_TIME = 10.0  # how long a new call tolerates an outage
_FIRST_WARNING = 3.0  # how long a call fails before it warns; an election takes less
_WARNING_INTERVAL = 60.0
_SURVEY_GRACE = 0.25  # how long the first call waits for other nodes once one has responded
_SURVEY_INTERVAL = 1.0  # the shortest time between two surveys, or two DNS lookups of a host
_MAX_SLOWNESS = 5.0  # the longest response time to which the timeouts adapt


class SilenceError(UnavailableError):
    """No node responded for a whole timeout."""


class Nodes:
    """Stays on one node until it fails, then takes the one whose last failure is the oldest."""

    def __init__(self, config: Config, transport: Transport) -> None:
        self.surveys, self.running = Tasks(), RunningClock()
        self.reached = False  # a daemon has responded, so the URL is right
        self.slowness = 0.0  # the recent response time; it rises at once, and falls by a quarter with each response
        self.token_offset = config.token_offset
        self._least_patience, self._transport = config.timeout, transport
        self._nodes: dict[Endpoint, list[Node]] = {endpoint: [] for endpoint in config.endpoints}
        self._all: list[Node] = []  # of all endpoints, without duplicates
        self._rank: dict[Node, float] = {}  # the lowest is used; the first survey gives negative ones
        self._sequence = itertools.count(1)
        self._clusters: dict[Node, str] = {}
        self._verified: set[Node] = set()  # they have been asked for their cluster since the last failure
        self._ready = Event()  # the first survey has ended
        self._surveyed = self._resolved = -math.inf
        self._surveying: set[Endpoint] = set()
        self._resolving: set[Endpoint] = set()
        self._unresolved: DlmError = UnavailableError("no host has been resolved yet", not_applied=True)

    @property
    def patience(self) -> float:
        """How long a node may take before another gets the same request."""
        return max(self._least_patience, 2 * self.slowness)

    @property
    def timeout(self) -> float:
        """How long all nodes may be silent before a call fails."""
        return max(RETRY_TIME, 2 * self.patience)

    async def connect(self) -> None:
        """Wait for the first survey, after which there is a node to pick."""
        if not self._ready.done() or not self._all:
            self._survey()
            timeout = self.timeout
            if not await self.running.wait([self._ready], timeout):
                self._ready.set()
                raise SilenceError(f"no node responded within {timeout:.3g}s", not_applied=True)
        if not self._all:
            raise copy.copy(self._unresolved)  # each call records its own outcome on it

    def pick(self, asked: list[Node]) -> Node:
        """Return the best of the nodes that have been sent a call least often."""
        node = min(self._all, key=lambda node: (asked.count(node), self._rank[node]))
        if asked:
            self._verified.discard(node)
        return node

    def close_idle(self, node: Node) -> None:
        self._transport.close_idle(node)

    def demote(self, node: Node) -> None:
        """Make the node the last choice. No other node is contacted until a call needs one."""
        self._rank[node] = next(self._sequence)
        self._verified.clear()
        if loop_time() >= self._resolved + _SURVEY_INTERVAL:
            self._resolved = loop_time()
            for endpoint in self._nodes.keys() - self._resolving:
                self._resolving.add(endpoint)
                self.surveys.start(self._resolve(endpoint))

    async def verify(self, node: Node, waiting: bool) -> str | None:
        """Refuse nodes that would each grant the same key. Return the node's cluster, if it has named one.

        A single node is asked only for a caller that is `waiting`, so that a free key costs one request.
        """
        if node not in self._verified and (waiting or len(self._all) > 1):
            with suppress(DlmError):  # a proxy may pass only LockService; a node that is down fails the call too
                await self._greet(node)
            self._verified.add(node)
            if self._in_minority(node):  # all of them may have been replaced
                self._survey()
                await wait(self.surveys)
        if self._in_minority(node) and self._majority() is None:
            await wait(self.surveys, self.patience)  # the nodes that are yet to respond may decide
        if not self._in_minority(node):
            return self._clusters.get(node)
        self._survey()
        if self._majority() is None:
            raise InvalidError(f"{' and '.join(map(str, self._by_cluster().values()))} belong to different clusters")
        raise UnavailableError(f"{node} is not in the cluster of most listed nodes", not_applied=True)

    def _in_minority(self, node: Node) -> bool:
        """Return whether the nodes are in several clusters, and this one is not in that of a majority."""
        if len(self._by_cluster()) <= 1:
            return False
        majority = self._majority()
        return majority is None or self._clusters.get(node) != majority

    def _majority(self) -> str | None:
        """Return the cluster that has more than half of the addresses.

        Those that have not responded count against each cluster. Otherwise two clients with the same URL could choose
        differently. An IP version that no node uses does not count, because a name such as localhost has both.
        """
        versions = {":" in node.address for node in self._all if node in self._clusters}
        clusters = [self._clusters.get(node) for node in self._all if (":" in node.address) in versions]
        total = len(clusters) + sum(not nodes for nodes in self._nodes.values())
        return next((cluster for cluster in clusters if cluster and clusters.count(cluster) > total / 2), None)

    def _by_cluster(self) -> dict[str, Node]:
        return {cluster: node for node in self._all if (cluster := self._clusters.get(node))}

    def _survey(self) -> None:
        """Resolve the hosts in the background, and ask each node for its cluster."""
        if loop_time() >= self._surveyed + _SURVEY_INTERVAL:
            self._surveyed = loop_time()
            if not self._surveying and not self._ready.done():
                self.surveys.start(self._ask_again())
            for endpoint in [endpoint for endpoint in self._nodes if endpoint not in self._surveying]:
                self._surveying.add(endpoint)
                self.surveys.start(self._survey_endpoint(endpoint))

    async def _survey_endpoint(self, endpoint: Endpoint) -> None:
        try:
            await self._resolve(endpoint)
            if len(self._nodes) > 1 or len(self._all) > 1:
                await wait([self.surveys.start(self._probe(node)) for node in self._nodes[endpoint]])
        finally:
            self._surveying.remove(endpoint)
            if not self._surveying:
                self._ready.set()

    async def _ask_again(self) -> None:
        """Repeat a request of the first survey while all nodes are silent, in case the network has dropped them."""
        for turn in itertools.count():
            if await self.running.wait([self._ready], self.patience * (1 << turn)):
                return
            if len(nodes := self._all) > 1:
                self.surveys.start(self._probe(nodes[turn % len(nodes)]))

    async def _resolve(self, endpoint: Endpoint) -> None:
        try:
            nodes = await self._transport.resolve(endpoint)
        except DlmError as error:
            self._unresolved = error  # the last addresses stay in use
            return
        finally:
            self._resolving.discard(endpoint)
        self._nodes[endpoint] = nodes
        self._all = list(dict.fromkeys(itertools.chain(*self._nodes.values())))
        for node in nodes:
            self._rank.setdefault(node, next(self._sequence))  # a node is not preferred until it has responded

    async def _probe(self, node: Node) -> None:
        greeting = self.surveys.start(self._greet(node))
        if not await self.running.wait([greeting], 2 * self.timeout):
            greeting.cancel()
            return
        with suppress(DlmError):
            merit = greeting.result()
            if not self._ready.done():
                # The order is random, so that the clients of a failed node spread over the others.
                self._rank[node] = random.random() - 1 - merit
                self.running.timer(_SURVEY_GRACE, self._ready.set)

    async def _greet(self, node: Node) -> int:
        cluster, merit = await self.post(node, "DriverService/Info", {}, protocol.node_info)
        if (previous := self._clusters.get(node)) and cluster != previous:
            warn("%s is no longer in the same cluster; a new one knows no earlier locks", node)
        self._clusters[node] = cluster
        self._verified.add(node)
        return merit

    async def post(
        self,
        node: Node,
        method: str,
        body: protocol.Body,
        parse: Callable[[protocol.Body], T],
        wait: float = 0,
        on_sent: Callable[[], None] = lambda: None,
    ) -> T:
        """Send one request, for which the daemon may `wait`. The daemon's tokens lack the URL's offset."""
        body = protocol.shift_tokens(body, -self.token_offset)
        began = self.running.now()
        response = await self._transport.post(node, method, body, on_sent, self.running.stalling)
        self.slowness = max(min(self.running.now() - began - wait, _MAX_SLOWNESS), self.slowness * 3 / 4)
        try:
            result = parse(protocol.shift_tokens(protocol.decode(response), self.token_offset))
        except DlmError as error:
            self.reached |= type(error) is not UnavailableError
            raise
        self.reached = True
        return result

    def asked_pause(self, error: Exception, failures: int) -> float:
        """Return the pause that a server has asked for. A node that fails cannot speak for those not yet tried."""
        if isinstance(error, RateLimitedError) or (isinstance(error, UnavailableError) and failures >= len(self._all)):
            return error.retry_after
        return 0

    async def retry(
        self,
        attempt: Callable[[], Awaitable[T]],
        budget: Callable[[], float],
        max_pause: Callable[[float], float] = lambda _: math.inf,
        end: float = math.inf,
    ) -> T:
        """Repeat an attempt until it is served.

        Give up when each node has failed, and either `budget()` of running time is spent or the time is `end`.
        `max_pause` limits a pause that begins at the given time, whatever a server asks for.
        """
        began, failures, old = self.running.now(), 0, 0
        warn_at = math.inf
        while True:
            try:
                return await attempt()
            except (UnavailableError, RateLimitedError, protocol.OldNodeError) as error:
                if not failures:  # a long poll may have taken seconds, and failed only at its end
                    warn_at = self.running.now() + (0 if isinstance(error, SilenceError) else _FIRST_WARNING)
                count, busy = max(len(self._all), 1), isinstance(error, RateLimitedError)
                # Silence has been hedged to the other nodes, and a busy node is not left.
                failures += count if busy or isinstance(error, SilenceError) else 1
                old = old + 1 if isinstance(error, protocol.OldNodeError) else 0
                now, left = loop_time(), began + budget() - self.running.now()
                longest = min(max_pause(now), max(end - now, 0))
                asked = min(self.asked_pause(error, failures), longest)
                if old >= count or (failures >= count and (asked >= left or now >= end)):
                    raise
                pause = backoff(failures // count, random.random()) if busy or failures % count == 0 else 0
                pause = min(max(pause, spread(asked, random.random())), longest, max(left, 0))
                if self.running.now() + pause >= warn_at:
                    warn_at = self.running.now() + _WARNING_INTERVAL
                    warn("retrying: %s", error)
                await sleep(pause)


class ClusterPin:
    """Keeps a waiter to the cluster in which it found the key held. A new one would grant the key at once."""

    def __init__(self, nodes: Nodes, key: str) -> None:
        self._nodes, self._key, self._cluster = nodes, key, ""

    async def verify(self, node: Node, waiting: bool = True) -> None:
        cluster = await self._nodes.verify(node, waiting)
        if cluster is None or not waiting:
            return
        self._cluster = self._cluster or cluster
        if cluster == self._cluster:
            return
        if not cluster:  # it may be about to join the right one
            raise UnavailableError("the node is in no cluster", not_applied=True)
        raise InvalidError(f"{node} is not in the cluster in which {self._key!r} was held")
