"""Slow nodes, a busy daemon, a stalled program and a crowd of waiters, in virtual time and with default timeouts."""

import itertools
import random

import pytest
from fakes import World, failure, virtual

import dlm_client as dlm
from dlm_client import _unpatched
from dlm_client._loop import Task, get_running_loop, loop_time, sleep, wait


@pytest.fixture
def w():
    return World()


async def holding(w):
    """Return a lease with a TTL of 30 s that was granted at 0. The calls so far are forgotten."""
    lease = await w.acquire(ttl=30)
    w.calls.clear()
    w.greeted.clear()
    return lease


def times(w, *methods):
    return [f"{node}@{time:g}" for time, node, _ in w.log(*methods)]


async def abandon(w, tasks):
    w.faults = {}
    await w.session.close(None)
    await wait(tasks)


@virtual
async def test_late_renewal_counts_from_its_request_and_few_others_are_open(w):
    lease = await holding(w)
    w.most_active, w.faults = 0, {"a": [19.75, *["silent"] * 9], "b": "silent", "c": "silent"}
    await sleep(29.875)
    assert times(w, "Extend")[:6] == ["a@10", "b@12", "c@14", "a@18", "b@24", "c@27"]
    assert (lease.deadline, w.most_active) == (40, 3)


@pytest.mark.parametrize(
    "fault",
    [
        "refused",
        failure("UNAVAILABLE"),
        failure("RATE_LIMITED"),
        (200, {"results": [{"error": {"reason": "REASON_UNAVAILABLE"}}] * 2}),
    ],
)
@virtual
async def test_first_request_stays_open_when_its_hedge_fails(w, fault):
    lease = await holding(w)
    await w.acquire("other", ttl=30)
    w.faults = {"a": lambda _: 9 if loop_time() == 10 else fault, "b": fault, "c": fault}
    await sleep(19.5)
    assert lease.deadline == 40


@virtual
async def test_frozen_node_is_left_after_two_seconds_without_a_survey(w):
    await holding(w)
    w.faults = {"a": "silent"}
    await sleep(23)
    assert (times(w, "Extend"), w.greeted) == (["a@10", "b@12", "b@22"], [])


@virtual
async def test_only_the_next_node_is_greeted_which_is_a_random_one(w, monkeypatch):
    lots = [0, 0.1, 0.9, 0.5]  # the renewer's jitter, and the nodes
    monkeypatch.setattr(random, "random", lambda: lots.pop(0) if lots else 0)
    await holding(w)
    w.faults = {"a": "refused"}
    await w.acquire("other")
    assert ([call.node for call in w.greeted], times(w, "TryLock", "Acquire")) == (["c"], ["a@0", "c@0"])


@virtual
async def test_dropped_request_to_the_only_node_is_sent_again_on_a_new_connection():
    await holding(w := World("dlm://a"))
    w.faults = {"a": ["silent"]}
    await sleep(13)
    assert (times(w, "Extend"), w.closed_idle) == (["a@10", "a@12"], ["a"])


@virtual
async def test_dropped_request_is_sent_to_the_same_node_again_if_the_others_refuse_it():
    await holding(w := World("dlm://a,b"))
    w.faults = {"a": ["silent"], "b": "refused"}
    await sleep(13)
    assert times(w, "Extend") == ["a@10", "b@12", "a@12.05"]


@virtual
async def test_dropped_survey_is_repeated_on_one_node(w):
    w.faults = {node: ["silent"] for node in "abc"}
    await w.acquire(wait=0)
    assert (loop_time(), [call.node for call in w.greeted]) == (2.25, ["a", "b", "c", "a"])


@virtual
async def test_node_that_has_joined_another_cluster_is_passed_over(w):
    await holding(w)
    w.clusters["b"], w.faults = "two", {"a": "refused"}
    await w.acquire("other")
    assert times(w) == ["a@0", "c@0"]


@virtual
async def test_nearly_expired_lease_does_not_end_its_batch_and_is_left_out_of_later_hedges(w):
    long = await holding(w)
    await sleep(9)
    await w.acquire("short", ttl=3)
    w.faults = {"a": [15, *["silent"] * 9], "b": "silent", "c": "silent"}
    await sleep(16.5)
    assert (len(w.calls[1].body["locks"]), long.deadline, w.losses) == (2, 40, [(12, "short", "expired")])
    assert {call.body["key"] for call in w.calls if call.time > 12} == {"k"}


