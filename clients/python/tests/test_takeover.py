"""Takeover: the standby and the mark in virtual time, and the outcomes of a block on the test doubles."""

import asyncio
import contextlib
import math

import pytest
from fakes import Host, failure, virtual

import dlm_client as dlm
from dlm_client._loop import Task, get_running_loop, loop_time, sleep, wait
from dlm_client._protocol import Claim
from dlm_client.testing import FakeAsyncClient, FakeClient


def tick(label="me", window=3600, ttl=None):
    return dlm.Client("dlm://a")._takeover("k", window, ttl, False, label)


def hosts(count):
    first = Host()
    return [first, *(Host(first.store) for _ in range(count - 1))]


async def complete(host, lease):
    lease.finished = True
    return await host.session.finish(lease)


async def error_of(task):
    await wait([task])
    return pytest.raises(dlm.DlmError, task.result).value


@virtual
async def test_standby_takes_over_when_the_lease_expires_and_the_tick_then_stays_finished():
    a, b, c = hosts(3)
    first = await a.start(tick("a"))
    second = b.start(tick("b"))
    await sleep(100.5)
    third = c.start(tick("c"))
    assert (first.remaining(), await a.labels()) == (29.5, {"k": ["a+run:3600s"], "k/standbys": ["b+standby"]})
    a.crash()
    await sleep(29)
    c.crash()
    run = await second
    assert (round(loop_time(), 2), (await b.labels())["k"]) == (130, ["b+takeover:3600s"])
    assert (run.token > first.token, first.loss().reason) == (True, "expired")

    c.fault = lambda *_: None
    await sleep(200 - loop_time())
    assert await complete(b, run) is None
    assert "finished" in str(await error_of(third))
    assert loop_time() <= 201
    await b.session.close(None)
    assert [(call.method, call.body.get("ttl")) for call in b.calls[-2:]] == [("Extend", "3600.000s"), ("Report", None)]
    await sleep(3799.9 - loop_time())
    assert isinstance(await error_of(c.start(tick())), dlm.HeldError)
    await sleep(0.2)
    await c.start(tick())


@pytest.mark.parametrize(
    ("label", "ttl", "stands_by"),
    [
        ("x+once", 30, False),
        ("plain", 30, True),
        ("x+once/y", 30, True),
        ("x+run:60s", 60, False),  # its own window counts, not the standby's
        ("x+takeover:60s", 60, False),
        ("x+run:60s", 30, True),
        ("a/b+takeover:9000s", 4000, True),
        ("x+run:60s/y", 60, True),
    ],
)
@virtual
async def test_only_an_unfinished_runner_or_a_plain_lock_is_waited_for(label, ttl, stands_by):
    a, b = hosts(2)
    await a.start(Claim("k", ttl, 0, label=label))
    assert await wait([b.start(tick())], 5) != stands_by


@virtual
async def test_standby_is_listed_while_it_stands_by():
    a, b = hosts(2)
    run = await a.start(tick("a"))
    standby = b.start(tick("b"))
    await sleep(100)
    assert await a.labels() == {"k": ["a+run:3600s"], "k/standbys": ["b+standby"]}
    b.crash()
    await sleep(60)
    assert list(await a.labels()) == ["k"]
    b.fault = lambda *_: None
    await sleep(15)
    assert list(await a.labels()) == ["k", "k/standbys"]
    await complete(a, run)
    await error_of(standby)
    assert list(await a.labels()) == ["k"]


@pytest.mark.parametrize("fault", ["refused", "silent", failure("PERMISSION_DENIED"), failure("UNSUPPORTED")])
@virtual
async def test_standby_that_cannot_be_listed_takes_over_as_soon(fault):
    a, b = hosts(2)
    await a.start(tick("a"))
    a.crash()
    b.fault = lambda _, body: fault if body.get("key") == "k/standbys" else None
    await b.start(tick("b"))
    assert round(loop_time(), 2) == 30


@virtual
async def test_renewal_that_arrives_after_the_mark_does_not_undo_it():
    a, b = hosts(2)
    run = await a.start(tick())
    await complete(a, run)
    await a.store._serve("Extend", run.claim.extend(run.owner, run.token))
    await sleep(100)
    assert (type(await error_of(b.start(tick()))), loop_time()) == (dlm.HeldError, 100)


@pytest.mark.parametrize(
    ("fault", "error"),
    [
        (None, dlm.HeldError),
        ("refused", dlm.UnavailableError),
        ("silent", dlm.UnavailableError),
        (failure("RATE_LIMITED"), dlm.RateLimitedError),
        (failure("UNAUTHENTICATED"), dlm.UnauthenticatedError),
    ],
)
@virtual
async def test_standby_gives_up_before_a_missed_mark_can_expire(fault, error):
    a, b = hosts(2)
    await a.start(tick(window=100))
    standby = b.start(tick(window=100))
    await sleep(0.5)
    b.fault = lambda *_: fault
    assert isinstance(await error_of(standby), error)
    assert round(loop_time(), 6) == 98.999


