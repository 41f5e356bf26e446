"""Once per tick, in virtual time."""

import pytest
from fakes import World, failure, virtual

import dlm_client as dlm
from dlm_client._loop import get_running_loop, loop_time, sleep


@pytest.fixture
def w():
    return World("dlm://a")


async def claim(w, min_hold=60):
    lease = w.lease_for(dlm.Client("dlm://a")._tick("k", min_hold, "me"))
    return await w.take(lease)


@virtual
async def test_short_run_keeps_the_key_for_the_minimum_hold(w):
    lease = await claim(w)
    await sleep(1)
    assert await w.session.finish(lease) is None
    with pytest.raises(dlm.HeldError):
        await claim(w)
    await sleep(100)
    calls = [(time, method) for time, _, method in w.log()]
    assert calls == [(0, "TryLock"), (1, "Extend"), (1, "Report"), (1, "TryLock"), (60, "Release")]
    assert [call.body["ttl"] for call in w.calls[:2]] == ["63.020s", "61.970s"]
    assert (w.calls[2].body["plannedExpiry"], w.losses) == (True, [])


@pytest.mark.parametrize(("holders", "reason"), [({}, "gone"), ({"k": ("other", "2")}, "taken")])
@virtual
async def test_forced_release_is_found_at_the_end_of_the_block(w, holders, reason):
    lease = await claim(w)
    w.holders = holders
    assert ((await w.session.finish(lease)).reason, w.log("Report")) == (reason, [])


@virtual
async def test_release_at_the_end_of_the_hold_is_no_loss(w):
    lease = await claim(w)
    await sleep(59.9)
    w.faults = {("a", "Extend"): ["refused"] * 4}
    assert (await w.session.finish(lease), w.holders) == (None, {})


@virtual
async def test_long_run_is_renewed_and_released_at_once(w):
    lease = await claim(w)
    await sleep(200)
    assert await w.session.finish(lease) is None
    assert (w.holders, w.log("Report")) == ({}, [])


@pytest.mark.parametrize("finished", [True, False])
@virtual
async def test_close_leaves_the_hold_to_expire(w, finished):
    lease = await claim(w)
    if finished:
        await w.session.finish(lease)
    await w.session.close(None)
    assert loop_time() == 0
    await sleep(100)
    assert [call.method for call in w.calls] == ["TryLock", "Extend", "Report"]


@virtual
async def test_lease_that_a_slow_grant_has_shortened_is_extended(w):
    w.faults = {("a", "TryLock"): 5}
    await w.session.finish(await claim(w))
    assert w.log("Extend") == [(5, "a", "Extend")]


@pytest.mark.parametrize("fault", [failure("UNSUPPORTED"), (404, b""), "refused"])
@virtual
async def test_daemon_without_a_history_is_no_error(w, fault):
    w.faults = {("a", "Report"): fault}
    assert (await w.session.finish(await claim(w)), loop_time(), list(w.holders)) == (None, 0, ["k"])


@pytest.mark.parametrize(("min_hold", "limit"), [(6, 4), (0.3, 0.5)])
@pytest.mark.parametrize("fault", ["silent", "refused", 4.5])
@virtual
async def test_tick_is_skipped_after_two_thirds_of_the_hold(w, fault, min_hold, limit):
    w.faults = {("a", "TryLock"): fault, ("a", "Acquire"): fault}
    with pytest.raises(dlm.UnavailableError, match="may have run the job"):
        await claim(w, min_hold)
    assert loop_time() == limit
    await sleep(1)
    assert w.holders == {}


@virtual
async def test_grant_after_a_pause_of_the_process_is_given_back(w):
    def start_after_pause(*grant):
        get_running_loop().now = 41  # no timer has run yet
        return start(*grant)

    lease = w.lease_for(dlm.Client("dlm://a")._tick("k", 60, "me"))
    start, lease.start = lease.start, start_after_pause
    with pytest.raises(dlm.UnavailableError, match="may have run the job"):
        await w.take(lease)
    assert w.holders == {}


@virtual
async def test_pause_before_the_first_request_counts(w):
    lease = w.lease_for(dlm.Client("dlm://a")._tick("k", 60, "me"))
    await sleep(41)
    with pytest.raises(dlm.UnavailableError, match="may have run the job"):
        await w.take(lease)


@pytest.mark.parametrize("min_hold", [0, -1, "60", True, float("nan"), float("inf")])
def test_invalid_minimum_hold(min_hold):
    pytest.raises(dlm.InvalidError, dlm.Client("dlm://a").once, "k", min_hold=min_hold).match("min_hold")
