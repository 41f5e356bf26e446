"""Pools, in virtual time and on the test doubles."""

import asyncio
import math

import pytest
from fakes import Host, failure, virtual

import dlm_client as dlm
from dlm_client import _pool_rules as rules
from dlm_client._loop import Task, loop_time, sleep, wait
from dlm_client._protocol import Claim
from dlm_client.testing import FakeAsyncClient, FakeClient


def pool(label="me", wait=math.inf, ttl=None, items="ab"):
    return dlm.Client("dlm://a")._pool("p", list(items), ttl, wait, label)


async def fill(host):
    return [await host.start(Claim(f"p/{item}", 30, 0, label="other")) for item in "ab"]


QUEUE = "p/queue-8872fa7b26b0c523"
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
    assert await host.labels() == {QUEUE: queue, "p/a": ["x+item", "1+item"], "p/b": ["y+item", "1+item"]}
    assert [(await host.session.get(key)).holders[0].ttl for key in (QUEUE, "p/a")] == [10, 30]

    await host.session.finish(held[1])
    first = await waiters[0]
    assert (first.claim.key, first.token > held[1].token, loop_time()) == ("p/b", True, 103)
    await sleep(100)
    assert await host.labels() == {QUEUE: queue[1:], "p/a": ["x+item", "2+item"], "p/b": ["1+item", "2+item"]}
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
    await host.start(Claim(QUEUE, 30, 0))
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
    host.fault = lambda name, body: failure(reason) if name == "Get" or body.get("ttl") == "10.000s" else None
    await host.start(pool())
    assert await host.labels() == {"p/a": ["me+item"]}


@virtual
async def test_waiter_does_not_queue_again_in_a_new_cluster():
    host = Host()
    await fill(Host(host.store))
    await Host(host.store).start(Claim(QUEUE, 30, 0))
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
    host.store.remove_holders(QUEUE)
    await sleep(20)
    await host.session.finish(held[0])
    assert (await waiter).claim.key == "p/a"


@virtual
async def test_wait_outlasts_an_outage_and_a_try_does_not():
    host = Host()
    host.fault = lambda _, body: "refused" if body["key"] != QUEUE and loop_time() < 60 else None
    with pytest.raises(dlm.UnavailableError):
        await host.start(pool(wait=0))
    assert {(await host.start(pool())).claim.key: ["me+item"]} == await host.labels()


@virtual
async def test_wait_does_not_queue_behind_its_own_unanswered_try():
    host = Host()
    host.fault = lambda name, body: "lost" if name != "Get" and body["key"] == "p/a" and loop_time() < 15 else None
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
@pytest.mark.parametrize("count", [1, 2])
@virtual
async def test_cancellation_at_any_point_leaves_nothing(close, free_at, count):
    for steps in range(1000):
        other = Host()
        host = Host(other.store)
        held, leases = await fill(other), [host.lease_for(pool()) for _ in range(count)]
        acquiring = Task(host.session.acquire(*leases))
        for step in range(steps):
            if step == free_at:
                Task(other.session.finish(*held))
            await sleep(0)
        granted = acquiring.done()
        await sleep(0)  # a job has started before the next is submitted
        await (host.session.close(None) if close else host.session.finish(*leases))
        assert "me+" not in str(await other.labels()), steps
        assert await wait([acquiring], 1)
        await other.session.finish(*held)
        if granted:
            return
    pytest.fail("no item was ever granted")


def start_two(host, claim):
    async def take():
        leases = [host.lease_for(claim), host.lease_for(claim)]
        try:
            await host.session.acquire(*leases)
        except dlm.DlmError:
            await host.session.finish(*leases)
            raise
        return [lease.claim.key for lease in leases]

    return Task(take())


def test_stored_formats():
    assert rules.queue_key("p", ["\U0001f600", "\uffee", "ab", "a"]) == "p/queue-31e5b41582803ab2"
    assert [len(rules.queue_key("p" * n, ["a"])) for n in (489, 490)] == [512, 490]
    assert (rules.queue_role(2), rules.rank(1, 255)) == ("+count:2+pool", "+rank:0000000003e8000000ff")