@pytest.mark.parametrize(
    ("method", "fault"),
    [
        ("TryLock", failure("UNAUTHENTICATED")),
        ("TryLock", failure("INVALID")),
        ("TryLock", (400, "plain HTTP on a TLS port")),
        ("Get", failure("PERMISSION_DENIED")),
    ],
)
@virtual
async def test_new_call_does_not_stand_by_without_access(method, fault):
    a, b = hosts(2)
    await a.start(tick())
    b.fault = lambda name, _: fault if name in (method, "Acquire") else None
    assert not isinstance(await error_of(b.start(tick())), dlm.HeldError)
    assert loop_time() <= 10


@pytest.mark.parametrize("fault", ["refused", "silent", "lost", failure("GRANTS_PAUSED"), failure("RATE_LIMITED")])
@pytest.mark.parametrize("finished", [False, True])
@virtual
async def test_outage_at_the_start_is_outlasted(fault, finished, monkeypatch):
    warnings = []
    monkeypatch.setattr("dlm_client._standby.warn", lambda *args: warnings.append(args))
    a, b = hosts(2)
    if finished:
        await complete(a, await a.start(tick("a")))
    b.fault = lambda *_: fault if loop_time() < 100 else None
    with pytest.raises(dlm.HeldError) if finished else contextlib.nullcontext():
        await b.start(tick("b"))
    assert (await a.labels(), len(warnings)) == ({"k": ["a+run:3600s" if finished else "b+run:3600s"]}, 1)


@pytest.mark.parametrize("options", [{}, {"shared": True}, {"permits": 2}])
@virtual
async def test_other_locks_only_delay_the_run(options):
    other, *standbys = hosts(3)
    lock = await other.start(Claim("k", 30, 0, **options))
    calls = [host.start(tick()) for host in standbys]
    await sleep(100.5)  # between two polls
    if "permits" not in options:
        other.start(Claim("k", 30, math.inf, **options))  # the key is never free
        await sleep(1)
    await other.session.finish(lock)
    await sleep(1)
    winner = [call.done() for call in calls].index(True)
    await complete(standbys[winner], calls[winner].result())
    assert "finished" in str(await error_of(calls[1 - winner]))
    assert (await other.labels())["k"].count("me+run:3600s") == 1


def test_run_under_once_is_skipped():
    with FakeClient() as client, client.once("k", min_hold=60):
        pytest.raises(dlm.HeldError, client.takeover("k", window=3).__enter__).match("claimed")


@virtual
async def test_standby_does_not_take_over_in_a_new_cluster():
    a, b = hosts(2)
    await a.start(tick())
    standby = b.start(tick())
    await sleep(0.5)
    b.crash()
    await sleep(2)
    b.store, b.cluster, b.fault = Host().store, "two", lambda *_: None
    assert "not in the cluster" in str(await error_of(standby))


@virtual
async def test_grant_after_the_cutoff_is_given_back():
    async def acquire_and_pause(lease, end):
        keeper = await acquire(lease, end)
        if "+run" in lease.claim.label:
            get_running_loop().now = 100  # no timer has run yet
        return keeper

    host = Host()
    standby = host.start(tick(window=100, ttl=50))
    acquire, host.session.acquire_until = host.session.acquire_until, acquire_and_pause
    assert "window is over" in str(await error_of(standby))
    assert await host.labels() == {}


@pytest.mark.parametrize(
    ("fault", "error"),
    [
        (failure("INVALID"), dlm.InvalidError),
        (failure("PERMISSION_DENIED"), dlm.PermissionDeniedError),
        (failure("HELD"), None),
        ("refused", None),
    ],
)
@virtual
async def test_job_does_not_run_if_the_window_is_refused_as_a_ttl(fault, error):
    host = Host()
    host.fault = lambda _, body: fault if body["key"] == "k/ttl-check" else None
    with pytest.raises(error, match="window of 3600s") if error else contextlib.nullcontext():
        await host.start(tick())
    assert list(await host.labels()) == ([] if error else ["k"])
    assert (host.calls[1].body["ttl"], host.calls[1].body["label"]) == ("3600.000s", "me")


@virtual
async def test_lock_that_is_lost_before_the_run_is_not_handed_out():
    host = Host()
    host.fault = lambda method, body: "refused" if body["key"] != "k" or method == "Extend" else None
    assert isinstance(await error_of(host.start(tick(ttl=3))), dlm.LostError)


