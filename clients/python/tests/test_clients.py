"""The public API, with its real thread, on an injected clock and transport."""

import asyncio
import gc
import itertools
import logging
import os
import pickle
import queue
import signal
import sys
import threading
import time
from contextlib import ExitStack, contextmanager, suppress
from logging.handlers import QueueHandler

import pytest
from fakes import Daemon

import dlm_client as dlm
from dlm_client import _base, _loop, _runner, _threads


class World(Daemon):
    now = 0.0

    def advance(self, client, seconds):
        """Move the clock, and wake the client's thread."""
        self.now += seconds
        client._runner.submit(lambda _: _loop.sleep(0))

    async def wait(self, body):
        if body["wait"] == "2.000s":
            self.on_wait()
            await _loop.Future()


@pytest.fixture
def w(monkeypatch):
    world = World()
    monkeypatch.setattr(_base, "now", lambda: world.now)
    monkeypatch.setattr(_base, "Http", lambda _: world)
    yield world
    world.now += 1000  # ends retries and the lingering of threads


@pytest.fixture
def client(w):
    client = dlm.Client("dlm://a")
    yield client
    client._close(None)


@contextmanager
def ticking(w):
    """Let the clock run, so that retries happen."""

    def tick():
        while not stop.wait(0.01):
            w.now += 0.1

    stop, thread = threading.Event(), threading.Thread(target=tick)
    thread.start()
    try:
        yield
    finally:
        stop.set()
        thread.join()


def in_asyncio(test):
    def run(w):
        async def main():
            client = dlm.AsyncClient("dlm://a")
            await test(w, client)
            client._close(None)

        asyncio.run(main())

    return run


def test_block_holds_and_releases(w, client):
    with client.lock("k", ttl=30, shared=True, permits=2, label="me") as lock:
        w.now = 4
        assert (lock.token, lock.remaining, repr(lock)) == (1, 26, "<Lock key='k' token=1 held=True>")
    assert {"mode": "MODE_SHARED", "permits": 2, "ttl": "30.000s", "label": "me"}.items() <= w.calls[0].body.items()
    assert (w.holders, lock.held, lock.lost.is_set(), lock.lost.wait(0.001)) == ({}, False, False, False)
    lock.release()
    assert len(w.log("Release")) == 1
    with pytest.raises(dlm.LostError, match="was released") as caught:
        lock.check()
    assert caught.value.reason == "released"


@pytest.mark.parametrize(
    "lost",
    [
        lambda lock: not lock.held,
        lambda lock: lock.remaining == 0,
        lambda lock: lock.lost.is_set(),
        lambda lock: lock.lost.wait(),
        lambda lock: pytest.raises(dlm.LostError, lock.check),
        lambda lock: pytest.raises(dlm.LostError, lock.release),
    ],
)
def test_each_check_reads_the_clock(w, client, lost):
    lock, stuck = client.acquire("k"), threading.Event()

    async def block_thread(_):
        stuck.wait(0.05)

    client._runner.submit(block_thread)
    w.now = 30
    assert lost(lock)
    stuck.set()


def test_loss_sets_the_event_and_leaving_raises(w, client):
    def work():
        with client.lock("k") as lock:
            w.holders.clear()
            w.advance(client, 10)
            assert lock.lost.wait(20)

    with pytest.raises(dlm.LostError) as caught:
        work()
    copy = pickle.loads(pickle.dumps(caught.value))
    assert (copy.key, copy.token, copy.reason, str(copy)) == ("k", 1, "gone", str(caught.value))


def test_loss_does_not_hide_the_bodys_exception(w, client):
    def work():
        with client.lock("k"):
            w.now = 30
            raise KeyError

    with pytest.raises(KeyError) as caught:
        work()
    assert caught.value.__notes__ == ["lost the lock on 'k': it was not renewed in time"]


