"""A daemon in memory, for the test doubles. It runs on the client's thread, in place of the transport."""

import itertools
import json
import math
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any

from ._config import Endpoint
from ._http import Node
from ._loop import Event, loop_time, wait
from ._protocol import Body, Response

_Fields = Mapping[str, Any]


class _RefusalError(Exception):
    """Its arguments are the reason, the message and the other fields of a dlm.v1.Error."""


@dataclass
class _Entry:
    """A request in a key's queue, which is a holder once it has a token."""

    mode: str
    since: float
    token: str = ""
    ttl: float = 0
    expires: float = math.inf


@dataclass
class _Key:
    permits: int
    entries: dict[str, _Entry] = field(default_factory=dict)  # by owner, in the order of arrival

    def admits(self, owner: str) -> bool:
        """Whether the request is first in the queue, and fits beside the holders."""
        ahead = list(itertools.takewhile(lambda entry: entry is not self.entries[owner], self.entries.values()))
        if not all(entry.token for entry in ahead):
            return False
        modes = {self.entries[owner].mode, *(entry.mode for entry in ahead)}
        return modes == {"MODE_SHARED"} or (len(modes) == 1 and len(ahead) < self.permits)


class Memory:
    """Unlike the daemon it grants nothing provisionally, and keeps a waiter's place until that is withdrawn."""

    def __init__(self) -> None:
        self._keys: dict[str, _Key] = {}
        self._tokens = itertools.count(1)
        self._changed: dict[str, Event] = {}  # by key, while a request waits for it

    async def resolve(self, endpoint: Endpoint) -> list[Node]:
        return [Node(endpoint.host, endpoint.port, endpoint.host)]

    def close_idle(self, node: Node | None = None) -> None:
        """There are no connections."""

    async def post(self, node: Node, method: str, body: Body, on_sent: Callable[[], None], hurry: bool) -> Response:
        on_sent()
        try:
            return Response(200, json.dumps(await self._serve(method.partition("/")[2], body)).encode())
        except _RefusalError as refusal:
            details = [{"type": "dlm.v1.Error", "debug": _describe_refusal(refusal)}]
            return Response(400, json.dumps({"details": details}).encode())

    def remove_holders(self, key: str) -> None:
        for owner in self._holders(key):
            self._remove(key, owner)

    async def _serve(self, method: str, body: _Fields) -> Body:
        match method:
            case "TryLock" | "Acquire":
                return await self._acquire(body)
            case "Extend" if "locks" in body:
                return {"results": [self._extend_in_batch(lock) for lock in body["locks"]]}
            case "Extend":
                return _extend(self._holder(body), body)
            case "Release" if "requestId" in body:
                self._remove(body["key"], _owner(body))
            case "Release":
                self._holder(body)
                self._remove(body["key"], body["owner"])
            case "Get":
                return {"lock": self._describe(body["key"])}
            case "List":
                locks = [self._describe(key) for key in sorted(self._keys) if key.startswith(body["prefix"])]
                return {"locks": [lock for lock in locks if lock["permits"]]}
        return {}  # Info and Report have nothing to say either

    async def _acquire(self, body: _Fields) -> Body:
        key, owner, patience = body["key"], _owner(body), _seconds(body.get("wait", "0s"))
        end = loop_time() + patience
        self._expire(key)
        state = self._keys.setdefault(key, _Key(body["permits"]))
        if state.permits != body["permits"]:
            why = f"permits is {body['permits']}, but {key!r} has {state.permits}"
            raise _RefusalError("INVALID", why, {"permitsMismatch": {}})
        entry = state.entries.setdefault(owner, _Entry(body["mode"], loop_time()))
        while not entry.token and not (owner in state.entries and state.admits(owner)):
            if loop_time() >= end:
                refusal = self._held(key)
                if not patience:
                    self._remove(key, owner)
                raise refusal
            await wait([self._changed.setdefault(key, Event())], end - loop_time())
            self._expire(key)
        if not entry.token:
            entry.token, entry.since, entry.expires = str(next(self._tokens)), loop_time(), 0
            self._notify(key)
        # As in the daemon, validFor includes the wait.
        term = _extend(entry, body)
        return {**term, "owner": owner, "token": entry.token, "validFor": _text(entry.expires - (end - patience))}

    def _held(self, key: str) -> _RefusalError:
        for owner, entry in self._holders(key).items():
            held = {"key": key, "holder": owner, "remaining": _text(entry.expires - loop_time())}
            return _RefusalError("HELD", f"held by {owner}", {"held": held})
        return _RefusalError("HELD", "others are waiting for it", {"held": {"key": key}})

    def _extend_in_batch(self, body: _Fields) -> Body:
        try:
            return _extend(self._holder(body), body)
        except _RefusalError as refusal:
            return {"error": _describe_refusal(refusal)}

    def _holders(self, key: str) -> dict[str, _Entry]:
        self._expire(key)
        return {owner: entry for owner, entry in self._entries(key).items() if entry.token}

    def _holder(self, body: _Fields) -> _Entry:
        if entry := self._holders(body["key"]).get(body["owner"]):
            return entry
        raise _RefusalError("LOST", "the lock is lost", {})

    def _entries(self, key: str) -> dict[str, _Entry]:
        return self._keys[key].entries if key in self._keys else {}

    def _expire(self, key: str) -> None:
        for owner in [owner for owner, entry in self._entries(key).items() if entry.expires <= loop_time()]:
            self._remove(key, owner)

    def _remove(self, key: str, owner: str) -> None:
        self._entries(key).pop(owner, None)
        if not self._entries(key):
            self._keys.pop(key, None)
        self._notify(key)

    def _notify(self, key: str) -> None:
        if changed := self._changed.pop(key, None):
            changed.set()

    def _describe(self, key: str) -> Body:
        self._expire(key)
        holders, waiters, now = [], [], loop_time()
        for owner, entry in self._entries(key).items():
            common, age = {"owner": owner, "mode": entry.mode}, _text(now - entry.since)
            if entry.token:
                times = {"ttl": _text(entry.ttl), "held": age, "remaining": _text(entry.expires - now)}
                holders.append({**common, **times, "token": entry.token})
            else:
                waiters.append({**common, "waiting": age})
        permits = self._keys[key].permits if key in self._keys else 0
        return {"key": key, "permits": permits, "holders": holders, "waiters": waiters}


def _extend(entry: _Entry, body: _Fields) -> Body:
    entry.ttl = _seconds(body["ttl"])
    entry.expires = max(entry.expires, loop_time() + entry.ttl)
    return {"ttl": body["ttl"], "validFor": body["ttl"]}


def _describe_refusal(refusal: _RefusalError) -> Body:
    reason, message, fields = refusal.args
    return {"reason": f"REASON_{reason}", "message": message, **fields}


def _owner(body: _Fields) -> str:
    return f"{body['label']}/{body['requestId']}"


def _seconds(text: str) -> float:
    return float(text[:-1])


def _text(seconds: float) -> str:
    return f"{seconds:.6f}s"
