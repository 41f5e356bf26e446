"""Decides when a lock is lost and when it is renewed. It does no I/O."""

import math
import os
import random
import sys
from collections.abc import Callable, Iterable
from dataclasses import replace

from ._errors import LossReason, LostError
from ._protocol import Claim, Term
from ._unpatched import time

# Acquisitions with one request id would share a grant. Tests often seed `random` or mock `secrets` and `os.urandom`.
_random = random.SystemRandom()

_EXPLANATIONS: dict[LossReason, str] = {
    "expired": "it was not renewed in time",
    "gone": "the store no longer has it",
    "taken": "another owner holds the key",
    "closed": "the client was closed",
    "forked": "it belongs to the parent process",
}


def now() -> float:
    """Read a monotonic clock. On Linux it includes the time that the machine was suspended."""
    if sys.platform == "linux":
        return time.clock_gettime(time.CLOCK_BOOTTIME)
    return time.monotonic()


def backoff(failures: int, jitter: float) -> float:
    """Return the pause after consecutive failures: from 50 ms to 500 ms, less up to a half of jitter."""
    return min(0.05 * (1 << min(failures - 1, 4)), 0.5) * (1 - jitter / 2)


def spread(asked: float, jitter: float) -> float:
    """Add up to a half to the pause that a server has asked for, so that its clients do not return together."""
    return asked * (1 + jitter / 2)


class Lease:
    """One acquisition, from its request to its end.

    Any thread may read it and end it. It has no mutex, so a signal handler or a forked child cannot deadlock on it.
    """

    def __init__(self, claim: Claim, clock: Callable[[], float], block: object = None) -> None:
        self.claim = claim
        self.block = block  # the thread or task whose `with` block holds the lock, if any
        self.created = clock()
        self.request_id = f"{_random.getrandbits(128):032x}"
        self.owner, self.token = "", 0
        self.stored = False  # the store may have a ticket or a grant
        self.in_flight = False  # a node may still be working on a request for it
        self.deadline = math.inf
        self.hold_until = -math.inf  # the end of the minimum hold, before which it must not be released
        self.finished = False  # its tick has been run, so its key is kept for the window instead of being released
        self.renew_at = self.batch_at = math.inf  # when a renewal is due, and from when it may join a batch
        self.span = claim.ttl  # the usable length of the latest term
        self.failures = 0  # of renewals, in a row
        self.failure = ""  # of the latest renewal
        self.release_failure = ""  # of the latest attempt to release or withdraw it
        self.on_loss: Callable[[], object] = lambda: None
        # Returns None once the program has dropped the lock's block, as when an interrupt has skipped its `__exit__`.
        self.manager: Callable[[], object] = lambda: True
        self._clock, self._pid = clock, os.getpid()
        self._ends: list[LossReason] = []  # the first one counts

    def start(self, owner: str, token: int, sent: float, term: Term) -> bool:
        """Apply a grant whose request was sent at `sent`. Return false if it has already expired."""
        deadline = self._plan(sent, term)
        if deadline <= self._clock():
            return False
        self.owner, self.token, self.deadline = owner, token, deadline
        return True

    def adopt(self, attempt: "Lease") -> None:
        """Take over the grant of another lease, which then has nothing to release. Raise LostError if it is lost."""
        if loss := attempt.loss():
            raise loss
        self.claim = replace(self.claim, key=attempt.claim.key)
        self.owner, self.token = attempt.owner, attempt.token
        self.deadline = self._plan(attempt.deadline - attempt.span, Term(attempt.span, attempt.span))
        self.stored, attempt.stored = True, False

    def renewed(self, sent: float, term: Term) -> None:
        """Apply a renewal. It never shortens the lease, and never revives one that has ended."""
        if self.remaining() > 0:
            self.deadline = max(self.deadline, self._plan(sent, term))
            self.failures, self.failure = 0, ""

    def bring_forward(self, jitter: float) -> None:
        """Renew up to a quarter of the interval early, so that clients that started together drift apart."""
        self.renew_at -= self.span / 12 * jitter
        self.batch_at -= self.span / 12 * jitter

    def renewal_failed(self, cause: str, asked: float, jitter: float) -> None:
        """Schedule the retry. Whatever pause a server has `asked` for, the retry comes before the deadline."""
        self.failures, self.failure = self.failures + 1, cause
        self.batch_at = self._clock()
        pause = max(min(backoff(self.failures, jitter), self.span / 12), spread(asked, jitter))
        self.renew_at = self.batch_at + min(pause, self.max_pause(self.batch_at))

    def max_pause(self, at: float) -> float:
        """Return the longest time from `at` to the next request. It leaves as much for that request."""
        return max((self.deadline - at) / 2, self.span / 60)

    def _plan(self, sent: float, term: Term) -> float:
        """Schedule the renewal after a third of the term, and return its deadline."""
        end = sent + term.valid_for
        self.span = min(term.ttl, term.valid_for)  # valid_for includes the time in the queue
        self.renew_at = end - self.span * 2 / 3
        self.batch_at = self.renew_at - self.span / 6
        if not self.claim.election:
            return end
        # A leader's grace period shrinks by up to half, to leave the renewal twice the time of this response.
        took = self._clock() - (end - self.span)
        grace = min(self.claim.ttl / 5, self.span / 4)
        return max(end - grace, min(self.renew_at + 2 * took, end - grace / 2))

    def remaining(self) -> float:
        """Return the time to the deadline, or 0 if the lease has ended."""
        left = self.deadline - self._clock()
        if left <= 0 and not self._ends:
            self._ends.append("expired")
        if not self.manager() and not self._ends:
            self.failure = "its context manager was dropped without an exit"
            self._ends.append("expired")  # a loss, because the program may still rely on the lock
        return 0 if self._ends or self.forked else left

    @property
    def forked(self) -> bool:
        return self._pid != os.getpid()

    def end(self, reason: LossReason) -> None:
        """End the lease, unless it has already ended or expired."""
        if self.remaining() > 0:
            self._ends.append(reason)

    def loss(self) -> LostError | None:
        """Return why the lease was lost, or None if it is held or was released in time."""
        if self.remaining() > 0:
            return None
        reason = self._ends[0] if self._ends else "forked"
        return None if reason == "released" else self.error(reason)

    def error(self, reason: LossReason) -> LostError:
        cause = f" ({self.failure})" if reason == "expired" and self.failure else ""
        message = f"lost the lock on {self.claim.key!r}: {_EXPLANATIONS[reason]}{cause}"
        return LostError(message, self.claim.key, self.token, reason)


def first_loss(leases: Iterable[Lease]) -> LostError | None:
    for lease in leases:
        if loss := lease.loss():
            return loss
    return None