@virtual
async def test_waiter_delays_only_its_items():
    host = Host()
    await fill(host)
    host.start(pool())
    await sleep(1)
    assert [(await host.start(pool(items=items, wait=5))).claim.key for items in ("cd", "ad")] == ["p/c", "p/d"]
    assert loop_time() == 1


@virtual
async def test_newcomer_leaves_items_for_waiters():
    host = Host()
    await host.start(Claim(rules.queue_key("p", "abc"), 30, 0, label="paused+count:2+pool"))
    assert (await host.start(pool(items="cba", wait=5))).claim.key == "p/c"
    with pytest.raises(dlm.HeldError):
        await host.start(pool(items="abc", wait=5))


@pytest.mark.parametrize("clients", [1, 100])
@virtual
async def test_crowd_is_served_at_once(clients):
    store, claim = Host().store, pool(items=map(str, range(100)))
    hosts = [Host(store, latency=0.005) for _ in range(clients)]
    calls = [hosts[i % clients].start(claim) for i in range(100)]
    assert len({(await call).claim.key for call in calls}) == 100
    assert loop_time() < 2


@virtual
async def test_partial_items_are_yielded_only_to_an_earlier_caller():
    host = Host()
    b = await host.start(Claim("p/b", 30, 0))
    both = start_two(host, pool(items="ba"))
    await sleep(1)
    for label in ("one+item", rules.rank(2**36, 0) + "+item"):
        with pytest.raises(dlm.HeldError):
            await host.start(Claim("p/a", 30, 50, label=label))
    a = await host.start(Claim("p/a", 30, 0.6, label=rules.rank(1, 0) + "+item"))
    await host.session.finish(a, b)
    assert await both == ["p/b", "p/a"]


@virtual
async def test_item_that_is_lost_during_the_wait_does_not_count():
    host = Host()
    b = await host.start(Claim("p/b", 30, 0))
    both = start_two(host, pool())
    await sleep(1)
    host.store.remove_holders("p/a")
    await sleep(30)
    await host.session.finish(b)
    assert await both == list(await host.labels()) == ["p/a", "p/b"]


@pytest.mark.parametrize("patience", [0, 5])
@virtual
async def test_count_takes_all_or_nothing(patience):
    host = Host()
    await host.start(Claim("p/b", 30, 0))
    with pytest.raises(dlm.HeldError, match="fewer than 2"):
        await start_two(host, pool(wait=patience))
    assert (list(await host.labels()), round(loop_time(), 2)) == (["p/b"], patience)


@virtual
async def test_only_a_count_needs_the_permission_to_read():
    host = Host()
    host.fault = lambda name, _: failure("PERMISSION_DENIED") if name == "Get" else None
    with pytest.raises(dlm.PermissionDeniedError, match="must read"):
        await start_two(host, pool())
    assert ((await host.start(pool())).claim.key, loop_time()) == ("p/a", 0)


def test_loss_of_any_item_ends_the_lock():
    with FakeClient() as client:
        lock = client.acquire_items("p", ["c", "b", "a"], 2)
        assert (lock.items, list(lock.tokens)) == (("c", "b"), ["p/c", "p/b"])
        client.lose("p/b")
        assert (lock.lost.is_set(), pytest.raises(dlm.LostError, lock.release).value.key) == (True, "p/b")
        assert not list(client.list())

    async def main():
        async with FakeAsyncClient() as client, client.lock_items("p", ["a", "b"], 2):
            client.lose("p/b")
            await asyncio.Event().wait()

    pytest.raises(dlm.LostError, asyncio.run, main())


@pytest.mark.parametrize("count", [0, 3, True, 1.0, "2"])
def test_invalid_count(count):
    pytest.raises(dlm.InvalidError, FakeClient().lock_items, "p", ["a", "b"], count).match("from 1 to 2")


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
