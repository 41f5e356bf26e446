"""Makes a standby appear in listings, by holding a shared lock on a key beside the tick's."""

import math
from contextlib import suppress

from . import _roles as roles
from ._attempts import Attempts
from ._errors import DlmError
from ._loop import Task, loop_time, wait
from ._protocol import Claim

_STANDBYS = "/standbys"  # no longer than TTL_CHECK, for which a tick's key has room


class Presence:
    """Nothing else depends on the lock, so it is taken in the background and errors are ignored."""

    def __init__(self, attempts: Attempts, tick: Claim) -> None:
        label = roles.with_role(tick.label, roles.STANDBY)
        self._attempts, self._claim = attempts, Claim(tick.key + _STANDBYS, tick.ttl, 0, shared=True, label=label)
        self._holding: Task[None] | None = None
        self._retry_at = -math.inf

    def show(self) -> None:
        """Take the lock unless it is held or requested. A failure is retried after a TTL."""
        if loop_time() >= self._retry_at and (not self._holding or self._holding.done()):
            self._retry_at = loop_time() + self._claim.ttl
            self._holding = Task(self._hold())

    def hide(self) -> None:
        """Start to release the lock."""
        if self._holding:
            self._holding.cancel()
        self._holding, self._retry_at = None, -math.inf

    async def _hold(self) -> None:
        lease = self._attempts.add(self._claim)
        try:
            with suppress(DlmError):
                renewing = await self._attempts.locks.acquire_until(lease, 0)
                await wait([renewing])
        finally:
            self._attempts.start_discard(lambda other: other is lease)
