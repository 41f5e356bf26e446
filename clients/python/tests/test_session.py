"""Acquisition, renewal, failover and release in virtual time."""

import math

import pytest
from fakes import World, failure, virtual

import dlm_client as dlm
from dlm_client._loop import Task, get_running_loop, loop_time, sleep, wait

OLD = 400, {"code": "invalid_argument", "message": 'unknown field "requestId"'}
NODE_FAILURES = [
    "refused",
    "lost",
    failure("UNAVAILABLE"),
    (504, b"<html>"),
    (302, b""),
    (200, b"<html>"),
    (200, b"[]"),
    (200, {}),
    (200, {"owner": "o", "token": "1", "ttl": "6s", "validFor": "infs"}),
    (500, {"details": [1]}),
]


@pytest.fixture
def w():
    return World()


@virtual
async def test_renews_after_each_third_until_the_release(w):
    lease = await w.acquire()
    await sleep(5)
    assert lease.remaining() == 5
    assert await w.session.finish(lease) is None
    await sleep(60)
    assert w.log() == [(0, "a", "TryLock"), (2, "a", "Extend"), (4, "a", "Extend"), (5, "a", "Release")]
    assert (w.holders, w.losses, len(get_running_loop().tasks)) == ({}, [], 1)


@pytest.mark.parametrize("wait", [0, math.inf])
@virtual
async def test_uncontended_pair_is_two_requests(wait):
    w = World("dlm://a")
    lease = await w.acquire(ttl=30, wait=wait)
    await w.session.finish(lease)
    assert ([call.method for call in w.calls], w.greeted, lease.deadline) == (["TryLock", "Release"], [], 30)


@virtual
async def test_deadline_counts_from_the_request(w):
    w.faults = {("a", "TryLock"): [1], ("a", "Extend"): [0.5]}
    lease = await w.acquire()
    assert (loop_time(), lease.deadline) == (1, 6)
    await sleep(2)
    assert lease.deadline == 8


@virtual
async def test_provisional_grant_is_extended_before_it_is_returned(w):
    w.faults = {("a", "TryLock"): failure("HELD"), ("a", "Extend"): [failure("LOST")]}
    lease = await w.acquire(ttl=30)
    assert [call.method for call in w.calls] == ["TryLock", "Acquire", "Extend", "Acquire", "Extend"]
    assert lease.deadline == 30


@virtual
async def test_expired_grant_is_never_returned(w):
    w.fail_all(1)
    with pytest.raises(dlm.UnavailableError, match="raise the ttl"):
        await w.acquire(ttl=0.5)
    assert w.holders == {}


@pytest.mark.parametrize(("options", "when"), [({}, 6), ({"election": True, "label": "n"}, 4.8)])
@pytest.mark.parametrize("fault", ["silent", "refused", failure("UNAUTHENTICATED"), failure("RATE_LIMITED")])
@virtual
async def test_loss_is_signalled_at_the_deadline(w, fault, options, when):
    await w.acquire(**options)
    w.fail_all(fault)
    await sleep(60)
    assert w.losses == [(when, "k", "expired")]
    assert w.calls[-1].time < when


@virtual
async def test_silent_nodes_leave_time_for_the_last(w):
    lease = await w.acquire()
    w.faults = {"a": "silent", "b": "silent"}
    await sleep(6.5)
    assert w.log("Extend") == [(2, "a", "Extend"), (4, "b", "Extend"), (5, "c", "Extend")]
    assert lease.deadline == 11


@virtual
async def test_slow_renewal_still_counts(w):
    lease = await w.acquire()
    w.fail_all(1.5)
    await sleep(60)
    assert lease.loss() is None


@virtual
async def test_late_renewal_does_not_revive(w):
    lease = await w.acquire(ttl=1.5)
    w.fail_all(1.25)
    await sleep(1.875)
    assert (w.losses, lease.remaining(), lease.deadline) == ([(1.5, "k", "expired")], 0, 1.5)


