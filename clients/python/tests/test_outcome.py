"""Whether a block ran, for each kind of block in both APIs; and the warning of a call that keeps failing."""

import asyncio
import json
import math
import pickle
from dataclasses import dataclass

import pytest
from fakes import Host, World, failure, virtual

import dlm_client as dlm
from dlm_client import Outcome, outcome_of
from dlm_client._loop import Task, loop_time, sleep
from dlm_client._protocol import Response
from dlm_client.testing import FakeAsyncClient, FakeClient

# All of them lock the key p/a.
BLOCKS = {
    "lock": lambda client, **options: client.lock("p/a", **options),
    "shared": lambda client, **options: client.lock("p/a", shared=True, **options),
    "semaphore": lambda client, **options: client.lock("p/a", permits=2, **options),
    "lock_all": lambda client, **options: client.lock_all(["p/a", "p/b"], **options),
    "lock_any": lambda client, **options: client.lock_any("p", ["a"], **options),
    "lock_items": lambda client, **options: client.lock_items("p", ["a", "b"], 2, **options),
    "once": lambda client, **options: client.once("p/a", min_hold=60, **options),
    "takeover": lambda client, **options: client.takeover("p/a", window=3600, **options),
    "lead": lambda client, label="n": client.lead("p/a", label),
}


@dataclass
class Relative:
    """One way to run a function under a lock, on a double of its own."""

    kind: str
    client: FakeClient | FakeAsyncClient

    def run(self, function, **options):
        if isinstance(self.client, FakeAsyncClient):
            return asyncio.run(self.run_async(function, **options))
        if self.kind == "locked":
            return self.client.locked("p/a", **options)(function)()
        with self.client.acquire("p/a", **options) if self.kind == "acquire" else self.block(**options):
            return function()

    async def run_async(self, function, **options):
        async def call():
            return function()

        if self.kind == "locked":
            return await self.client.locked("p/a", **options)(call)()
        async with await self.client.acquire("p/a", **options) if self.kind == "acquire" else self.block(**options):
            return function()

    def block(self, **options):
        return BLOCKS[self.kind](self.client, **options)

    def fail_with(self, reason):
        """Make the store refuse all further calls."""
        status, body = failure(reason, lost={"reason": "gone"})

        async def post(*_):
            return Response(status, json.dumps(body).encode())

        self.client._memory.post = post


@pytest.fixture(params=[FakeClient, FakeAsyncClient])
def client(request):
    client = request.param()
    yield client
    if closing := client.close():
        asyncio.run(closing)


@pytest.fixture(params=[*BLOCKS, "locked", "acquire"])
def relative(request, client):
    return Relative(request.param, client)


@dataclass(frozen=True)
class FrozenError(Exception):
    pass


def never():
    pytest.fail("the function ran")


def raised(function, *args, **options):
    try:
        function(*args, **options)
    except Exception as error:
        return error
    pytest.fail("nothing was raised")


def held_error():
    with FakeClient() as other, other.lock("busy"):
        return raised(other.lock("busy", wait=0).__enter__)


def lost_error():
    def lose():
        with FakeClient() as other, other.lock("k"):
            other.lose("k")

    return raised(lose)


def test_wrong_argument_and_refusal_are_not_run(relative):
    invalid = raised(relative.run, never, label="two words")
    relative.fail_with("UNSUPPORTED")
    refused = raised(relative.run, never)
    assert (type(invalid), outcome_of(invalid)) == (dlm.InvalidError, Outcome.NOT_RUN)
    assert (type(refused), outcome_of(refused)) == (dlm.UnsupportedError, Outcome.NOT_RUN)


@pytest.mark.parametrize(
    ("make", "before"),
    [(held_error, Outcome.NOT_RUN), (lost_error, Outcome.RAN_UNPROTECTED), (KeyError, Outcome.RAN)],
)
@pytest.mark.parametrize("lose", [False, True])
def test_outermost_block_decides_and_keeps_the_exception(relative, make, before, lose):
    own = make()
    assert outcome_of(own) is before

    def fail():
        if lose:
            relative.client.lose("p/a")
        raise own

    assert raised(relative.run, fail) is own
    assert outcome_of(own) is (Outcome.RAN_UNPROTECTED if lose else Outcome.RAN)
    assert outcome_of(pickle.loads(pickle.dumps(own))) is outcome_of(own)


def test_loss_after_a_success_is_unprotected(relative):
    error = raised(relative.run, lambda: relative.client.lose("p/a"))
    assert (type(error), outcome_of(error)) == (dlm.LostError, Outcome.RAN_UNPROTECTED)


def test_loss_that_only_the_release_finds_is_unprotected(relative):
    error = raised(relative.run, lambda: relative.fail_with("LOST"))
    assert (type(error), outcome_of(error)) == (dlm.LostError, Outcome.RAN_UNPROTECTED)


@pytest.mark.parametrize("reason", ["PERMISSION_DENIED", "UNAUTHENTICATED", "INVALID", "QUOTA_EXCEEDED"])
def test_failed_release_does_not_read_as_not_run(relative, reason):
    def work():
        relative.fail_with(reason)
        return 7

    if relative.kind == "takeover":  # a standby may run it again
        assert outcome_of(raised(relative.run, work)) is Outcome.RAN_UNPROTECTED
    else:
        assert relative.run(work) == 7