@pytest.mark.parametrize(
    ("faults", "loss", "marked"),
    [
        (["refused"] * 20, None, True),
        (["lost"] * 3, None, True),
        (["lost"] * 1000, "expired", True),
        (["refused"] * 1000, "expired", False),
        (["silent"] * 1000, "expired", False),
        ([failure("LOST", lost={"reason": "taken"})], "taken", False),
    ],
)
@virtual
async def test_mark_is_repeated_and_never_followed_by_a_release(faults, loss, marked):
    host, faults = Host(), list(faults)
    run = await host.start(tick())
    host.calls.clear()
    host.fault = lambda *_: faults.pop() if faults else None
    error = await complete(host, run)
    assert (error and error.reason, loop_time() <= 30) == (loss, True)
    await host.session.close(None)
    await sleep(100)
    assert (host.log("Release"), bool(await host.labels())) == ([], marked)


@pytest.mark.parametrize("reason", ["closed", "expired"])
@virtual
async def test_lost_run_is_not_marked(reason):
    host = Host()
    run = await host.start(tick())
    run.end(reason)
    assert ((await complete(host, run)).reason, await host.labels()) == (reason, {})


@pytest.mark.parametrize("close", [False, True])
@pytest.mark.parametrize("free_at", ["TryLock", "Get", None])
@virtual
async def test_cancellation_at_any_point_leaves_nothing(close, free_at):
    for steps in range(150):
        a, b = hosts(2)
        first, lease = await a.start(tick("a")), b.lease_for(tick("b"))
        acquiring = Task(b.session.acquire(lease))
        b.fault = lambda method, _, a=a: a.store.remove_holders("k") if method == free_at else None
        for _ in range(steps):
            await sleep(0)
        granted = acquiring.done()
        await sleep(0)  # a job has started before the next is submitted
        await (b.session.close(None) if close else b.session.finish(lease))
        assert (await a.labels(), await wait([acquiring], 1)) in [({}, True), ({"k": ["a+run:3600s"]}, True)], steps
        await a.session.finish(first)
        if granted:
            break
    assert granted == (free_at is not None)


def state(client):
    return [holder.ttl for holder in client.get("k").holders]


@pytest.mark.parametrize(
    ("error", "retry_failed", "finished"),
    [
        (None, False, True),
        (None, True, True),
        (ValueError, False, True),
        (ValueError, True, False),
        (KeyboardInterrupt, False, False),
        (SystemExit, False, False),
    ],
)
def test_outcome_of_a_block(error, retry_failed, finished):
    with FakeClient() as client:
        expected = pytest.raises(error) if error else contextlib.nullcontext()
        with expected, client.takeover("k", window=59.5, retry_failed=retry_failed) as lock:
            assert (lock.key, state(client)) == ("k", [20])
            if error:
                raise error
        assert state(client) == ([60] if finished else [])


def test_loss_passes_the_tick_on_and_a_release_finishes_it():
    with FakeClient() as client:
        with pytest.raises(dlm.LostError), client.takeover("k", window=60):
            client.lose("k")
        with client.takeover("k", window=60) as lock:
            lock.release()
        for block in client.takeover("k", window=60), client.once("k", min_hold=60):
            pytest.raises(dlm.HeldError, block.__enter__)


@pytest.mark.parametrize(
    ("ending", "finished"),
    [
        ("returns", True),
        ("fails", True),
        ("child in a task group raises", True),
        ("cancelled", False),
        ("cancelled, fails", False),
        ("cancelled, returns", True),
    ],
)
def test_outcome_of_an_async_block(ending, finished):
    async def child():
        raise ValueError

    async def run(client):
        async with client.takeover("k", window=60):
            if "task group" in ending:
                async with asyncio.TaskGroup() as group:
                    group.create_task(child())
            try:
                if "cancelled" in ending:
                    asyncio.current_task().cancel()
                await asyncio.sleep(0)
            except asyncio.CancelledError:
                if ending == "cancelled":
                    raise
            if "fails" in ending:
                raise ValueError

    async def main():
        async with FakeAsyncClient() as client:
            await asyncio.gather(run(client), return_exceptions=True)
            return [holder.ttl for holder in (await client.get("k")).holders]

    assert asyncio.run(main()) == ([60] if finished else [])


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        *(({"window": window}, "window") for window in (0, -1, "60", True, math.nan, math.inf)),
        *(({"ttl": ttl}, "half the window") for ttl in (0, 30.001, "1")),
        ({"key": "k" * 503}, "502 bytes"),
        ({"key": ""}, "key"),
        ({"retry_failed": "no"}, "retry_failed"),
        ({"label": "a b"}, "label"),
    ],
)
def test_invalid_arguments(arguments, message):
    pytest.raises(dlm.InvalidError, FakeClient().takeover, **{"key": "k", "window": 60, **arguments}).match(message)
