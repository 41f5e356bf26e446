"""Waits for one grant."""

# Evaluating a generic annotation imports a module, which fails while the interpreter shuts down.
from __future__ import annotations

import math
from weakref import WeakValueDictionary

from . import _protocol as protocol
from ._errors import (
    DlmError,
    HeldError,
    InvalidError,
    LostError,
    PermissionDeniedError,
    QuotaExceededError,
    UnauthenticatedError,
    UnavailableError,
)
from ._http import Node
from ._lease import Lease
from ._loop import CancelledError, Event, Future, Semaphore, Task, Tasks, loop_time, sleep, wait
from ._nodes import RETRY_TIME, ClusterPin, Nodes
from ._race import Call, Race, Request, Window
from ._running import RunningClock
from ._threads import warn
from ._ticket import Ticket

_LONG_POLL = 2.0
_SHORT_POLL = 0.001  # joins the queue or keeps the place, and returns at once
_MAX_LONG_POLLS = 128
_MAX_LONG_POLLS_PER_KEY = 32  # waiters further back are not granted soon, and move up as the others are
_MAX_LATE_GRANTS = 5
_MIN_CLAIM_TIME = 0.5  # leaves time for a round trip, however short a minimum hold is
_TOKEN_LIMIT = 1 << 53

_Grant = tuple[float, str, int, protocol.Term]  # when its request was sent, the owner, the token and the term


class Lanes:
    """What a client's acquisitions share. The limits leave file descriptors and CPU time for renewals."""

    def __init__(self, running: RunningClock, renewals: Tasks) -> None:
        self._running, self._renewals = running, renewals
        self.arrivals, self.confirmations = Window(32), Window(_MAX_LONG_POLLS)
        self.short_polls, self.long_polls = Window(16), Window(_MAX_LONG_POLLS)
        self._turn = Semaphore(1)
        self._slots = Semaphore(_MAX_LONG_POLLS)
        self._slots_by_key: WeakValueDictionary[str, Semaphore] = WeakValueDictionary()

    async def take_turn(self) -> None:
        """Start polls one at a time. That keeps each pass of a busy loop short, and a renewal needs several passes."""
        async with self._turn:
            await sleep(0)
            # In a stalled program each system call can cost seconds, so renewals go first.
            while self._running.stalling and self._renewals:
                await wait(self._renewals, timeout=1)

    async def hold_slot(self, key: str, admitted: Event) -> None:
        """Admit the oldest waiters to long polls, until this is cancelled. The others make short polls."""
        async with self._slots_by_key.setdefault(key, Semaphore(_MAX_LONG_POLLS_PER_KEY)), self._slots:
            admitted.set()
            await Future()