@virtual
async def test_pause_is_noticed_before_any_timer_runs(w):
    lease = await w.acquire()
    get_running_loop().now = 6
    assert lease.loss().reason == "expired"
    assert (await w.session.finish(lease)).reason == "expired"
    await sleep(1)
    assert w.log() == [(0, "a", "TryLock"), (6, "a", "Release")]


@pytest.mark.parametrize("fault", NODE_FAILURES[:-2])
@virtual
async def test_failed_renewal_moves_to_the_next_node(w, fault):
    await w.acquire()
    w.faults = {"a": fault}
    await sleep(3)
    assert w.log("Extend") == [(2, "a", "Extend"), (2.05, "b", "Extend")]


@virtual
async def test_batches_renewals_and_loses_only_the_removed_locks(w):
    for i in range(200):
        await w.acquire(str(i))
        await sleep(1 / 256)
    del w.holders["7"]
    w.holders["8"] = "other", "999"
    await sleep(2)
    assert [(call.time, len(call.body["locks"])) for call in w.calls[200:]] == [(2, 64), (2, 64), (2, 64), (2, 8)]
    assert w.losses == [(2, "7", "gone"), (2, "8", "taken")]


@virtual
async def test_failed_entry_of_a_batch_moves_to_the_next_node(w):
    await w.acquire("x"), await w.acquire("y")
    w.faults = {"a": (200, {"results": [{"ttl": "6s", "validFor": "6s"}, {"error": {"reason": "REASON_UNAVAILABLE"}}]})}
    await sleep(3)
    assert (w.log()[-1], w.calls[-1].body["key"]) == ((2.05, "b", "Extend"), "y")


@virtual
async def test_old_nodes_renew_singly_and_grant_nothing(w):
    await w.acquire("x"), await w.acquire("y")
    w.fail_all(lambda body: OLD if {"locks", "requestId"} & body.keys() else None)
    await sleep(60)
    with pytest.raises(dlm.UnsupportedError, match="upgrade"):
        await w.acquire()
    assert (w.losses, loop_time()) == ([], 60)


@pytest.mark.parametrize("wait", [0, math.inf])
@pytest.mark.parametrize("fault", [*NODE_FAILURES, OLD])
@virtual
async def test_acquisition_fails_over_with_the_same_id(w, fault, wait):
    w.faults = {("a", "TryLock"): fault}
    lease = await w.acquire(wait=wait)
    assert w.log() == [(0, "a", "TryLock"), (0, "b", "Acquire")]
    assert (w.calls[0].body["requestId"], lease.token) == (w.calls[1].body["requestId"], 1)


@virtual
async def test_first_call_skips_a_silent_node(w):
    w.faults = {"a": "silent"}
    await w.acquire()
    assert w.log() == [(0.25, "b", "TryLock")]


@pytest.mark.parametrize("stray", "abc")
@virtual
async def test_uses_the_cluster_of_the_majority(stray):
    w = World()
    w.clusters[stray] = "two"
    await w.acquire()
    assert [call.node != stray for call in w.calls] == [True]


@pytest.mark.parametrize(("url", "down"), [("dlm://a,c", ""), ("dlm://a,b,c", "b"), ("dlm://a,b,c,d", "d")])
@virtual
async def test_refuses_different_clusters_without_a_majority(url, down):
    w = World(url)
    w.clusters["c"], w.faults = "two", {down: "refused"}
    with pytest.raises(dlm.InvalidError, match="different clusters"):
        await w.acquire()
    assert w.calls == []


@pytest.mark.parametrize("url", ["dlm://a", "dlm://a,b,c"])
@pytest.mark.parametrize("cluster", ["one", "two"])
@virtual
async def test_waiter_is_not_granted_by_a_new_cluster(url, cluster):
    w = World(url)
    w.holders["k"] = "other", "1"
    waiter = Task(w.acquire())
    await sleep(1)
    w.fail_all("refused")
    await sleep(5)
    w.faults, w.holders, w.clusters = {}, {}, dict.fromkeys("abc", cluster)
    await wait([waiter])
    if cluster == "one":
        assert waiter.result().token == 1
    else:
        pytest.raises(dlm.InvalidError, waiter.result)
        assert w.holders == {}


