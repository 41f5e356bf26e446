"""Distributed locks, semaphores and leader election on the dlm daemon."""

from ._async import AsyncClient, AsyncItemLock, AsyncLock, AsyncMultiItemLock, AsyncMultiLock
from ._errors import (
    ClosedError,
    DlmError,
    HeldError,
    InvalidError,
    LimitError,
    LostError,
    PermissionDeniedError,
    QuotaExceededError,
    RateLimitedError,
    UnauthenticatedError,
    UnavailableError,
    UnsupportedError,
)
from ._outcome import Outcome, outcome_of
from ._protocol import Holder, KeyInfo, Leader, Waiter
from ._sync import Client, ItemLock, Lock, MultiItemLock, MultiLock

__all__ = [
    "AsyncClient",
    "AsyncItemLock",
    "AsyncLock",
    "AsyncMultiItemLock",
    "AsyncMultiLock",
    "Client",
    "ClosedError",
    "DlmError",
    "HeldError",
    "Holder",
    "InvalidError",
    "ItemLock",
    "KeyInfo",
    "Leader",
    "LimitError",
    "Lock",
    "LostError",
    "MultiItemLock",
    "MultiLock",
    "Outcome",
    "PermissionDeniedError",
    "QuotaExceededError",
    "RateLimitedError",
    "UnauthenticatedError",
    "UnavailableError",
    "UnsupportedError",
    "Waiter",
    "outcome_of",
]
