"""The queues of a pool and the tags in its labels. Go and TypeScript use the same. It does no I/O."""

import hashlib
import re
from collections.abc import Iterable

from . import _roles as roles
from ._protocol import KeyInfo

_MAX_KEY = 512
_COUNT = re.compile(r"\+count:([0-9]{1,3})\+pool/[^/]*\Z")
_RANK = re.compile(r"(\+rank:[0-9a-f]{20})\+item(?::[0-9]{1,3})?/[^/]*\Z")


def queue_key(pool: str, items: Iterable[str]) -> str:
    """Return the key on which the callers that want these items, in any order, wait for their turn."""
    names = sorted(item.encode() for item in items)
    digest = hashlib.sha256(b"".join(name + b"\xff" for name in names)).hexdigest()
    key = f"{pool}/queue-{digest[:16]}"
    return key if len(key.encode()) <= _MAX_KEY else pool


def queue_role(count: int) -> str:
    return f"+count:{count}{roles.POOL}" if count > 1 else roles.POOL


def demand(queue: KeyInfo) -> int:
    """Return the number of items that the callers in a queue want in total."""
    owners = [holder.owner for holder in queue.holders] + [waiter.owner for waiter in queue.waiters]
    return sum(int(tag[1]) if tag else 1 for tag in map(_COUNT.search, owners))


def rank(unix_time: float, nonce: int) -> str:
    """Return the tag of a caller that waits for several items. Tags sort by time, and the 32-bit nonce breaks ties."""
    return f"+rank:{max(int(unix_time * 1000), 0):012x}{nonce:08x}"


def outranked(own: str, item: KeyInfo) -> bool:
    """Return whether a caller with an earlier rank waits for an item."""
    tags = (_RANK.search(waiter.owner) for waiter in item.waiters)
    return any(tag[1] < own for tag in tags if tag)
