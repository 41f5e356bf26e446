"""Becomes the runner of a tick, or stands by while another host runs it, by the rules of Takeover in the Go package."""

import random
from contextlib import suppress
from dataclasses import replace

from . import _roles as roles
from ._attempts import Attempts
from ._errors import (
    DlmError,
    HeldError,
    InvalidError,
    LimitError,
    PermissionDeniedError,
    UnauthenticatedError,
    UnavailableError,
)
from ._lease import Lease
from ._loop import Task, loop_time, sleep, wait
from ._nodes import ClusterPin
from ._protocol import TTL_CHECK, Claim, Holder

_POLL = 1.0  # the longest pause between a standby's requests


class Standby:
    """It polls instead of waiting in the key's queue: a finished run keeps the key, and no waiter is told of that."""

    def __init__(self, attempts: Attempts, pin: ClusterPin, tick: Claim, began: float) -> None:
        self._attempts, self._pin, self._tick = attempts, pin, tick
        # A run that finishes after `began` keeps its key for a window from then. So a key that is free before the
        # cutoff has no finished run that this standby failed to see. The rest is the drift margin.
        self._cutoff = began + tick.window - (tick.window / 100 + 0.001)
        self._saw_runner = False
        self._last_error: DlmError | None = None  # why the latest poll did not get the lock

    async def run(self) -> Lease:
        """Return the tick's lease if this host is to run it."""
        polling = Task(self._poll_until_granted())
        try:
            granted = await wait([polling], self._cutoff - loop_time()) and polling.result()
        finally:
            polling.cancel()
        why = f"skipped {self._tick.key!r}: the window is over, so another host may have finished the tick"
        if not granted:
            raise self._last_error or UnavailableError(why)
        if loop_time() > self._cutoff:  # the process was paused, and the timer is late
            raise UnavailableError(why)
        await self._check_window(granted)
        return granted

    async def _poll_until_granted(self) -> Lease:
        try:
            return await self._try()
        except HeldError as held:
            self._last_error = held
        while True:
            pause = _POLL * (1 - random.random() / 2)
            outcome = await self._poll()
            if isinstance(outcome, Lease):
                return outcome
            if outcome:
                self._stand_by(outcome)
                pause = min(pause, outcome.remaining + 0.001) if outcome.remaining > 0 else pause
            await sleep(pause)

    async def _poll(self) -> Lease | Holder | None:
        """Return the key's holder, or the lease if the key was free, or None after a failure that can pass."""
        try:
            info = await self._attempts.locks.get(self._tick.key, self._pin.verify)
            return info.holders[0] if info.holders else await self._try()
        except (HeldError, UnavailableError, LimitError) as error:
            self._last_error = error
        except (UnauthenticatedError, PermissionDeniedError) as error:
            if not self._saw_runner:  # they fail a new call at once, but do not end a wait
                raise
            self._last_error = error
        return None

    def _stand_by(self, holder: Holder) -> None:
        """Raise HeldError unless the holder is a runner that has not finished."""
        key, state = self._tick.key, roles.tick_state(holder)
        message = f"skipped {key!r}: it is held by {holder.owner!r}, and the tick is {state}"
        self._last_error = HeldError(message, key, holder.owner, max(holder.remaining, 0))
        if state != "running":
            raise self._last_error
        self._saw_runner = True

    async def _try(self) -> Lease:
        label = roles.with_role(self._tick.label, roles.runner_role(self._tick.window, self._saw_runner))
        try:
            return await self._attempts.acquire(self._attempts.add(replace(self._tick, label=label, window=0)))
        except DlmError:
            await self._attempts.discard()  # the store may have granted a request that got no response
            raise

    async def _check_window(self, granted: Lease) -> None:
        """Fail if the daemon refuses the window as a TTL. No run could be marked, and every host would run the job.

        Only a request reveals that limit. It uses another key, because a delayed one could look like a finished run.
        """
        tick = self._tick
        probe = self._attempts.add(Claim(tick.key + TTL_CHECK, tick.window, 0, label=tick.label))
        try:
            with suppress(HeldError, UnavailableError, LimitError):
                await self._attempts.acquire(probe)
        except (InvalidError, PermissionDeniedError) as error:
            why = f"a finished tick cannot stay locked for the window of {tick.window}s: {error}"
            raise type(error)(why) from None
        await self._attempts.discard(keep=granted)
