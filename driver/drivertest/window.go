package drivertest

import (
	"path"
	"testing"
	"time"
)

// LivenessWindow returns the window for the backends of a harness that is opened
// for tb. Cases that wait for a ticket to lapse get short, as do tests outside
// [Run] and the pattern suite. All others get five times as much, so that a busy
// machine does not cost their waiters a ticket. A test that is repeated after a
// stall may get more.
func LivenessWindow(tb testing.TB, short time.Duration) time.Duration {
	return max(baseWindow(tb, short), 3*raisedUnit(tb))
}

func baseWindow(tb testing.TB, short time.Duration) time.Duration {
	dir, name := path.Split(tb.Name())
	switch path.Base(dir) {
	case "Backend", "Manager", "First", "Semaphore", "ReadWriteLock", "MultiLock", "LeaderElection", "Once":
	default:
		return short
	}
	switch name {
	case "DeadWaitersCostOneWindow", "GrantOfADeadWaiterLapses", "GrantIsConfirmed", "LiveWaiterKeepsItsPlace",
		"LapsedWaiterAgrees", "WhatIsOverMakesNoCircle", "EveryCircleIsResolved", "StormWithFaults":
		return short
	}
	return 5 * short
}