@pytest.mark.parametrize("call", [lambda c: c.acquire("k"), lambda c: c.lock("k").__enter__()])
def test_keyboard_interrupt_withdraws(w, client, call):
    w.holders["k"] = "other", "1"
    w.on_wait = lambda: signal.raise_signal(signal.SIGUSR1)  # in the client's thread, so it does not wake this one
    previous = signal.signal(signal.SIGUSR1, signal.default_int_handler)
    try:
        with pytest.raises(KeyboardInterrupt):
            call(client)
    finally:
        signal.signal(signal.SIGUSR1, previous)
    assert w.calls[-1].method == "Withdraw"


def interrupt(call, step):
    """Raise before the given line of a call, as a signal handler can. Return false if it has fewer lines."""
    lines = itertools.count()

    def trace(frame, event, _):
        # Python ignores exceptions from finalizers and weak reference callbacks.
        if frame.f_code.co_name in ("__del__", "_remove"):
            return None
        if event == "line" and next(lines) == step:
            raise KeyboardInterrupt
        return trace

    with suppress(KeyboardInterrupt):
        sys.settrace(trace)
        try:
            call()
        finally:
            sys.settrace(None)
        return False
    return True


def test_interrupt_at_any_line_stops_no_renewal_and_leaks_no_lock(w, client):
    def work():
        with client.lock(f"k{next(keys)}") as lock:
            lock.lost.wait(0.0001)

    bystander, keys = client.acquire("bystander"), itertools.count()
    # A trace function that raises can leave sys.exception() set. The generator confines that.
    for _ in itertools.takewhile(bool, (interrupt(work, step) for step in itertools.count())):
        client.get("k")
    assert next(keys) > 100
    gc.collect()
    w.advance(client, 10)
    while bystander.remaining != 30:
        time.sleep(0.001)
    renewals = [call.body for call in w.calls if call.time == 10 and call.method == "Extend"]
    renewed = [lock["key"] for body in renewals for lock in body.get("locks", [body])]
    assert renewed == ["bystander"]


def test_interrupted_fork_does_not_stop_the_thread(client):
    client.get("k")
    _runner._before_fork()
    try:
        assert client.acquire("k").held
    finally:
        _runner._after_fork_in_parent()


def test_warning_does_not_wait_for_a_locked_handler(monkeypatch):
    records = queue.SimpleQueue()
    handler = QueueHandler(records)
    monkeypatch.setattr(logging.getLogger("dlm_client"), "handlers", [handler])
    with handler.lock:
        thread = threading.Thread(target=_threads.warn, args=("locked handler",))
        thread.start()
        thread.join()
    while records.get().message != "locked handler":
        pass


@pytest.mark.parametrize("kind", [dlm.Client, dlm.AsyncClient])
def test_block_is_no_decorator(w, kind):
    client = kind("dlm://a")
    for block in client.lock("k"), client.lead("k", "n"):
        assert not callable(block)


def test_block_is_entered_once(client):
    block = client.lock("k")
    with block as lock:
        pytest.raises(RuntimeError, block.__enter__).match("only once")
        assert lock.held


def await_renewal(w, client, key):
    w.advance(client, 10)
    deadline = time.monotonic() + 10
    while not any(call.time == 10 and call.body.get("key") == key for call in w.calls):
        assert time.monotonic() < deadline, "the lock is not renewed"
        time.sleep(0.001)


@pytest.mark.parametrize("enter", [lambda block: block.__enter__(), lambda block: ExitStack().enter_context(block)])
def test_block_that_is_entered_by_hand_keeps_its_lock(w, client, enter):
    block = client.lock("k")
    assert hasattr(block, "__exit__")
    lost = enter(block).lost
    del block
    gc.collect()
    await_renewal(w, client, "k")
    assert not lost.is_set()


@in_asyncio
async def test_async_block_that_is_entered_by_hand_keeps_its_lock(w, client):
    lock = await client.lock("k").__aenter__()
    gc.collect()
    await client.get("other")
    await_renewal(w, client, "k")
    assert lock.held
    await lock.release()


def enter_after_lookup(block):
    """Do what a `with` statement does, but drop the bound exit method."""
    _method = block.__exit__
    return block.__enter__()