def test_frozen_exception_survives_a_loss(client):
    def fail():
        client.lose("p/a")
        raise FrozenError

    error = raised(Relative("lock", client).run, fail)
    assert (type(error), outcome_of(error)) == (FrozenError, Outcome.RAN_UNPROTECTED)


def test_loss_before_the_block_is_not_run():
    with FakeClient() as client:
        lock = client.acquire("k")
        client.lose("k")
        assert outcome_of(raised(lock.__enter__)) is Outcome.NOT_RUN
        assert outcome_of(raised(lock.release)) is Outcome.RAN_UNPROTECTED

    async def enter():
        async with FakeAsyncClient() as client:
            lock = await client.acquire("k")
            client.lose("k")
            await lock.__aenter__()

    error = raised(asyncio.run, enter())
    assert (type(error), outcome_of(error)) == (dlm.LostError, Outcome.NOT_RUN)


def test_key_that_cannot_be_formatted_is_not_run():
    with FakeClient() as client:
        error = raised(client.locked("{order.id}")(lambda order: never()), None)
    assert (type(error), outcome_of(error)) == (AttributeError, Outcome.NOT_RUN)


def test_timeout_has_the_outcome_of_the_block_that_it_cancelled():
    async def time_out(client):
        async with asyncio.timeout(None) as timeout:
            if (await client.get("k")).holders:
                timeout.reschedule(0)
            async with client.lock("k"):
                timeout.reschedule(0)
                await asyncio.Future()

    async def outcomes():
        async with FakeAsyncClient() as client:
            [running] = await asyncio.gather(time_out(client), return_exceptions=True)
            async with client.lock("k"):
                [waiting] = await asyncio.gather(time_out(client), return_exceptions=True)
        return [(type(error), outcome_of(error)) for error in (running, waiting)]

    assert asyncio.run(outcomes()) == [(TimeoutError, Outcome.RAN), (TimeoutError, Outcome.NOT_RUN)]


def test_members_of_a_group_get_the_outcome_of_the_block():
    try:
        with FakeClient() as client, client.lock("k"):
            raise ExceptionGroup("tasks", [held_error(), KeyError()])
    except* dlm.HeldError as group:
        outcomes = outcome_of(group), outcome_of(group.exceptions[0])
    except* KeyError:
        pass
    assert outcomes == (Outcome.RAN, Outcome.RAN)
    assert outcome_of(ExceptionGroup("", [held_error()])) is Outcome.NOT_RUN
    assert outcome_of(ExceptionGroup("", [lost_error(), held_error()])) is Outcome.RAN_UNPROTECTED


def test_unrelated_exception_promises_no_safe_retry():
    later, cycle = KeyError(), KeyError()
    later.__context__, cycle.__cause__ = held_error(), cycle
    assert [outcome_of(error) for error in (None, later, cycle)] == [Outcome.RAN] * 3


@virtual
async def test_calls_do_not_share_the_error_of_an_unresolved_host():
    world = World("dlm://a")

    async def resolve(_):
        raise dlm.InvalidError("no such host")

    async def fail():
        with pytest.raises(dlm.InvalidError, match="no such host") as caught:
            await world.acquire()
        return caught.value

    world.resolve = resolve
    assert await fail() is not await fail()


@pytest.fixture
def warnings(monkeypatch):
    logged = []
    monkeypatch.setattr("dlm_client._nodes.warn", lambda text, *args: logged.append((loop_time(), text % args)))
    return logged


@pytest.mark.parametrize("kind", BLOCKS)
@pytest.mark.parametrize(
    ("fault", "reads_fail", "first", "cause"),
    [
        (failure("GRANTS_PAUSED"), False, 2.75, "grants_paused"),  # the pause from 2.75 ends after the third second
        ("refused", True, 2.75, "refused"),
        (failure("RATE_LIMITED", retryAfter="5s"), False, 0, "rate_limited"),
    ],
)
@virtual
async def test_each_call_warns_by_its_third_second_of_failures(kind, fault, reads_fail, first, cause, warnings):
    host = Host()
    host.fault = lambda method, _: fault if method in ("TryLock", "Acquire") or reads_fail else None
    leases = [host.lease_for(claim) for claim in BLOCKS[kind](dlm.Client("dlm://a"))._claims]
    waiting = Task(host.session.acquire(*leases))
    await sleep(3)
    [(at, text)] = warnings
    assert (round(at, 6), cause in text, waiting.done()) == (first, True, False)


@pytest.mark.parametrize(("fault", "first"), [(failure("GRANTS_PAUSED"), 2.75), ("silent", 10)])
@virtual
async def test_wait_repeats_its_warning_each_minute(fault, first, warnings):
    world = World()
    world.faults = {(node, method): fault for node in "abc" for method in ("TryLock", "Acquire")}
    waiting = Task(world.acquire(wait=math.inf))
    await sleep(150)
    assert (round(warnings[0][0], 6), len(warnings), waiting.done()) == (first, 3, False)
