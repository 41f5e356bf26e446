"""Acquires, releases and inspects locks. Both clients run these coroutines on their background thread."""

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import TypeVar

from . import _protocol as protocol
from ._acquisition import Acquisition, Lanes
from ._attempts import Attempts
from ._config import Config
from ._errors import ClosedError, DlmError, LostError, UnavailableError
from ._http import Http, Node, Transport
from ._lease import Lease, first_loss
from ._loop import CancelledError, Event, Task, Tasks, loop_time, sleep, wait
from ._nodes import RETRY_TIME, ClusterPin, Nodes
from ._pool import PoolRequest
from ._race import Call, Race, Request, Window
from ._renewer import Renewer
from ._standby import Standby
from ._threads import warn

T = TypeVar("T")
_Parse = Callable[[protocol.Body], T]
_Verify = Callable[[Node], Awaitable[None]]

_RELEASE_TIME = 5.0  # how long a caller waits for a release, which then goes on in the background
_WITHDRAW_TIME = 1.0  # the same for a withdrawal
_OVERTAKE_TIME = 0.25
_MIN_PAUSE = 0.5  # the shortest pause that a deadline forces on a release


class Session:
    def __init__(self, config: Config, transport: Transport) -> None:
        self.transport, self.closed = transport, False
        self.nodes = Nodes(config, transport)
        self._renewer = Renewer(self.nodes)
        if isinstance(transport, Http):
            transport.holds_locks = lambda: bool(self._renewer.leases)
        # Each kind of call has its own window, so that none queues behind another kind.
        self._lanes = Lanes(self.nodes.running, self._renewer.requests)
        self._release_window, self._read_window = Window(32), Window(16)
        self._waits: dict[Lease, Task[None]] = {}
        self._attempts: dict[Lease, Attempts] = {}  # of pools and ticks, until the grant or `finish`
        self._blocks: dict[Lease, Event] = {}
        self._releases = Tasks()
        self._min_holds = Tasks()  # each releases a lock when its minimum hold is over

    async def acquire(self, *leases: Lease) -> None:
        """Wait for the grants, one after the other, and renew them. Whatever the outcome, call `finish`."""
        end = loop_time() + leases[0].claim.wait
        if leases[0].claim.items:
            await self._acquire_together(leases, end)
            return
        for i, lease in enumerate(leases):
            try:
                keeper = await self.acquire_until(lease, end)
            except CancelledError as cancelled:
                raise first_loss(leases[:i]) or cancelled from None
            if loss := first_loss(leases[:i]):
                raise loss
            keeper.callbacks.append(lambda: self._cancel_waits(*leases))

    def _cancel_waits(self, *leases: Lease) -> None:
        for lease in leases:
            if acquisition := self._waits.get(lease):
                acquisition.cancel()

    async def acquire_until(self, lease: Lease, end: float) -> Task[None]:
        """Wait for a grant, and return the task that renews it until it ends."""
        [keeper] = await self._acquire_together([lease], end)
        return keeper

    async def _acquire_together(self, leases: Sequence[Lease], end: float) -> list[Task[None]]:
        """Only a pool can have several leases, one for each item that is wanted. The first stands for the wait."""
        self._check_open()
        lease = leases[0]
        if lease.claim.items or lease.claim.window:
            work = self._adopt_attempts(leases, end)
        else:
            work = Acquisition(self.nodes, self._lanes, lease, end).run()
        acquisition = self._waits[lease] = Task(work)
        try:
            await acquisition
        except CancelledError:
            self._check_open()
            raise
        finally:
            del self._waits[lease]
        self._check_open()
        return [self._keep(granted) for granted in leases]

    def _keep(self, lease: Lease) -> Task[None]:
        if lease.block and lease.stored:
            self._blocks[lease] = Event()
        return self._renewer.add(lease)

    async def _adopt_attempts(self, leases: Sequence[Lease], end: float) -> None:
        """A pool or a tick can take several requests for locks, each with its own id. Each lease gets one's grant."""
        lease = leases[0]
        claim = lease.claim
        attempts = self._attempts[lease] = Attempts(self)
        if claim.items:
            others = (other.claim for other in self._attempts if other is not lease)
            crowded = any(other.key == claim.key and other.items == claim.items for other in others)
            granted = await PoolRequest(attempts, claim, len(leases), end).run(crowded)
        else:
            granted = [await Standby(attempts, ClusterPin(self.nodes, claim.key), claim, lease.created).run()]
        for adopter, attempt in zip(leases, granted, strict=True):
            adopter.adopt(attempt)
            self._free(attempt)
        del self._attempts[lease]

    async def finish(self, *leases: Lease) -> LostError | None:
        """Release locks or withdraw their requests, all at once. Return a loss if one did not last until now."""
        if len(leases) == 1:
            return await self._finish(leases[0])
        finishing = [Task(self._finish(lease)) for lease in leases]
        await wait(finishing)
        return next((loss for task in finishing if (loss := task.result())), None)

    async def _finish(self, lease: Lease) -> LostError | None:
        release = self._free(lease)
        if block := self._blocks.pop(lease, None):
            block.set()
        loss = lease.loss()
        if attempts := self._attempts.pop(lease, None):
            await attempts.discard()
        if release and lease.finished and not loss:
            await wait([release])  # the mark has its own time limit, and the caller must learn its outcome
        # After an expiry the nodes are probably unreachable, and the caller has to learn of it.
        if release and not (loss and loss.reason == "expired" and loop_time() >= lease.deadline):
            limit = max(_RELEASE_TIME, 2 * self.nodes.slowness) if lease.token else _WITHDRAW_TIME
            if not await self.nodes.running.wait([release], limit):
                cause = f" ({lease.release_failure})" if lease.release_failure else ""
                warn("the release of %r is not confirmed%s; retrying in the background", lease.claim.key, cause)
            elif not loss:
                return release.result()
        return loss

    def _free(self, lease: Lease) -> Task[LostError | None] | None:
        """End a lease, and start removing what the store may have of it."""
        lease.end("released")
        self._renewer.notify(lease)
        self._cancel_waits(lease)
        if not lease.stored:
            return None
        lease.stored = False
        if lease.finished and not lease.loss():
            return self._releases.start(self._mark_finished(lease))
        if loop_time() < lease.hold_until:
            self._min_holds.start(self._release_later(lease))
            return self._releases.start(self._leave_to_expire(lease))
        if lease.in_flight:  # the first withdrawal can overtake that request
            self._releases.start(self._release(lease, _OVERTAKE_TIME))
        return self._releases.start(self._release(lease))

    async def _leave_to_expire(self, lease: Lease) -> LostError | None:
        """Make a lock last for its minimum hold without this process, and keep its expiry from counting as a loss."""
        claim, owner, token = lease.claim, lease.owner, lease.token
        rest = replace(claim, ttl=protocol.covering_ttl(max(lease.hold_until - loop_time(), 0)))
        try:
            # The lease usually lasts that long already. The call also finds a forced release, as a release would.
            await self._call(self._release_window, "Extend", rest.extend(owner, token), protocol.term)
        except DlmError as error:
            # It is no loss if the lock has expired since the block ended, or was freed at the end of the hold.
            if isinstance(error, LostError) and loop_time() < min(lease.deadline, lease.hold_until):
                return lease.error(error.reason)
            if lease.deadline < lease.hold_until:  # a slow response has used up part of the lease
                warn("cannot confirm the minimum hold of %r, so the job may run again: %s", claim.key, error)
        await self._report_planned_expiry(lease)
        return None

    async def _mark_finished(self, lease: Lease) -> LostError | None:
        """Extend a tick's lock to the window, and leave it in the store. Return a loss if a standby may run it again.

        That one request decides: it fails if the lock has expired, and after it the lock cannot expire within the
        window. The lock is not released after a failure either, because the store may have applied the request.
        """
        claim = lease.claim
        request = Request(replace(claim, ttl=claim.window).extend(lease.owner, lease.token), protocol.term)
        call = Call("Extend", lambda _: request, lease.max_pause)

        def attempt() -> Awaitable[protocol.Term]:
            return Race(self.nodes, self._release_window, call).run()

        marking = Task(self.nodes.retry(attempt, lambda: claim.ttl, call.max_pause))
        try:
            if not await self.nodes.running.wait([marking], claim.ttl):
                raise UnavailableError(f"no node confirmed it within {claim.ttl:.3g}s")
            marking.result()
        except DlmError as error:
            lease.failure = f"the tick may not be marked as finished: {error}"
            return lease.error(error.reason if isinstance(error, LostError) else "expired")
        finally:
            marking.cancel()
        await self.nodes.running.wait([self._releases.start(self._report_planned_expiry(lease))], _RELEASE_TIME)
        return None

    async def _report_planned_expiry(self, lease: Lease) -> None:
        report = Request(lease.claim.planned_expiry(lease.owner, lease.token), dict)
        with suppress(DlmError):  # the daemon may keep no history, or a proxy may not pass the call
            await Race(
                self.nodes, self._release_window, Call("Report", lambda _: report, service="HistoryService")
            ).run()

    async def _release_later(self, lease: Lease) -> None:
        await sleep(lease.hold_until - loop_time())
        await self._release(lease)

    async def _release(self, lease: Lease, delay: float = 0) -> LostError | None:
        if delay:
            await sleep(delay)
        claim, in_doubt = lease.claim, False
        body = claim.release(lease.owner, lease.token) if lease.token else claim.withdraw(lease.request_id)

        budget = max(claim.ttl, RETRY_TIME)
        end = loop_time() + budget
        call = Call("Release", lambda _: Request(body, dict), lambda at: max((end - at) / 2, _MIN_PAUSE))

        async def attempt() -> None:
            nonlocal in_doubt
            race = Race(self.nodes, self._release_window, call)
            try:
                await race.run()
            except DlmError as error:
                in_doubt, lease.release_failure = in_doubt or race.in_doubt, str(error)
                raise

        try:
            await self.nodes.retry(attempt, lambda: budget, call.max_pause)
        except LostError as error:
            # It is no loss if an earlier attempt may have succeeded, or if the lock has expired since the call.
            return None if in_doubt or loop_time() >= lease.deadline else lease.error(error.reason)
        except DlmError as error:
            warn("cannot release %r, which is left to expire: %s", claim.key, error)
        return None

    async def get(self, key: str, verify: _Verify | None = None) -> protocol.KeyInfo:
        self._check_open()
        body = {"key": protocol.check_text("key", key, 1, 512)}
        return await self._call(self._read_window, "Get", body, protocol.key_info, verify)

    async def page(self, prefix: str, after: str) -> tuple[list[protocol.KeyInfo], str]:
        self._check_open()
        body = {"prefix": protocol.check_text("prefix", prefix, 0, 512), "after": after}
        return await self._call(self._read_window, "List", body, protocol.page)

    async def _call(
        self, window: Window, method: str, body: protocol.Body, parse: _Parse[T], verify: _Verify | None = None
    ) -> T:
        call = Call(method, lambda _: Request(body, parse), verify=verify)
        return await self.nodes.retry(lambda: Race(self.nodes, window, call).run(), lambda: RETRY_TIME)

    async def close(self, caller: object) -> None:
        """End all waits and locks. A lock whose block still runs is released when the block ends."""
        self.closed = True
        for lease in [*self._renewer.leases]:
            lease.end("closed")
            self._renewer.notify(lease)
        for lease in [*self._waits, *(lease for lease in self._renewer.leases if lease not in self._blocks)]:
            self._free(lease)
        running = self.nodes.running
        end = running.now() + max(_RELEASE_TIME, 2 * self.nodes.slowness)
        blocks = [ended for lease, ended in self._blocks.items() if lease.block is not caller]
        in_time = await running.wait(blocks, end - running.now())
        while in_time and (releases := [release for release in self._releases if not release.done()]):
            in_time = await running.wait(releases, end - running.now())
        self._min_holds.cancel()
        self._renewer.requests.cancel()
        self.nodes.surveys.cancel()
        self.transport.close_idle()

    def lose(self, key: str) -> bool:
        """End a key's locks as if a renewal had found them gone, and return whether it had any."""
        leases = [lease for lease in self._renewer.leases if lease.claim.key == key and lease.remaining()]
        for lease in leases:
            lease.end("gone")
            self._renewer.notify(lease)
            lease.on_loss()
        return bool(leases)

    def _check_open(self) -> None:
        if self.closed:
            raise ClosedError("the client is closed")
