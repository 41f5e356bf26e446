"""The clock of the leases."""

import sys

import pytest

import dlm_client as dlm
from dlm_client._unpatched import time
from dlm_client.testing import FakeClient


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has a clock that is known to count a suspend")
def test_lock_is_lost_during_a_suspend(monkeypatch):
    """A suspend advances CLOCK_BOOTTIME, but not CLOCK_MONOTONIC. A wall clock would do, but can be set back."""
    read = time.clock_gettime
    with FakeClient() as client:
        lock = client.acquire("k", ttl=30)
        monkeypatch.setattr(time, "clock_gettime", lambda clock: read(clock) + 30 * (clock == time.CLOCK_BOOTTIME))
        assert pytest.raises(dlm.LostError, lock.check).value.reason == "expired"
        assert dlm.Client("dlm://a")._runner.clock is client._runner.clock
