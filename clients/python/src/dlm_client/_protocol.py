"""Encodes the requests of dlm.v1.LockService and decodes its responses. It does no I/O."""

import json
import math
import re
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from email.utils import mktime_tz, parsedate_tz
from typing import NamedTuple, TypeVar

from . import _errors as errors
from ._unpatched import time

T = TypeVar("T")
Body = Mapping[str, object]

MAX_TTL = 366 * 86400
MAX_LABEL = 128
TTL_CHECK = "/ttl-check"  # ends the key on which a tick's runner tries a TTL as long as the window
_BLANK, _SURROGATE = re.compile(r"[\x00-\x20\x7f]"), re.compile("[\ud800-\udfff]")
_DURATION, _TOKEN = re.compile(r"-?[0-9]{1,12}(\.[0-9]+)?s"), re.compile("[0-9]{1,19}")
_REFUSALS: dict[str, type[errors.DlmError]] = {
    "REASON_INVALID": errors.InvalidError,
    "REASON_UNSUPPORTED": errors.UnsupportedError,
    "REASON_UNAUTHENTICATED": errors.UnauthenticatedError,
    "REASON_PERMISSION_DENIED": errors.PermissionDeniedError,
    "REASON_QUOTA_EXCEEDED": errors.QuotaExceededError,
}


class Response(NamedTuple):
    status: int
    content: bytes
    retry_after: str = ""  # the header


class OldNodeError(errors.UnsupportedError):
    """The node is from a release without request ids and batches. Another node may be newer."""


class NodeUnavailableError(errors.UnavailableError):
    """A daemon responded that it cannot serve the request now."""


class PermitsError(errors.InvalidError):
    """The key is in use with another number of permits."""


class StillHeldError(errors.HeldError):
    """The key is held. A waiter keeps its `position` in the queue if it calls again within `resume_within`."""

    position, resume_within = 0, 0.0


@dataclass(frozen=True)
class Holder:
    """A holder of a key. Durations are in seconds."""

    owner: str
    token: int
    shared: bool
    ttl: float
    held: float
    remaining: float


@dataclass(frozen=True)
class Waiter:
    """A request in a key's queue, and the seconds that it has waited."""

    owner: str
    shared: bool
    waiting: float


@dataclass(frozen=True)
class Leader:
    """The leader of an election. The term is its fencing token."""

    node_id: str
    term: int


@dataclass(frozen=True)
class KeyInfo:
    """The state of a key. `permits` is 0 if the key is not in use."""

    key: str
    permits: int
    holders: tuple[Holder, ...]
    waiters: tuple[Waiter, ...]


class Term(NamedTuple):
    """What a node granted. `valid_for` counts from when the request was sent, and includes the drift margin."""

    ttl: float
    valid_for: float


@dataclass(slots=True)
class Claim:
    """The validated arguments of an acquisition."""

    key: str
    ttl: float
    wait: float
    shared: bool = False
    permits: int = 1
    label: str = ""
    election: bool = False
    min_hold: float = 0  # how long the key stays locked after its grant, even if it is released sooner
    items: tuple[str, ...] = ()  # the key is a pool, and any one of these is wanted
    window: int = 0  # the key is a tick with takeover: how long to stand by, and how long a finished run keeps the key
    retry_failed: bool = False  # a run of the tick that fails does not count

    def __post_init__(self) -> None:
        check_text("key", self.key, 1, 512)
        label = "node_id" if self.election else "label"
        if _BLANK.search(check_text(label, self.label, int(self.election), MAX_LABEL)):
            raise errors.InvalidError(f"{label} must be printable text without spaces")
        check_seconds("ttl", self.ttl, 0.001, MAX_TTL)
        check_seconds("wait", self.wait, 0, math.inf)
        if type(self.shared) is not bool:
            raise errors.InvalidError(f"shared is {self.shared!r}, must be True or False")
        if type(self.permits) is not int or not 1 <= self.permits <= 1 << 30:
            raise errors.InvalidError(f"permits is {self.permits!r}, must be an integer from 1 to {1 << 30}")

    def withdraw(self, request_id: str) -> Body:
        return {"key": self.key, "requestId": request_id, "label": self.label}

    def try_lock(self, request_id: str) -> Body:
        options = {"ttl": f"{self.ttl:.3f}s", "permits": self.permits}
        return {**self.withdraw(request_id), **options, "mode": "MODE_SHARED" if self.shared else "MODE_EXCLUSIVE"}

    def acquire(self, request_id: str, wait: float) -> Body:
        return {**self.try_lock(request_id), "wait": f"{wait:.3f}s"}

    def release(self, owner: str, token: int) -> Body:
        return {"key": self.key, "owner": owner, "token": str(token)}

    def planned_expiry(self, owner: str, token: int) -> Body:
        return {**self.release(owner, token), "plannedExpiry": True}

    def extend(self, owner: str, token: int) -> Body:
        return {**self.release(owner, token), "ttl": f"{self.ttl:.3f}s"}


