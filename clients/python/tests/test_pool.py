"""Pools, in virtual time and on the test doubles."""

import asyncio
import math

import pytest
from fakes import Host, failure, virtual

import dlm_client as dlm
from dlm_client._loop import Task, loop_time, sleep, wait
from dlm_client._protocol import Claim
from dlm_client.testing import FakeAsyncClient, FakeClient


def pool(label="me", wait=math.inf, ttl=None, items="ab"):
    return dlm.Client("dlm://a")._pool("p", list(items), ttl, wait, label)


async def fill(host):
    return [await host.start(Claim(f"p/{item}", 30, 0, label="other")) for item in "ab"]


FULL = {"p/a": ["other"], "p/b": ["other"]}


@virtual
async def test_callers_are_served_in_order_and_only_the_first_waits_for_items():
    host, waiters = Host(), []
    held = [await host.start(pool("x")), await host.start(pool("y"))]
    assert [lease.claim.key for lease in held] == ["p/a", "p/b"]
    for label in "123":
        waiters.append(Host(host.store).start(pool(label)))
        await sleep(1)
    await sleep(100)
    queue = ["1+pool", "2+pool", "3+pool"]
    assert await host.labels() == {"p": queue, "p/a": ["x+item", "1+item"], "p/b": ["y+item", "1+item"]}
    assert [(await host.session.get(key)).holders[0].ttl for key in ("p", "p/a")] == [10, 30]

    await host.session.finish(held[1])
    first = await waiters[0]
    assert (first.claim.key, first.token > held[1].token, loop_time()) == ("p/b", True, 103)
    await sleep(100)
    assert await host.labels() == {"p": queue[1:], "p/a": ["x+item", "2+item"], "p/b": ["1+item", "2+item"]}
    assert (first.loss(), waiters[1].done()) == (None, False)


@virtual
async def test_spare_item_is_released():
    host = Host()
    held, waiter = await fill(host), host.start(pool())
    await sleep(1)
    await host.session.finish(*held)
    assert {(await waiter).claim.key: ["me+item"]} == await host.labels()


@virtual
async def test_try_skips_the_queue():
    host = Host()
    await host.start(Claim("p", 30, 0))
    assert [(await host.start(pool(wait=0))).claim.key for _ in "ab"] == ["p/a", "p/b"]


@pytest.mark.parametrize("patience", [0, 5])
@pytest.mark.parametrize("ahead", [None, 3, math.inf])
@virtual
async def test_one_limit_covers_the_whole_wait(patience, ahead):
    host = Host()
    await fill(host)
    if ahead:
        host.start(pool("ahead", wait=ahead))
    await sleep(1)
    with pytest.raises(dlm.HeldError, match="no item of the pool") as held:
        await host.start(pool(wait=patience))
    assert (held.value.key, round(loop_time(), 2)) == ("p", 1 + patience)
    assert "me+" not in str(await host.labels())


@pytest.mark.parametrize("reason", ["INVALID", "PERMISSION_DENIED"])
@virtual
async def test_turn_uses_the_callers_ttl_if_the_short_one_is_refused(reason):
    host = Host()
    host.fault = lambda _, body: failure(reason) if body.get("ttl") == "10.000s" else None
    await host.start(pool())
    assert await host.labels() == {"p/a": ["me+item"]}


@virtual
async def test_waiter_does_not_queue_again_in_a_new_cluster():
    host = Host()
    await Host(host.store).start(Claim("p", 30, 0))
    waiter = host.start(pool())
    await sleep(3)
    host.crash()
    await sleep(3)
    host.store, host.cluster, host.fault = Host().store, "two", lambda *_: None
    with pytest.raises(dlm.InvalidError, match="not in the cluster"):
        await waiter


@virtual
async def test_loss_of_the_turn_is_ignored():
    host = Host()
    held, waiter = await fill(host), host.start(pool())
    await sleep(1)
    host.store.remove_holders("p")
    await sleep(20)
    await host.session.finish(held[0])
    assert (await waiter).claim.key == "p/a"


