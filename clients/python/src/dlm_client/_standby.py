"""Becomes the runner of a tick, or stands by while another host runs it, by the rules of Takeover in the Go package."""

import math
import random
import re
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
from ._presence import Presence
from ._protocol import TTL_CHECK, Claim, KeyInfo, PermitsError
from ._threads import warn

_POLL = 1.0  # the longest pause between a standby's requests
_WRONG_TLS = re.compile(r"CERTIFICATE_|WRONG_VERSION_NUMBER|UNKNOWN_CA|write dlms://")


def _poll_pause() -> float:
    return _POLL * (1 - random.random() / 2)


class Standby:
    """It polls the key, because a finished run keeps it, and no waiter is told of that."""

    def __init__(self, attempts: Attempts, pin: ClusterPin, tick: Claim, began: float) -> None:
        self._attempts, self._pin, self._tick = attempts, pin, tick
        self._presence = Presence(attempts, tick)
        # A run that finishes after `began` keeps its key for a window from then. So a key that is free before the
        # cutoff has no finished run that this standby failed to see. The rest is the drift margin.
        self._cutoff = began + tick.window - (tick.window / 100 + 0.001)
        self._saw_holder = self._saw_runner = False
        self._warned = False  # of the current outage
        self._last_error: DlmError | None = None  # why the latest poll did not get the lock

    async def run(self) -> Lease:
        """Return the tick's lease if this host is to run it."""
        polling = Task(self._poll_until_granted())
        try:
            granted = await wait([polling], self._cutoff - loop_time()) and polling.result()
        finally:
            polling.cancel()
            self._presence.hide()
        why = f"skipped {self._tick.key!r}: the window is over, so another host may have finished the tick"
        if not granted:
            raise self._last_error or UnavailableError(why)
        if loop_time() > self._cutoff:  # the process was paused, and the timer is late
            raise UnavailableError(why)
        await self._check_window(granted)
        return granted

    async def _poll_until_granted(self) -> Lease:
        granted = await self._request()
        while not granted:
            granted = await self._poll()
        return granted

    async def _poll(self) -> Lease | None:
        """Read the key, and request it unless a run holds it. Pause if that gives no lease."""
        pause, granted = _poll_pause(), None
        if info := await self._read():
            if not info.holders:
                granted = await self._request()
            # A semaphore's queue admits no plain lock.
            elif roles.tick_state(info.holders[0]) == "blocked" and info.permits <= 1:
                granted = await self._queue()
            else:
                self._presence.show()
                if info.holders[0].remaining > 0:
                    pause = min(pause, info.holders[0].remaining + 0.001)
        if not granted:
            await sleep(pause)
        return granted

    async def _read(self) -> KeyInfo | None:
        """Return the key's state, or None after a failure that can pass. Raise HeldError to skip the tick."""
        key = self._tick.key
        try:
            info = await self._attempts.locks.get(key, self._pin.verify)
        except DlmError as error:
            self._after_failure(error)
            return None
        for holder in info.holders:
            state = roles.tick_state(holder)
            message = f"skipped {key!r}: it is held by {holder.owner!r}, and the tick is {state}"
            self._last_error = HeldError(message, key, holder.owner, max(holder.remaining, 0))
            self._saw_holder = True
            if state == "blocked":
                continue
            if state != "running":
                raise self._last_error
            self._saw_runner, self._warned = True, False
        return info

    async def _queue(self) -> Lease | None:
        """Wait in the key's queue, because other locks may follow each other without leaving the key free.

        Keep reading the key, in case a host further ahead runs the tick.
        """
        request = Task(self._request(math.inf))
        try:
            while not await wait([request], _poll_pause()):
                await self._read()
            return request.result()
        finally:
            request.cancel()

    async def _request(self, patience: float = 0) -> Lease | None:
        """Return the tick's lease, or None after a failure that can pass."""
        self._presence.hide()  # it may count towards a limit on this client's locks
        label = roles.with_role(self._tick.label, roles.runner_role(self._tick.window, self._saw_runner))
        lease = self._attempts.add(replace(self._tick, label=label, wait=patience, window=0))
        try:
            return await self._attempts.acquire(lease, loop_time() + patience)
        except DlmError as error:
            await self._attempts.discard()  # the store may have granted a request that got no response
            self._after_failure(error)
            return None

    def _after_failure(self, error: DlmError) -> None:
        """Record a failed request, and warn once of an outage. Raise the error if retrying cannot cure it."""
        if not self._can_pass(error):
            raise error
        self._last_error = error
        if not self._warned and not isinstance(error, HeldError | PermitsError):
            self._warned = True
            warn("cannot use the daemon for %r; retrying until the window ends: %s", self._tick.key, error)

    def _can_pass(self, error: DlmError) -> bool:
        wrong_tls = isinstance(error, UnavailableError) and _WRONG_TLS.search(str(error))
        if wrong_tls or isinstance(error, UnauthenticatedError | PermissionDeniedError):
            return self._saw_holder  # they fail a new call, but do not end a wait
        return isinstance(error, HeldError | PermitsError | UnavailableError | LimitError)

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
