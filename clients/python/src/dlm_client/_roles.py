"""The labels by which pools and ticks are recognized in the store. Go and TypeScript use the same. It does no I/O."""

import re
from typing import Literal

from ._protocol import MAX_LABEL, Holder

POOL = "+pool"
ONCE = "+once"
STANDBY = "+standby"

_ONCE = re.compile(r"\+once/[^/]*\Z")
_RUNNER = re.compile(r"\+(?:run|takeover):([0-9]{1,9})s/[^/]*\Z")


def with_role(label: str, role: str) -> str:
    """Append a role. The label is cut between two characters to leave room for it."""
    return label.encode()[: MAX_LABEL - len(role)].decode(errors="ignore") + role


def item_role(item: str) -> str:
    """The role counts the item's slashes, so that a reader can tell where the pool's name ends in the key."""
    return f"+item:{item.count('/')}" if "/" in item else "+item"


def runner_role(window: int, took_over: bool) -> str:
    return f"+{'takeover' if took_over else 'run'}:{window}s"


def tick_state(holder: Holder) -> Literal["blocked", "claimed", "running", "finished"]:
    """Return what the holder of a tick's key is doing. A run under `once` claims it, and a plain lock blocks it."""
    role = _RUNNER.search(holder.owner)
    if not role:
        return "claimed" if _ONCE.search(holder.owner) else "blocked"
    # A renewal that reaches the store after the mark can replace its TTL, but does not shorten the lease.
    marked = holder.ttl >= int(role[1]) or holder.remaining > holder.ttl + 1
    return "finished" if marked else "running"