@virtual
async def test_wait_outlasts_an_outage_and_a_try_does_not():
    host = Host()
    host.fault = lambda _, body: "refused" if body["key"] != "p" and loop_time() < 60 else None
    with pytest.raises(dlm.UnavailableError):
        await host.start(pool(wait=0))
    assert {(await host.start(pool())).claim.key: ["me+item"]} == await host.labels()


@virtual
async def test_wait_does_not_queue_behind_its_own_unanswered_try():
    host = Host()
    host.fault = lambda _, body: "lost" if body["key"] == "p/a" and loop_time() < 15 else None
    assert (await host.start(pool(ttl=3600, items="a"))).claim.key == "p/a"
    assert loop_time() < 60


@pytest.mark.parametrize("method", ["TryLock", "Acquire"])
@virtual
async def test_refusal_of_one_item_ends_the_call(method):
    host = Host()
    await fill(host)
    host.fault = lambda name, body: failure("PERMISSION_DENIED") if (name, body["key"]) == (method, "p/b") else None
    with pytest.raises(dlm.PermissionDeniedError):
        await host.start(pool())
    assert await host.labels() == FULL


@pytest.mark.parametrize("close", [False, True])
@pytest.mark.parametrize("free_at", [0, 100])
@virtual
async def test_cancellation_at_any_point_leaves_nothing(close, free_at):
    for steps in range(1000):
        other = Host()
        host = Host(other.store)
        held, lease = await fill(other), host.lease_for(pool())
        acquiring = Task(host.session.acquire(lease))
        for step in range(steps):
            if step == free_at:
                Task(other.session.finish(*held))
            await sleep(0)
        granted = acquiring.done()
        await sleep(0)  # a job has started before the next is submitted
        await (host.session.close(None) if close else host.session.finish(lease))
        assert "me+" not in str(await other.labels()), steps
        assert await wait([acquiring], 1)
        await other.session.finish(*held)
        if granted:
            return
    pytest.fail("no item was ever granted")


def test_item_key_and_label():
    with FakeClient() as client:
        client.acquire("tty//dev/0")  # out of service
        with client.lock_any("tty", iter(["/dev/0", "/dev/1"]), label="é" * 64) as lock:
            assert (lock.item, lock.key) == ("/dev/1", "tty//dev/1")
            assert lock.owner.rpartition("/")[0] == "é" * 60 + "+item:2"
            pytest.raises(dlm.HeldError, client.acquire_any, "tty", ["/dev/0", "/dev/1"], wait=0.01)
        lock = client.acquire_any("tty", ["/dev/1"])
        client.lose(lock.key)
        assert (lock.lost.is_set(), pytest.raises(dlm.LostError, lock.release).value.key) == (True, "tty//dev/1")


def test_async_waiter_can_be_cancelled_and_a_loss_cancels_the_block():
    async def main():
        async with FakeAsyncClient() as client:
            first = await client.acquire_any("p", ["a"])
            waiter = asyncio.create_task(client.acquire_any("p", ["a"]))
            while not (await client.get("p/a")).waiters:
                pass
            waiter.cancel()
            await asyncio.wait([waiter])
            assert [(info.key, info.waiters) async for info in client.list()] == [("p/a", ())]
            await first.release()
            async with client.lock_any("p", ["a"]) as lock:
                client.lose(f"p/{lock.item}")
                await asyncio.Event().wait()

    pytest.raises(dlm.LostError, asyncio.run, main())


@pytest.mark.parametrize(
    ("name", "items", "message"),
    [
        ("", ["a"], "pool"),
        ("p", "ab", "collection"),
        ("p", None, "collection"),
        ("p", [], "0 items"),
        ("p", list(map(str, range(257))), "257 items"),
        ("p", ["a", ""], "each item"),
        ("p", [1], "each item"),
        ("p", ["a" * 511], "510 bytes"),
        ("p", ["a", "b", "a"], "'a' twice"),
    ],
)
def test_invalid_arguments(name, items, message):
    pytest.raises(dlm.InvalidError, FakeClient().lock_any, name, items).match(message)
