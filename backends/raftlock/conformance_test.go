package raftlock

import (
	"fmt"
	"regexp"
	"testing"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/backends/raftlock/internal/engine"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/driver/drivertest"
	"github.com/go-dlm/dlm/internal/longtest"
	"github.com/go-dlm/dlm/patterntest"
)

// storms matches the cases that make thousands of calls.
var storms = regexp.MustCompile(`Storm|EveryCircle|CancelRaces|KeysAreIndependent|ListGivesPages|NothingIsSeen|HasNoGap|UnderLoad`)

// followerHarness opens backends on a follower of three nodes. Without the long
// tag, storms get a single node, as replication is most of their cost.
func followerHarness(tb testing.TB, window time.Duration) *drivertest.Harness {
	// Heartbeats are the whole cost of waiting in fake time.
	c := newCluster(tb, 3, func(cfg *Config) { cfg.MaxTTL, cfg.HeartbeatTimeout = dlm.MaxTTL, 5*time.Second })
	c.policy, c.direct = engine.DefaultCompaction, true
	var leader, follower int
	if longtest.Enabled || !storms.MatchString(tb.Name()) {
		leader, follower, _ = c.startAll().roles()
	} else {
		c.size = 1
		c.startAll()
	}
	return &drivertest.Harness{
		Open: func(tb testing.TB) driver.Backend {
			b, err := New(c.node(follower), &Options{LivenessWindow: window})
			must(tb, err)
			return b
		},
		Freeze: func(testing.TB) func() { return c.disks[leader].stall() },
	}
}

func fakeTimeHarness(t *testing.T) *drivertest.Harness { return followerHarness(t, time.Second) }

func TestConformance(t *testing.T) {
	drivertest.RunSynctest(t, fakeTimeHarness)
}

func TestOperations(t *testing.T) {
	for seed := range uint64(longtest.Pick(2, 50)) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				drivertest.Operations(t, seed, fakeTimeHarness)
			})
		})
	}
}

func TestPatterns(t *testing.T) {
	patterntest.RunSynctest(t, patterntest.Over(func(tb testing.TB) *drivertest.Harness { return followerHarness(tb, 0) }))
}