@pytest.mark.parametrize("kept", ["block", "lock"])
def test_lock_outlives_a_dropped_exit_method(w, client, kept):
    alive = {"block": client.lock("k")}
    alive["lock"] = enter_after_lookup(alive["block"])
    alive = alive[kept]
    gc.collect()
    await_renewal(w, client, "k")
    alive.__exit__(None, None, None)
    assert w.holders == {}


def test_dropped_block_and_lock_are_a_loss(client):
    lost = enter_after_lookup(client.lock("k")).lost
    gc.collect()
    assert lost.wait(5)


@in_asyncio
async def test_async_lock_outlives_a_dropped_exit_method_and_is_lost_with_its_block(w, client):
    async def enter(block):
        _method = block.__aexit__
        return await block.__aenter__()

    block = client.lock("k")
    lock = await asyncio.create_task(enter(block))
    await_renewal(w, client, "k")
    assert lock.held
    del block
    gc.collect()
    assert lock.lost.is_set()
    with pytest.raises(dlm.LostError, match="dropped"):
        await lock.release()


def test_acquired_lock_is_a_block(w, client):
    with client.acquire("k") as lock:
        assert lock.held
    assert w.holders == {}
    pytest.raises(dlm.LostError, lock.__enter__).match("was released")


@in_asyncio
async def test_acquired_async_lock_is_a_block_that_a_loss_cancels(w, client):
    async def work():
        async with await client.acquire("k"):
            w.holders.clear()
            w.advance(client, 10)
            await asyncio.Future()

    with pytest.raises(dlm.LostError):
        await work()


def test_held_error_names_the_key(w, client):
    w.holders["pay"] = "other", "1"
    pytest.raises(dlm.HeldError, client.acquire, "pay", wait=0).match("'pay'")


def test_election_get_and_list(w, client):
    assert client.leader("e") is None
    with client.lead("e", "eu/node-1") as lock:
        assert (client.leader("e"), lock.remaining) == (dlm.Leader("eu/node-1", 1), 12)
        assert client.get("e").holders[0].owner == lock.owner
    w.holders = dict.fromkeys(["p1", "p2", "p3", "p4", "p5", "q"], ("other", "1"))
    assert [info.key for info in client.list("p")] == ["p1", "p2", "p3", "p4", "p5"]


@pytest.mark.parametrize(
    "options",
    [{"key": key} for key in ("", "\u00e9" * 257, "\ud800", b"k", None)]
    + [{"ttl": ttl} for ttl in (0, -1, float("nan"), float("inf"), "30", True)]
    + [{"wait": -1}, {"wait": False}, {"permits": 0}, {"permits": 1.5}, {"label": "a b"}, {"label": "x" * 129}]
    + [{"shared": "false"}, {"shared": 1}],
)
def test_invalid_arguments(client, options):
    with pytest.raises(dlm.InvalidError, match=next(iter(options))):
        client.lock(**{"key": "k", **options})


def test_close_releases_and_ends_the_thread(w):
    before = set(threading.enumerate())
    with dlm.Client("dlm://a") as client:
        lock = client.acquire("k")
        [thread] = set(threading.enumerate()) - before
    assert (w.holders, lock.lost.is_set()) == ({}, True)
    thread.join()
    with pytest.raises(dlm.ClosedError):
        client.get("k")
    client.close()


def test_unused_thread_ends_and_starts_again(w, client):
    before = set(threading.enumerate())
    client.get("k")
    [thread] = set(threading.enumerate()) - before
    while thread.is_alive():
        w.now += 30
        thread.join(0.01)
    w.faults["a"] = [lambda _: setattr(w, "now", w.now + 60) or "refused", "refused"]
    with ticking(w):  # the new thread knows that the URL is right, so the wait outlasts the outage
        assert client.acquire("k", ttl=1000).held


def test_child_leaves_the_parents_lock_alone(w, client):
    with client.lock("k") as lock:
        if (pid := os.fork()) == 0:
            status = 1
            try:
                w.calls.clear()
                assert (lock.held, lock.lost.wait(0)) == (False, True)
                assert pytest.raises(dlm.LostError, lock.release).value.reason == "forked"
                w.now = 20
                client.acquire("own", ttl=5)
                client.close()
                assert [(c.method, c.body["key"]) for c in w.calls] == [("TryLock", "own"), ("Release", "own")]
                status = 0
            finally:
                os._exit(status)
        assert os.waitpid(pid, 0)[1] == 0
        assert client.get("k").holders[0].token == lock.token