@virtual
async def test_token_offset_is_added_to_tokens_and_removed_from_requests():
    w = World("dlm://a?token_offset=1000")
    leases = [await w.acquire(key) for key in "ab"]
    await sleep(20)
    assert [lease.token for lease in leases] == [1001, 1002]
    assert (await w.session.get("b")).holders[0].token == 1002
    assert [await w.session.finish(lease) for lease in leases] == [None, None]
    assert (w.holders, w.losses) == ({}, [])


@virtual
async def test_token_that_the_offset_takes_to_the_limit_is_given_back():
    w = World("dlm://a?token_offset=9000000000000000")
    w.token = (1 << 53) - 9 * 10**15 - 2
    assert (await w.acquire("last")).token == (1 << 53) - 1
    with pytest.raises(dlm.InvalidError, match="lower token_offset"):
        await w.acquire("k")
    assert list(w.holders) == ["last"]


@pytest.mark.parametrize(("wait", "calls"), [(0, [0]), (3, [0, 0, 0.001, 2.001, 3])])
@virtual
async def test_wait_ends_on_time_and_is_withdrawn(w, wait, calls):
    w.holders["k"] = "other", "1"
    with pytest.raises(dlm.HeldError) as caught:
        await w.acquire(wait=wait, label="me")
    assert (caught.value.key, caught.value.holder, caught.value.remaining) == ("k", "other", 4)
    assert [time for time, _, _ in w.log()] == calls
    assert w.calls[-1].method == ("Withdraw" if wait else "TryLock")
    assert len({(call.body["requestId"], call.body["label"]) for call in w.calls}) == 1


@virtual
async def test_cancelled_wait_is_withdrawn_again_after_its_last_request(w):
    w.holders["k"] = "other", "1"
    waiter = Task(w.acquire())
    await sleep(1)
    waiter.cancel()
    await sleep(60)
    assert w.log()[3:] == [(1, "a", "Withdraw"), (1.25, "a", "Withdraw")]


@pytest.mark.parametrize(("wait", "when"), [(0, 10), (3, 3), (math.inf, 10)])
@virtual
async def test_wrong_address_fails(w, wait, when):
    w.fail_all("refused")
    with pytest.raises(dlm.UnavailableError, match="7420: refused"):
        await w.acquire(wait=wait)
    assert (loop_time(), w.log("Withdraw")) == (when, [])
    assert sorted({time for time, _, _ in w.log()})[:7] == [0, 0.05, 0.15, 0.35, 0.75, 1.25, 1.75]


@pytest.mark.parametrize("fault", ["refused", "silent", (504, b""), failure("GRANTS_PAUSED"), failure("RATE_LIMITED")])
@virtual
async def test_wait_outlasts_an_outage(w, fault):
    w.holders["k"] = "other", "1"
    waiter = Task(w.acquire())
    await sleep(1)
    w.fail_all(fault)
    await sleep(100)
    w.faults, w.holders = {}, {}
    assert (await waiter).remaining() == 6
    assert len({call.body["requestId"] for call in w.calls}) == 1


@pytest.mark.parametrize(
    ("reason", "error"),
    [
        ("INVALID", dlm.InvalidError),
        ("UNAUTHENTICATED", dlm.UnauthenticatedError),
        ("PERMISSION_DENIED", dlm.PermissionDeniedError),
        ("QUOTA_EXCEEDED", dlm.QuotaExceededError),
        ("UNSUPPORTED", dlm.UnsupportedError),
    ],
)
@virtual
async def test_refusal_is_final(w, reason, error):
    w.fail_all(failure(reason, message="no\x1b[0m"))
    with pytest.raises(error, match=r"no\\x1b"):
        await w.acquire()
    assert w.log() == [(0, "a", "TryLock")]


@pytest.mark.parametrize("fault", ["refused", failure("UNAUTHENTICATED")])
@virtual
async def test_candidate_keeps_trying(w, fault):
    w.fail_all(fault)
    get_running_loop().call_at(99, w.faults.clear)
    assert (await w.acquire(election=True, label="n")).token == 1


