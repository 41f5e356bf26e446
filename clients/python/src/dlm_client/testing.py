"""Test doubles that need no daemon. They are the real clients, with their locks in memory."""

from . import _config
from ._async import AsyncClient
from ._base import BaseClient
from ._lease import now
from ._memory import Memory
from ._runner import Runner
from ._session import Session
from ._sync import Client

__all__ = ["FakeAsyncClient", "FakeClient"]


class _Fake(BaseClient):
    def __init__(self) -> None:
        """Start without locks. Each double has its own, and reads no DLM_* variable."""
        memory = self._memory = Memory()
        self._runner = Runner(_config.in_memory(), now, lambda _: memory)

    def lose(self, key: str) -> None:
        """Remove the key's holders by force. Their locks are lost, with the reason "gone", when this returns.

        Raise KeyError if nobody holds the key, because the test would then not test a loss.
        """

        async def remove(session: Session) -> bool:
            self._memory.remove_holders(key)
            return session.lose(key)

        if not self._runner.submit(remove).wait():
            raise KeyError(f"{key!r} is not held")


class FakeClient(_Fake, Client):
    """A `Client` for tests. Locks exclude each other, also within one thread, and waiters are served in order."""


class FakeAsyncClient(_Fake, AsyncClient):
    """An `AsyncClient` for tests; see `FakeClient`. `lose` is not awaited."""