def covering_ttl(hold: float) -> float:
    """Return a TTL that exceeds a hold by more than the drift margin, so that the hold outlasts this process."""
    return hold * 1.05 + 0.02


def check_seconds(name: str, value: float, least: float, most: float) -> None:
    if isinstance(value, bool) or not isinstance(value, (int, float)) or not least <= value <= most:
        raise errors.InvalidError(f"{name} is {value!r}, must be a number of seconds from {least} to {most}")


def check_text(name: str, text: str, least: int, most: int) -> str:
    if not isinstance(text, str) or _SURROGATE.search(text) or not least <= len(text.encode()) <= most:
        raise errors.InvalidError(f"{name} must be a str of {least} to {most} bytes of UTF-8")
    return text


def decode(response: Response) -> Body:
    """Return the body of a successful response, or raise the error that the response reports."""
    status = response.status
    try:
        body = json.loads(response.content)
    except ValueError:
        body = None
    if isinstance(body, dict) and status == 200:
        return body
    retry_after = _header_seconds(response.retry_after)
    if isinstance(body, dict):
        for detail in _objects(body, "details"):
            if detail.get("type") == "dlm.v1.Error":
                raise _error(_field(detail, "debug", {}), retry_after)
        if body.get("code") == "invalid_argument":
            if "unknown field" in _field(body, "message", ""):
                raise OldNodeError("the daemon is too old for this client; upgrade it")
            raise errors.InvalidError(_message(body))
    if status == 429:
        raise _busy("HTTP 429", retry_after)
    hint = "; if the port uses TLS, write dlms://" if status == 400 else ""
    message = f"a proxy or another server responded instead of the daemon: HTTP {status}{hint}"
    raise errors.UnavailableError(message, retry_after=retry_after)


def shift_tokens(body: Body, by: int) -> Body:
    """Return a request or a response with `by` added to each fencing token in it."""
    return {name: _shifted(name, value, by) for name, value in body.items()} if by else body


def shift_quoted_token(message: str, by: int) -> str:
    """Do the same for the holder's token, with which the daemon ends its message about a held key."""
    return re.sub(r"(?<=\(token )[0-9]{1,19}(?=\)$)", lambda token: str(int(token[0]) + by), message)


def _shifted(name: str, value: object, by: int) -> object:
    if isinstance(value, dict):
        return shift_tokens(value, by)
    if isinstance(value, list):
        return [_shifted(name, item, by) for item in value]
    if name == "token" and isinstance(value, str) and re.fullmatch("[1-9][0-9]{0,18}", value):
        return str(int(value) + by)
    return value


def _header_seconds(header: str) -> float:
    """Return the pause that a Retry-After header asks for. It has seconds or a date."""
    if re.fullmatch("[0-9]{1,9}", header):
        return int(header)
    with suppress(ValueError, OverflowError):
        if date := parsedate_tz(header):
            return max(mktime_tz(date) - time.time(), 0)
    return 0


def _busy(why: str, retry_after: float) -> errors.RateLimitedError:
    """The daemon's own message may already say that it is busy, and when to return."""
    what = why if "busy" in why else f"the daemon is busy: {why}"
    when = f"; retry after {round(retry_after, 3):g}s" if retry_after else "; retry later"
    return errors.RateLimitedError(what if "retry after" in why else what + when, retry_after)


