"""Renews leases in batches and reports their loss."""

import math
import random

from . import _protocol as protocol
from ._errors import DlmError, LostError
from ._lease import Lease
from ._loop import Event, Task, Tasks, get_running_loop, loop_time
from ._nodes import Nodes
from ._race import Call, Race, Request, Window

_BATCH = 64  # this many of the longest keys fit into a request
_MAX_BATCHES = 128  # in flight

# When a request was sent, and its result for each lease.
_Results = tuple[float, dict[Lease, protocol.Term | DlmError]]


class Renewer:
    def __init__(self, nodes: Nodes) -> None:
        self._nodes, self._window = nodes, Window(_MAX_BATCHES)
        self.requests, self._keepers = Tasks(), Tasks()
        self.leases: dict[Lease, Event] = {}
        # For a lease that is being renewed: the leases of its batch that have not ended, and the batch's task.
        self._renewing: dict[Lease, tuple[list[Lease], Task[None]]] = {}
        # All leases share the jitter. Otherwise the earliest of many would always pull the batch along.
        self._jitter = random.random()

    def add(self, lease: Lease) -> Task[None]:
        lease.bring_forward(self._jitter)
        self.leases[lease] = Event()
        return self._keepers.start(self._keep(lease))

    async def _keep(self, lease: Lease) -> None:
        """Renew a lease until it ends. This never waits for a request, so a loss is reported on time."""
        try:
            with self._nodes.running.watching():
                while lease.remaining() > 0:
                    if lease.renew_at <= loop_time():
                        self._renew_due()
                    changed = self.leases[lease] = Event()
                    timer = get_running_loop().call_at(min(lease.renew_at, lease.deadline), changed.set)
                    await changed
                    timer.cancel()
        finally:
            del self.leases[lease]
            self._leave_batch(lease)
        if lease.loss():
            lease.on_loss()

    def _leave_batch(self, lease: Lease) -> None:
        """A batch's requests stay open until the last of its leases has ended."""
        if lease in self._renewing:
            batch, task = self._renewing.pop(lease)
            batch.remove(lease)
            if not batch:
                task.cancel()

    def notify(self, lease: Lease) -> None:
        """Report that a lease has ended or has a new schedule."""
        if changed := self.leases.get(lease):
            changed.set()

    def _renew_due(self) -> None:
        now, self._jitter = loop_time(), random.random()
        due = [lease for lease in self.leases if lease.batch_at <= now and lease.remaining() > 0]
        due.sort(key=lambda lease: lease.deadline)
        for i in range(0, len(due), _BATCH):
            self._start(due[i : i + _BATCH])

    def _start(self, batch: list[Lease]) -> None:
        task = self.requests.start(self._renew(batch))
        for lease in batch:
            lease.renew_at = lease.batch_at = math.inf
            self._renewing[lease] = batch, task

    async def _renew(self, batch: list[Lease]) -> None:
        call = Call(
            "Extend",
            prepare=lambda _: _request(list(batch)),  # a hedge leaves out the leases that have ended
            max_pause=lambda at: min((lease.max_pause(at) for lease in batch), default=math.inf),
            failures=lambda results: (result for result in results[1].values() if isinstance(result, DlmError)),
            renewal=True,
        )
        try:
            sent, results = await Race(self._nodes, self._window, call).run()
        except DlmError as error:
            if isinstance(error, protocol.OldNodeError) and len(batch) > 1:
                for lease in batch:
                    self._start([lease])
                return
            sent, results = 0, dict.fromkeys(batch, error)
        for lease in batch:
            del self._renewing[lease]
            self._apply(lease, sent, results[lease])
            self.notify(lease)

    def _apply(self, lease: Lease, sent: float, result: protocol.Term | DlmError) -> None:
        if isinstance(result, protocol.Term):
            lease.renewed(sent, result)
            lease.bring_forward(self._jitter)
        elif isinstance(result, LostError):
            lease.end(result.reason)
        else:
            lease.renewal_failed(str(result), self._nodes.asked_pause(result, lease.failures + 1), self._jitter)


def _request(batch: list[Lease]) -> Request[_Results]:
    """A single lock is sent in the form that older daemons know too."""
    sent, locks = loop_time(), [lease.claim.extend(lease.owner, lease.token) for lease in batch]
    if len(locks) == 1:
        return Request(locks[0], lambda body: (sent, {batch[0]: protocol.term(body)}))

    def parse(body: protocol.Body) -> _Results:
        return sent, dict(zip(batch, protocol.renewals(body, len(locks)), strict=True))

    return Request({"locks": locks}, parse)
