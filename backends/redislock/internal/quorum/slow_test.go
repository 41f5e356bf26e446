package quorum

import (
	"testing"
	"testing/synctest"
	"time"
)

func patientQuorum(t *testing.T, nodes ...*fakeNode) *Backend {
	b := fakeQuorum(t, nodes...)
	b.opts.NodeTimeout, b.opts.WaitForMajority = 250*time.Millisecond, true
	return b
}

func TestSlowMajorityGrants(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const delay = 3 * time.Second
		b := patientQuorum(t, votesOnce(grantedNow, 0), votesOnce(grantedNow, delay), votesOnce(unknown, 0))
		start := time.Now()
		if _, err := b.Acquire(t.Context(), request); err != nil || time.Since(start) != delay {
			t.Errorf("%v after %v, want a grant after %v", err, time.Since(start), delay)
		}
	})
}

func TestSlowMinorityGetsOnlyTheGracePeriod(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const hang = 20 * time.Second
		b := patientQuorum(t, votesOnce(grantedNow, 0), votesOnce(refused, 0), votesOnce(grantedNow, hang))
		start := time.Now()
		if _, err := b.Acquire(t.Context(), request); err == nil || time.Since(start) > time.Second {
			t.Errorf("%v after %v, want a failure without the slow node", err, time.Since(start))
		}
		time.Sleep(hang)
	})
}