@virtual
async def test_jitter_of_renewals_is_drawn_once_for_each_batch(w, monkeypatch):
    for key in "xyz":
        await w.acquire(key, ttl=30)
    draws = [0.5, 0.2]
    monkeypatch.setattr(random, "random", lambda: draws.pop(0) if draws else 0)
    await sleep(30)
    assert times(w, "Extend") == ["a@10", "a@18.75", "a@28.25"]


@pytest.mark.parametrize("step", [1.5, 4])
@virtual
async def test_stalled_program_acquires_renews_and_releases_on_one_node(w, step):
    get_running_loop().step = step
    w.fail_all(step + 0.1)  # a request takes two steps
    lease = await w.acquire(ttl=30, wait=0)
    assert not w.hurried[0]
    await sleep(100)
    assert await w.session.finish(lease) is None
    assert ({call.node for call in w.calls}, len(w.greeted), w.holders, w.hurried[-1]) == ({"a"}, 3, {}, True)


@virtual
async def test_stalled_program_still_leaves_a_frozen_node_before_the_deadline(w):
    lease = await holding(w)
    get_running_loop().step, w.faults = 2.5, {"a": "silent"}
    await sleep(30)
    assert (times(w, "Extend")[:2], lease.loss()) == (["a@10", "b@20"], None)


@virtual
async def test_polls_of_a_stalled_program_wait_for_a_renewal(w):
    await holding(w)
    waiter = Task(w.acquire())
    get_running_loop().step, w.faults = 2.5, {("a", "Extend"): [7]}
    await sleep(20)
    assert [time for time, _, _ in w.log("Acquire") if 10 < time < 20] == [17.5]
    await abandon(w, [waiter])


@pytest.mark.parametrize("delay", [3, 5])
@virtual
async def test_free_key_is_granted_and_kept_without_hedges_when_responses_are_slow(w, delay):
    w.fail_all(delay)
    lease = await w.acquire(ttl=30, wait=0)
    assert loop_time() == 2 * delay
    await sleep(100)
    assert await w.session.finish(lease) is None
    assert ({call.node for call in w.calls}, w.holders) == ({"a"}, {})


@pytest.mark.parametrize("delay", [3, 5])
@virtual
async def test_waiter_keeps_its_ticket_and_gets_the_lock_when_responses_are_slow(w, delay):
    w.holders["k"] = "other", "1"
    w.fail_all(delay)
    get_running_loop().call_at(60, w.holders.clear)
    assert (await w.acquire(ttl=30)).remaining() > 0
    assert all(delay < b[0] - a[0] < 7.5 for a, b in itertools.pairwise(w.log("Acquire")))


@virtual
async def test_grant_that_lapses_before_its_confirmation_is_requested_with_its_whole_ttl():
    w = World("dlm://a")
    w.faults = {("a", "Extend"): failure("LOST"), ("a", "TryLock"): ["refused"], "a": 8}
    assert (await w.acquire(ttl=30, wait=0)).deadline == 38.05
    assert times(w, "TryLock") == ["a@0", "a@8.05"]


@virtual
async def test_silent_nodes_fail_a_try_after_ten_seconds_with_few_hedges_in_all(w):
    await holding(w)
    w.faults = {(node, "TryLock"): "silent" for node in "abc"}
    tries = [Task(w.acquire(str(i), wait=0)) for i in range(100)]
    await sleep(5)
    assert w.active == 32 + 8 + 8
    with pytest.raises(dlm.UnavailableError, match="no response within 10s") as caught:
        await tries[0]
    assert (loop_time(), caught.value.not_applied) == (10, False)
    await abandon(w, tries)


throttles = pytest.mark.parametrize(
    "throttle",
    [
        lambda seconds: (*failure("RATE_LIMITED", retryAfter=f"{seconds}s"), "999"),
        lambda seconds: (*failure("RATE_LIMITED"), str(seconds)),
        lambda seconds: (429, b"<html>", str(seconds)),
    ],
    ids=["detail", "header", "proxy"],
)


@throttles
@virtual
async def test_pause_is_kept_with_jitter_on_the_same_node(w, throttle, monkeypatch):
    await holding(w)
    monkeypatch.setattr(random, "random", lambda: 0.5)
    w.faults = {"a": [throttle(2)]}
    await w.acquire("other", wait=0)
    assert (times(w), w.greeted, w.closed_idle) == (["a@0", "a@2.5"], [], [])