class Acquisition:
    """One request for a lock. All its calls carry the same request id, so each can be repeated on any node."""

    def __init__(self, nodes: Nodes, lanes: Lanes, lease: Lease, end: float) -> None:
        """The wait lasts until `end`."""
        self._nodes, self._lanes, self._lease, self._claim = nodes, lanes, lease, lease.claim
        self._end = end
        self._ticket, self._window = Ticket(), lanes.arrivals
        self._slot = Tasks()  # holds the place in the line for long polls
        self._admitted: Event | None = None
        self._queued = False  # a call has asked for a place in the queue
        self._position = 0
        self._pin = ClusterPin(nodes, lease.claim.key)
        self._wait_ends = 0.0  # when the wait of the latest call ends at the daemon, at the earliest
        self._asked = False  # a call has ended
        self._lapsed = False  # a provisional grant lapsed before its confirmation

    @property
    def _direct(self) -> bool:
        """Whether to ask with TryLock, which grants the whole TTL in one call, but takes no place in the queue.

        The first call does, so that a free key costs one request. After a failure a provisional grant is safer,
        because it soon expires if nobody receives it.
        """
        return not self._asked or self._lapsed

    async def run(self) -> None:
        await (self._claim_tick() if self._claim.min_hold else self._acquire())

    async def _claim_tick(self) -> None:
        """Give up after two thirds of the minimum hold. Later, the key may be free because another run is over.

        The limit is in real time, and counts from the call: a stall of the program does not stop the other's hold.
        """
        limit = max(self._claim.min_hold * 2 / 3, _MIN_CLAIM_TIME)
        cutoff, attempt = self._lease.created + limit, Task(self._acquire())
        try:
            if await wait([attempt], cutoff - loop_time()):
                attempt.result()
        finally:
            attempt.cancel()
        if not attempt.done() or loop_time() > cutoff:
            why = f"it was not locked within {limit:.3g}s, so another process may have run the job"
            raise UnavailableError(f"skipped {self._claim.key!r}: {why}")
        self._lease.hold_until = loop_time() + self._claim.min_hold

    async def _acquire(self) -> None:
        claim, late = self._claim, 0
        end = self._end if claim.wait else math.inf
        try:
            while late < _MAX_LATE_GRANTS:
                try:
                    if await self._nodes.retry(self._attempt, self._budget, self._ticket.max_pause, end):
                        return
                    late += 1
                except protocol.StillHeldError as held:
                    if loop_time() >= self._end:
                        why = protocol.shift_quoted_token(str(held), self._nodes.token_offset)
                        message = f"cannot lock {claim.key!r}: {why}"
                        raise HeldError(message, claim.key, held.holder, held.remaining) from None
                    self._lapsed = False
                    if self._queued:
                        await self._await_turn(held)
                except (UnauthenticatedError, PermissionDeniedError, QuotaExceededError) as error:
                    if loop_time() >= self._end or not claim.election:
                        raise
                    warn("still campaigning for %r: %s", claim.key, error)
                    await sleep(min(_LONG_POLL, self._end - loop_time(), self._ticket.max_pause(loop_time())))
            raise UnavailableError(f"each grant of {claim.key!r} expired before it arrived; raise the ttl")
        finally:
            self._slot.cancel()

    def _budget(self) -> float:
        """A wait outlasts an outage, but not an address at which no daemon has responded."""
        return math.inf if self._claim.wait and (self._claim.election or self._nodes.reached) else RETRY_TIME

    async def _await_turn(self, held: protocol.StillHeldError) -> None:
        """Record the ticket. Wait until this request may make long polls, or until its next short poll is due."""
        now = loop_time()
        self._ticket.refreshed(min(now, self._wait_ends), held.resume_within)
        # A waiter that has lost its place leaves its long polls to those that are now ahead of it.
        if not self._admitted or held.position > self._position + _MAX_LONG_POLLS_PER_KEY:
            self._slot.cancel()
            self._admitted = Event()
            self._slot.start(self._lanes.hold_slot(self._claim.key, self._admitted))
        self._position = held.position
        if not self._admitted.done():
            pause = min(max(held.position, 1), self._ticket.poll_time(now), self._end - now)
            await wait([self._admitted], timeout=pause)
        self._window = self._lanes.long_polls if self._admitted.done() else self._lanes.short_polls

    async def _attempt(self) -> bool:
        """Ask once. Return false if a grant expired before it could be used."""
        lease, claim = self._lease, self._claim
        sent, owner, token, term = await self._ask()
        if self._nodes.token_offset and token >= _TOKEN_LIMIT:
            raise InvalidError(f"with token_offset, the token {token} reaches 2^53; lower token_offset")
        valid_until, provisional = sent + term.valid_for, term.ttl < round(claim.ttl, 3)
        if provisional or valid_until - loop_time() < claim.ttl / 2:

            def prepare(_: bool) -> Request[tuple[float, protocol.Term]]:
                now = loop_time()
                return Request(claim.extend(owner, token), lambda body: (now, protocol.term(body)))

            try:
                sent, term = await Race(self._nodes, self._lanes.confirmations, Call("Extend", prepare)).run()
            except LostError:
                self._lapsed = provisional and loop_time() >= valid_until
                return False
        return lease.start(owner, token, sent, term)

    async def _ask(self) -> _Grant:
        await self._lanes.take_turn()
        lease, stored = self._lease, self._lease.stored
        self._wait_ends = math.inf
        call = Call("TryLock" if self._direct else "Acquire", self._prepare, self._max_pause, verify=self._verify)
        race = Race(self._nodes, self._window, call)
        try:
            grant = await race.run()
        except DlmError as error:
            lease.in_flight = race.in_doubt
            lease.stored = stored or race.in_doubt or (isinstance(error, HeldError) and self._queued)
            raise
        finally:
            self._asked = True
        lease.in_flight = False
        return grant

    async def _verify(self, node: Node) -> None:
        await self._pin.verify(node, waiting=self._admitted is not None)

    def _max_pause(self, _: float) -> float:
        return max(self._ticket.patience, 2 * self._nodes.slowness)

    def _prepare(self, hedge: bool) -> Request[_Grant]:
        lease, claim, now = self._lease, self._claim, loop_time()
        if not lease.remaining():  # its id may have been withdrawn
            raise CancelledError
        # A hedge shows at once whether its node works.
        long = self._window is self._lanes.long_polls and not hedge
        longest = min(_LONG_POLL, self._end - now, self._ticket.poll_time(now)) if long else 0
        wait = max(longest, _SHORT_POLL) if claim.wait and not self._direct else 0
        lease.stored = lease.in_flight = True
        self._queued |= wait > 0
        self._wait_ends = min(self._wait_ends, now + wait)
        body = claim.try_lock(lease.request_id) if self._direct else claim.acquire(lease.request_id, wait)
        return Request(body, lambda response: (now, *protocol.grant(response)), wait)
