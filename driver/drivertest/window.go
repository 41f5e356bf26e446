package drivertest

import (
	"path"
	"testing"
	"time"
)

// LivenessWindow returns the liveness window to use in a harness for tb. It returns
// short for the cases that wait for a ticket to lapse, and for tests outside [Run]
// and package patterntest. For the other cases it returns five times short, so that
// their tickets do not lapse: their waiters do not refresh them.
func LivenessWindow(tb testing.TB, short time.Duration) time.Duration {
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