@throttles
@virtual
async def test_try_and_read_fail_at_once_if_the_pause_is_too_long(w, throttle):
    await holding(w)
    w.fail_all(throttle(32))
    for call in (w.acquire("other", wait=0), w.session.get("k")):
        with pytest.raises(dlm.RateLimitedError, match=r"busy.*retry after 32s") as caught:
            await call
        assert (loop_time(), caught.value.retry_after) == (0, 32)


@throttles
@virtual
async def test_no_pause_outlasts_a_lock(w, throttle):
    lease = await holding(w)
    w.fail_all(throttle(600))
    await sleep(31)
    assert times(w, "Extend")[:3] == ["a@10", "a@20", "a@25"]
    assert "busy" in str(lease.loss())


@throttles
@virtual
async def test_no_pause_outlasts_a_ticket_a_wait_or_the_use_of_a_release(w, throttle):
    lease = await holding(w)
    w.faults = {("a", "Acquire"): lambda _: throttle(600) if loop_time() else None, "a": throttle(600)}
    w.faults["a", "TryLock"] = None
    with pytest.raises(dlm.RateLimitedError):
        await w.acquire(wait=6)
    assert times(w, "Acquire") == ["a@0", "a@0.001", "a@3.7505", "a@5.62525", "a@6"]
    await w.session.finish(lease)
    await sleep(11)
    assert times(w, "Release") == ["a@7", "a@22"]


@virtual
async def test_proxys_503_with_a_date_pauses_only_when_no_other_node_is_left(w, monkeypatch):
    monkeypatch.setattr(_unpatched.time, "time", lambda: 0)
    w.faults = {(node, "Get"): [(503, b"", "Thu, 01 Jan 1970 00:00:04 GMT")] for node in "abc"}
    await w.session.get("k")
    assert times(w, "Get") == ["a@0", "b@0", "c@0", "a@4"]


@pytest.mark.parametrize(("keys", "long_polls"), [(1, 32), (10, 128)])
@virtual
async def test_few_of_600_waiters_make_long_polls_and_all_keep_their_tickets(w, keys, long_polls):
    w.holders = {str(i): ("other", "1") for i in range(keys)}
    waiters = [Task(w.acquire(str(i % keys))) for i in range(600)]
    await sleep(7.5)
    assert w.active == long_polls
    assert len({call.body["requestId"] for call in w.calls if call.time > 1}) == 600
    await abandon(w, waiters)


@virtual
async def test_waiter_that_has_lost_its_place_gives_up_its_long_polls(w):
    w.holders["k"] = "other", "1"
    waiters = [Task(w.acquire(label=str(i))) for i in range(33)]
    await sleep(1)
    w.positions["0"] = 99
    await sleep(8)
    polling = {call.body["label"] for call in w.calls if call.time > 5 and call.body["wait"] == "2.000s"}
    assert polling == {str(i) for i in range(1, 33)}
    await abandon(w, waiters)


@virtual
async def test_renewals_and_releases_do_not_queue_behind_acquisitions_or_reads(w):
    lease = await holding(w)
    await sleep(9)
    w.faults = {("a", "TryLock"): "silent", ("a", "Get"): "silent"}
    calls = [Task(call) for i in range(200) for call in (w.acquire(str(i)), w.session.get("k"))]
    await sleep(1.5)
    await w.session.finish(lease)
    assert (w.active, times(w, "Extend"), times(w, "Release")) == (32 + 16, ["a@10"], ["a@10.5"])
    await abandon(w, calls)


@pytest.mark.parametrize("delay", [3, 6.25])
@pytest.mark.parametrize("claim", [{"ttl": 15, "label": "n", "election": True}, {"ttl": 30}])
@virtual
async def test_default_leases_survive_slow_renewals(w, claim, delay):
    lease = await w.acquire(**claim)
    w.faults = dict.fromkeys("abc", delay)
    await sleep(120)
    assert lease.loss() is None


@pytest.mark.parametrize(("delay", "grace"), [(0.5, 3), (3, 3), (4, 2), (6, 1.5)])
@virtual
async def test_slow_response_shortens_a_leaders_grace_by_up_to_half(w, delay, grace):
    lease = await w.acquire(ttl=15, label="n", election=True)
    w.faults = {"a": [delay, *["silent"] * 9], "b": "silent", "c": "silent"}
    await sleep(11.5)
    assert lease.deadline == 5 + 15 - grace
