package raftlock

import (
	"fmt"
	"testing"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/driver/drivertest"
	"github.com/go-dlm/dlm/internal/longtest"
	"github.com/go-dlm/dlm/patterntest"
)

func allowAnyTTL(cfg *Config) { cfg.MaxTTL = dlm.MaxTTL }

func harnessOn(n *Node) *drivertest.Harness {
	return &drivertest.Harness{Open: func(tb testing.TB) driver.Backend {
		b, err := New(n, &Options{LivenessWindow: time.Second})
		must(tb, err)
		return b
	}}
}

// followerHarness opens backends on a follower of three nodes.
func followerHarness(tb testing.TB) *drivertest.Harness {
	c := newCluster(tb, 3, allowAnyTTL)
	c.policy = defaultCompaction
	_, follower, _ := c.startAll().roles()
	h := harnessOn(c.node(follower))
	h.Freeze = func(testing.TB) func() {
		c.isolate(follower)
		return c.heal
	}
	return h
}

func TestConformance(t *testing.T) {
	drivertest.RunSynctest(t, func(t *testing.T) *drivertest.Harness { return followerHarness(t) })
}

func TestOperations(t *testing.T) {
	for seed := range uint64(longtest.Pick(2, 50)) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				drivertest.Operations(t, seed, func(t *testing.T) *drivertest.Harness { return followerHarness(t) })
			})
		})
	}
}

func TestPatterns(t *testing.T) { patterntest.Run(t, patterntest.Over(followerHarness)) }
