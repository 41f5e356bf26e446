"""Several keys, the decorator, the default label and the test doubles, on which these tests run."""

import asyncio
import contextlib
import functools
import os
import socket
import time
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import pytest

import dlm_client as dlm
from dlm_client.testing import FakeAsyncClient, FakeClient


@pytest.fixture
def client():
    with FakeClient() as client:
        yield client


def keys(client):
    return [info.key for info in client.list()]


def await_waiters(client, key, count):
    while len(client.get(key).waiters) < count:
        time.sleep(0.001)


def test_default_label_is_host_and_pid_also_after_a_fork(client):
    def label():
        with client.lock("k") as lock:
            return lock.owner.rpartition("/")[0]

    assert label() == f"{socket.gethostname()}:{os.getpid()}"
    if (pid := os.fork()) == 0:
        try:
            os._exit(label() != f"{socket.gethostname()}:{os.getpid()}")
        finally:
            os._exit(2)
    assert os.waitpid(pid, 0)[1] == 0


def test_keys_are_locked_in_byte_order(client):
    with client.lock_all(iter(["b", "\U0001f600", "a", "\uffff", "B", "a"])) as locks:
        assert locks.tokens == {"B": 1, "a": 2, "b": 3, "\uffff": 4, "\U0001f600": 5}
    assert (keys(client), locks.held, locks.lost.is_set()) == ([], False, False)


@pytest.mark.parametrize("wait", [0, 0.01])
def test_all_keys_or_none(client, wait):
    client.acquire("b")
    assert pytest.raises(dlm.HeldError, client.acquire_all, ["a", "b", "c"], wait=wait).value.key == "b"
    assert (keys(client), client.get("b").waiters) == (["b"], ())


@pytest.mark.parametrize("key", "abc")
def test_loss_of_any_key_is_signalled_and_the_others_are_kept(client, key):
    locks = client.acquire_all(["a", "b", "c"])
    client.lose(key)
    assert (locks.held, locks.remaining, locks.lost.wait(0), len(keys(client))) == (False, 0, True, 2)
    assert pytest.raises(dlm.LostError, locks.check).value.key == key
    assert pytest.raises(dlm.LostError, locks.release).value.key == key
    assert keys(client) == []


@pytest.mark.parametrize("key", "ab")
def test_loss_of_an_earlier_key_ends_the_wait(client, key):
    client.acquire("c")
    with ThreadPoolExecutor() as pool:
        waiter = pool.submit(client.acquire_all, ["a", "b", "c"], wait=5)
        await_waiters(client, "c", 1)
        client.lose(key)
        assert pytest.raises(dlm.LostError, waiter.result).value.key == key
    assert (keys(client), client.get("c").waiters) == (["c"], ())


@pytest.mark.parametrize("bad", ["ab", b"ab", None, [], [""], [1], [["a"]], [str(i) for i in range(65)]])
def test_invalid_keys(client, bad):
    pytest.raises(dlm.InvalidError, client.lock_all, bad).match("key")


def test_decorated_function_holds_the_key_of_its_arguments(client):
    @client.locked("{{shop}}:{order.id}:{step}", wait=0)
    def ship(order, step="pack"):
        return keys(client)

    assert (ship(SimpleNamespace(id=7)), ship.__name__, keys(client)) == (["{shop}:7:pack"], "ship", [])
    with client.lock("{shop}:7:send"):
        pytest.raises(dlm.HeldError, ship, step="send", order=SimpleNamespace(id=7))
    pytest.raises(dlm.InvalidError, ship, SimpleNamespace(id=object())).match("differs between processes")


@pytest.mark.parametrize("key", ["{other}", "{}", "{0}", "{", "", len])
def test_invalid_key_of_a_decorator(client, key):
    pytest.raises(dlm.InvalidError, lambda: client.locked(key)(lambda order: None)).match("key")


def generator():
    yield pytest.fail("the body ran")


async def coroutine():
    pytest.fail("the body ran")


async def async_generator():
    yield pytest.fail("the body ran")


@pytest.mark.parametrize(
    "function",
    [generator, coroutine, async_generator, functools.partial(generator), contextlib.contextmanager(generator)],
)
def test_function_that_runs_after_its_call_is_refused(client, function):
    pytest.raises(TypeError, client.locked("k"), function)


@pytest.mark.parametrize("function", [generator, coroutine, async_generator])
def test_wrapper_cannot_hide_such_a_function(client, function):
    async def wrapper():
        return function()

    async def main():
        async with FakeAsyncClient() as async_client:
            await async_client.locked("k")(wrapper)()

    pytest.raises(TypeError, client.locked("k")(lambda: function())).match("without the lock")
    pytest.raises(TypeError, asyncio.run, main()).match("without the lock")


@pytest.mark.parametrize("function", [generator, async_generator, keys])
def test_async_decorator_takes_only_coroutine_functions(function):
    pytest.raises(TypeError, FakeAsyncClient().locked("k"), function)


def test_async_features():
    client = FakeAsyncClient()

    @client.locked("order:{number}")
    async def ship(number):
        await asyncio.sleep(0)
        return [info.key async for info in client.list()]

    async def lose_one():
        async with client.lock_all(["b", "a"]):
            client.lose("b")
            await asyncio.Future()

    async def main():
        async with client:
            assert await ship(7) == ["order:7"]
            with pytest.raises(dlm.LostError, match="'b'"):
                await lose_one()
            await (await client.acquire_all(["a", "b"], wait=0)).release()
            async with client.once("tick", min_hold=60):
                pass
            with pytest.raises(dlm.HeldError):
                await client.acquire("tick", wait=0)

    asyncio.run(main())


def test_double_ignores_the_environment_and_other_doubles(client, monkeypatch):
    monkeypatch.setenv("DLM_TTL", "nonsense")
    client.acquire("k")
    with FakeClient() as other:
        assert other.acquire("k", wait=0).token == 1


def test_double_serves_waiters_in_order_after_a_loss(client):
    def work(label):
        with client.lock("k", label=label) as lock:
            return lock.token

    pytest.raises(KeyError, client.lose, "k")
    first = client.acquire("k")
    with ThreadPoolExecutor() as pool:
        waiters = []
        for label in "abc":
            waiters.append(pool.submit(work, label))
            await_waiters(client, "k", len(waiters))
        client.lose("k")
        assert [waiter.result() for waiter in waiters] == [2, 3, 4]
    assert pytest.raises(dlm.LostError, first.release).value.reason == "gone"


@pytest.mark.parametrize(("options", "admitted"), [({}, 1), ({"permits": 3}, 3), ({"shared": True}, 5)])
def test_double_admits_what_the_daemon_does(client, options, admitted):
    for _ in range(5):
        with contextlib.suppress(dlm.HeldError):
            client.acquire("k", wait=0, **options)
    assert len(client.get("k").holders) == admitted
    pytest.raises(dlm.InvalidError if "permits" in options else dlm.HeldError, client.acquire, "k", wait=0)


def test_double_renews_elects_and_ends_a_minimum_hold(client):
    with client.lead("e", "node", ttl=1.5) as term, client.lock("k", ttl=1.5) as lock:
        with client.once("tick", min_hold=1.6):
            pass
        client.acquire("tick").release()
        assert (client.leader("e"), lock.held) == (dlm.Leader("node", term.token), True)
