"""Decides how soon a waiter must call again to keep its place in the queue. It does no I/O and reads no clock."""

import math


class Ticket:
    def __init__(self) -> None:
        self._lapses_at = math.inf
        self._allowed = math.inf  # the time that the daemon's last response allowed

    def refreshed(self, at: float, resume_within: float) -> None:
        """Record a response that the daemon sent at `at` or later. Without `resume_within`, there is no ticket."""
        self._allowed = resume_within or math.inf
        self._lapses_at = at + self._allowed

    def poll_time(self, now: float) -> float:
        """Return how long the next poll may wait, or be put off. Slow responses shorten it."""
        return max((self._lapses_at - now) / 2, 0)

    @property
    def patience(self) -> float:
        """How long a response may be overdue, so that a hedge still comes in time after a poll that was put off."""
        return self._allowed / 3

    def max_pause(self, at: float) -> float:
        """Return the longest pause after a failure at `at`: half of what is left.

        When little is left, the calls slow down again. They still come in time to get a lapsed place back.
        """
        left = self._lapses_at - at
        return (left if left > self._allowed / 8 else self._allowed) / 2