@pytest.mark.parametrize(
    ("fault", "removed", "loss"),
    [(None, True, "gone"), ("refused", True, "gone"), ("lost", False, None), ("silent", False, None)],
)
@virtual
async def test_release_reports_only_a_real_loss(w, fault, removed, loss):
    lease = await w.acquire()
    w.faults = {"a": fault}
    if removed:
        w.holders.clear()
    assert getattr(await w.session.finish(lease), "reason", None) == loss
    assert w.holders == {}


@virtual
async def test_expiry_during_a_release_is_no_loss(w):
    lease = await w.acquire(ttl=1)
    w.fail_all("refused")
    w.holders.clear()
    get_running_loop().call_at(2, w.faults.clear)
    assert await w.session.finish(lease) is None


@virtual
async def test_release_goes_on_in_the_background(w):
    lease = await w.acquire(ttl=30)
    w.fail_all("refused")
    assert (await w.session.finish(lease), loop_time()) == (None, 5)
    await sleep(20)
    w.faults.clear()
    await sleep(0.5)
    assert w.holders == {}


@virtual
async def test_renewal_that_meets_the_release_is_no_loss(w):
    lease = await w.acquire()
    w.faults = {("a", "Extend"): [0.5]}
    holder = w.holders.pop("k")
    await sleep(2.25)
    w.holders["k"] = holder
    assert await w.session.finish(lease) is None
    await sleep(60)
    assert (w.losses, lease.loss(), len(w.calls)) == ([], None, 3)


@virtual
async def test_close_releases_but_waits_for_a_block(w):
    await w.acquire("plain")
    in_block = await w.acquire("k", block="worker")
    waiter = Task(w.acquire("k"))
    await sleep(1)
    closing = Task(w.session.close("main"))
    with pytest.raises(dlm.ClosedError):
        await waiter
    await sleep(2)
    assert (list(w.holders), w.losses) == (["k"], [(1, "plain", "closed"), (1, "k", "closed")])
    assert (await w.session.finish(in_block)).reason == "closed"
    await closing
    assert (loop_time(), w.holders, w.log("Extend"), w.log("Withdraw")[0]) == (3, {}, [], (1, "a", "Withdraw"))
    with pytest.raises(dlm.ClosedError):
        await w.acquire()


@pytest.mark.parametrize(("caller", "when"), [("main", 5), ("worker", 0)])
@virtual
async def test_close_does_not_hang_on_a_block(w, caller, when):
    await w.acquire(block="worker")
    await w.session.close(caller)
    assert (loop_time(), list(w.holders)) == (when, ["k"])


@virtual
async def test_polls_of_many_waiters_delay_no_other_call(w):
    await w.acquire()
    w.fail_all(lambda body: 0.125 if body.get("key") == "k" and body.get("wait") == "0.001s" else None)
    waiters = [Task(w.acquire()) for _ in range(400)]
    await sleep(6)
    await w.session.finish(await w.acquire("other"))
    assert loop_time() == 6
    await w.session.close(None)
    await wait(waiters)


@virtual
async def test_polls_start_in_separate_passes_of_the_loop(w):
    await w.acquire()
    waiters, started = [Task(w.acquire()) for _ in range(10)], set()
    while (before := len(w.calls)) < 11:
        await sleep(0)
        started.add(len(w.calls) - before)
    assert started == {0, 1}
    await w.session.close(None)
    await wait(waiters)


@virtual
async def test_one_wait_covers_all_keys(w):
    w.holders = dict.fromkeys("xy", ("other", "1"))
    get_running_loop().call_at(1, lambda: w.holders.pop("x"))
    with pytest.raises(dlm.HeldError, match="'y'"):
        await w.session.acquire(w.lease("x", wait=5), w.lease("y", wait=5))
    assert loop_time() == 5


@virtual
async def test_key_that_is_lost_while_the_next_is_awaited_fails_the_call(w):
    w.holders["y"] = "other", "1"
    get_running_loop().call_at(1, w.holders.clear)
    leases = [w.lease(key) for key in "xyz"]
    with pytest.raises(dlm.LostError, match="'x'"):
        await w.session.acquire(*leases)
    await w.session.finish(*leases)
    assert (w.holders, w.token) == ({}, 1)
