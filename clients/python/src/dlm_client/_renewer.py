"""Renews leases in batches and reports their loss."""

import asyncio
from contextlib import suppress

from . import _protocol as protocol
from ._errors import DlmError, LostError, UnavailableError
from ._http import Node
from ._lease import Lease
from ._nodes import Nodes, Tasks, loop_time

_BATCH = 64  # this many of the longest keys fit into a request


class Renewer:
    def __init__(self, nodes: Nodes) -> None:
        self._nodes = nodes
        self.requests, self._keepers = Tasks(), Tasks()
        self.leases: dict[Lease, asyncio.Event] = {}

    def add(self, lease: Lease) -> None:
        self.leases[lease] = asyncio.Event()
        self._keepers.start(self._keep(lease, self.leases[lease]))

    async def _keep(self, lease: Lease, changed: asyncio.Event) -> None:
        """Renew a lease until it ends. This never waits for a request, so a loss is reported on time."""
        try:
            while lease.remaining() > 0:
                if lease.renew_at <= loop_time():
                    self._renew_due()
                changed.clear()
                with suppress(TimeoutError):
                    async with asyncio.timeout_at(min(lease.renew_at, lease.deadline)):
                        await changed.wait()
        finally:
            del self.leases[lease]
        if lease.loss():
            lease.on_loss()

    def notify(self, lease: Lease) -> None:
        """Report that a lease has ended or has a new schedule."""
        if changed := self.leases.get(lease):
            changed.set()

    def _renew_due(self) -> None:
        now = loop_time()
        due = [lease for lease in self.leases if lease.batch_at <= now and lease.remaining() > 0]
        due.sort(key=lambda lease: lease.span)
        for batch in (due[i : i + _BATCH] for i in range(0, len(due), _BATCH)):
            # Without a response by then, the next node gets the same request. The first one may still succeed.
            overdue = now + min(self._nodes.timeout, batch[0].span / 6)
            for lease in batch:
                lease.renew_at = lease.batch_at = overdue
                self.notify(lease)
            self.requests.start(self._renew(batch, overdue))

    async def _renew(self, batch: list[Lease], overdue: float) -> None:
        node = await self._nodes.pick()
        timer = asyncio.get_running_loop().call_at(overdue, self._nodes.demote, node)
        sent = loop_time()
        results = await self._extend(node, batch)
        timer.cancel()
        if any(isinstance(result, UnavailableError) for result in results):
            self._nodes.demote(node)
        for lease, result in zip(batch, results, strict=True):
            if isinstance(result, protocol.Term):
                lease.renewed(sent, result)
            elif isinstance(result, LostError):
                lease.end(result.reason)
            elif lease.renew_at == overdue:  # no later request has replaced this one
                lease.renewal_failed(str(result))
            self.notify(lease)

    async def _extend(self, node: Node, batch: list[Lease]) -> list[protocol.Term | DlmError]:
        locks = [lease.claim.extend(lease.owner, lease.token) for lease in batch]
        try:
            if len(locks) == 1:
                return [await self._nodes.call(node, "Extend", locks[0], protocol.term)]
            return await self._nodes.call(node, "Extend", {"locks": locks}, lambda r: protocol.renewals(r, len(locks)))
        except DlmError as error:
            if isinstance(error, protocol.OldNodeError) and len(locks) > 1:
                return [result for [result] in await asyncio.gather(*(self._extend(node, [one]) for one in batch))]
            return [error] * len(locks)