async def hold(w, client, body):
    """Run a block whose lock is removed."""
    async with client.lock("k") as lock:
        w.holders.pop("k")
        w.advance(client, 10)
        await body(lock)


@in_asyncio
async def test_loss_cancels_the_task_and_becomes_the_error(w, client):
    with pytest.raises(dlm.LostError, match="no longer has it"):
        await hold(w, client, lambda _: asyncio.Future())
    assert asyncio.current_task().cancelling() == 0


@in_asyncio
async def test_swallowed_cancellation_still_raises(w, client):
    async def body(lock):
        with pytest.raises(asyncio.CancelledError):
            await asyncio.Future()
        await lock.lost.wait()

    with pytest.raises(dlm.LostError):
        await hold(w, client, body)
    assert asyncio.current_task().cancelling() == 0


@in_asyncio
async def test_exception_during_the_cancellation_wins(w, client):
    async def body(_):
        try:
            await asyncio.Future()
        finally:
            raise KeyError

    with pytest.raises(KeyError):
        await hold(w, client, body)


@in_asyncio
async def test_outside_cancellation_stays_one_despite_a_loss(w, client):
    async def body(_):
        try:
            await asyncio.Future()
        finally:
            task.cancel()
            await asyncio.Future()

    task = asyncio.create_task(hold(w, client, body))
    await asyncio.wait([task])
    assert task.cancelled()


@in_asyncio
async def test_timeout_in_the_block_releases(w, client):
    async def work():
        async with asyncio.timeout(None) as timeout, client.lock("k"):
            timeout.reschedule(0)
            await asyncio.Future()

    with pytest.raises(TimeoutError):
        await work()
    assert w.holders == {}


@in_asyncio
async def test_loss_of_the_outer_lock_releases_the_inner(w, client):
    async def work():
        async with client.lock("outer"), client.lock("inner"):
            del w.holders["outer"]
            w.advance(client, 10)
            await asyncio.Future()

    with pytest.raises(dlm.LostError, match="outer"):
        await work()
    assert w.holders == {}


@in_asyncio
async def test_loss_in_a_block_without_await_cancels_nothing_later(w, client):
    async def work():
        async with client.lock("k"):
            w.advance(client, 30)

    with pytest.raises(dlm.LostError):
        await work()
    await client.get("k")
    assert asyncio.current_task().cancelling() == 0


@in_asyncio
async def test_loss_cancels_the_task_while_the_thread_is_stuck(w, client):
    stuck = threading.Event()

    async def block_thread(_):
        w.now = 1
        stuck.wait()

    async def work():
        async with client.lock("k", ttl=0.01):
            client._runner.submit(block_thread)
            try:
                await asyncio.Future()
            finally:
                stuck.set()

    with pytest.raises(dlm.LostError):
        await work()


@in_asyncio
async def test_blocked_loop_keeps_its_lock(w, client):
    async with client.lock("k") as lock:
        w.advance(client, 10)
        while lock.remaining != 30:
            time.sleep(0.001)  # noqa: ASYNC251


@in_asyncio
async def test_cancelled_wait_is_withdrawn(w, client):
    w.holders["k"] = "other", "1"
    loop, task = asyncio.get_running_loop(), asyncio.create_task(client.acquire("k"))
    w.on_wait = lambda: loop.call_soon_threadsafe(task.cancel)
    await asyncio.wait([task])
    assert (task.cancelled(), w.calls[-1].method) == (True, "Withdraw")


@in_asyncio
async def test_async_election_list_and_close(w, client):
    async with client:
        async with client.lead("e", "n") as term:
            assert await client.leader("e") == dlm.Leader("n", term.token)
        locks = [await client.acquire(key) for key in "xyz"]
        assert [info.key async for info in client.list()] == ["x", "y", "z"]
    await locks[0].lost.wait()
    assert w.holders == {}
