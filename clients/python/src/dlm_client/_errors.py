"""The package's exceptions. All of them can be pickled, as task queues require."""

from typing import Literal

LossReason = Literal["expired", "gone", "taken", "closed", "forked", "released"]


class DlmError(Exception):
    """The base of all errors of this package."""


class HeldError(DlmError):
    """The key was still held when the wait ended. `remaining` is the holder's time, in seconds."""

    def __init__(self, message: str, key: str = "", holder: str = "", remaining: float = 0) -> None:
        super().__init__(message)
        self.key, self.holder, self.remaining = key, holder, remaining


class LostError(DlmError):
    """The lock is lost, so another process may hold the key."""

    def __init__(self, message: str, key: str = "", token: int = 0, reason: LossReason = "gone") -> None:
        super().__init__(message)
        self.key, self.token, self.reason = key, token, reason


class InvalidError(DlmError, ValueError):
    """An argument, the URL, a variable or a file is invalid."""


class UnauthenticatedError(DlmError):
    """The credentials are missing, unknown or expired."""


class PermissionDeniedError(DlmError):
    """The client may not use this operation or key."""


class LimitError(DlmError):
    """A limit of the daemon is reached."""


class RateLimitedError(LimitError):
    """The daemon is busy, or the client calls too often. `retry_after` is the seconds that it asked for, or 0."""

    def __init__(self, message: str = "", retry_after: float = 0) -> None:
        super().__init__(message)
        self.retry_after = retry_after


class QuotaExceededError(LimitError):
    """The client has too many locks or waiters."""


class UnsupportedError(DlmError):
    """The daemon or its store lacks a feature."""


class UnavailableError(DlmError):
    """No node served the request. `not_applied` is true if its last attempt certainly had no effect."""

    def __init__(self, message: str, not_applied: bool = False, retry_after: float = 0) -> None:
        super().__init__(message)
        self.not_applied, self.retry_after = not_applied, retry_after


class ClosedError(DlmError):
    """The client is closed."""