def _error(detail: Body, header: float = 0) -> errors.DlmError:
    retry_after = max(_seconds(detail, "retryAfter"), 0) or header
    reason, message = _field(detail, "reason", ""), _message(detail)
    if reason == "REASON_HELD":
        held: Body = _field(detail, "held", {})
        error = StillHeldError(
            message, _field(held, "key", ""), _field(held, "holder", ""), _seconds(held, "remaining")
        )
        error.position, error.resume_within = _field(held, "position", 0), _seconds(held, "resumeWithin")
        return error
    if reason == "REASON_LOST":
        lost: Body = _field(detail, "lost", {})
        return errors.LostError(message, reason="taken" if lost.get("reason") == "taken" else "gone")
    if reason == "REASON_RATE_LIMITED":
        return _busy(message, retry_after)
    if "permitsMismatch" in detail:
        return PermitsError(message)
    if reason in _REFUSALS:
        return _REFUSALS[reason](message)
    return NodeUnavailableError(message, _field(detail, "notApplied", False), retry_after)


def term(body: Body) -> Term:
    if "validFor" not in body:
        raise _malformed("validFor")
    return Term(_seconds(body, "ttl"), _seconds(body, "validFor"))


def grant(body: Body) -> tuple[str, int, Term]:
    owner, token = _field(body, "owner", ""), _token(body)
    if not owner or not token:
        raise _malformed("owner or token")
    return owner, token, term(body)


def renewals(body: Body, count: int) -> list[Term | errors.DlmError]:
    """Raise if the node could renew none of the locks for now, because another node may still succeed."""
    results = _objects(body, "results")
    if len(results) != count:
        raise _malformed("results")
    terms = [_error(_field(result, "error", {})) if "error" in result else term(result) for result in results]
    passing = [term for term in terms if isinstance(term, errors.UnavailableError | errors.RateLimitedError)]
    if passing and len(passing) == count:
        raise passing[0]
    return terms


def key_info(body: Body) -> KeyInfo:
    if "lock" not in body:
        raise _malformed("lock")
    return _key_info(_field(body, "lock", {}))


def page(body: Body) -> tuple[list[KeyInfo], str]:
    return [_key_info(lock) for lock in _objects(body, "locks")], _field(body, "nextAfter", "")


def node_info(body: Body) -> tuple[str, int]:
    """Return a node's cluster, and how much it is to be preferred: 0 if it cannot serve, 2 for the leader."""
    return _field(body, "clusterId", ""), _field(body, "available", False) + _field(body, "leader", False)


def leader(info: KeyInfo) -> Leader | None:
    """Return the holder as the Go package names it: an owner is the node id, a slash and a random part."""
    return Leader(info.holders[-1].owner.rsplit("/", 1)[0], info.holders[-1].token) if info.holders else None


def _key_info(lock: Body) -> KeyInfo:
    holders = tuple(
        Holder(_field(h, "owner", ""), _token(h), _shared(h), *(_seconds(h, n) for n in ("ttl", "held", "remaining")))
        for h in _objects(lock, "holders")
    )
    waiters = (Waiter(_field(w, "owner", ""), _shared(w), _seconds(w, "waiting")) for w in _objects(lock, "waiters"))
    return KeyInfo(_field(lock, "key", ""), _field(lock, "permits", 0), holders, tuple(waiters))


def _field(body: Body, name: str, default: T) -> T:
    value = body.get(name, default)
    if not isinstance(value, type(default)):
        raise _malformed(name)
    return value


def _objects(body: Body, name: str) -> list[Body]:
    values: list[Body] = _field(body, name, [])
    if not all(isinstance(value, dict) for value in values):
        raise _malformed(name)
    return values


def _seconds(body: Body, name: str) -> float:
    if not _DURATION.fullmatch(text := _field(body, name, "0s")):
        raise _malformed(name)
    return float(text[:-1])


def _token(body: Body) -> int:
    if not _TOKEN.fullmatch(text := _field(body, "token", "0")):
        raise _malformed("token")
    return int(text)


def _shared(body: Body) -> bool:
    return body.get("mode") == "MODE_SHARED"


def _message(body: Body) -> str:
    """Escape control characters, because a message can quote other clients' text."""
    return "".join(char if char.isprintable() else ascii(char)[1:-1] for char in _field(body, "message", ""))


def _malformed(name: str) -> errors.UnavailableError:
    return errors.UnavailableError(f"the response has no valid {name}")
