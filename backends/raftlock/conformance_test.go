package raftlock

import (
	"fmt"
	"regexp"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/driver/drivertest"
	"github.com/go-dlm/dlm/internal/longtest"
	"github.com/go-dlm/dlm/patterntest"
)

// storms matches the cases that make thousands of calls.
var storms = regexp.MustCompile(`Storm|EveryCircle|CancelRaces|KeysAreIndependent|ListGivesPages|NothingIsSeen|HasNoGap|UnderLoad`)

// followerHarness opens backends on a follower of three nodes. Without the long
// tag, storms get a single node, as replication is most of their cost.
func followerHarness(tb testing.TB, heartbeatTimeout, window time.Duration, start func(*testCluster) *testCluster) *drivertest.Harness {
	c := newCluster(tb, 3, func(cfg *Config) { cfg.MaxTTL, cfg.HeartbeatTimeout = dlm.MaxTTL, heartbeatTimeout })
	c.policy, c.direct = defaultCompaction, true
	var leader, follower int
	if longtest.Enabled || !storms.MatchString(tb.Name()) {
		leader, follower, _ = start(c).roles()
	} else {
		c.size = 1
		start(c)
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

// fakeTimeHarness has few heartbeats, which are the whole cost of waiting in fake time.
func fakeTimeHarness(t *testing.T) *drivertest.Harness {
	return followerHarness(t, 5*time.Second, time.Second, (*testCluster).startAll)
}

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

// The patterns run in real time, where a stall must not start an election.
func TestPatterns(t *testing.T) {
	patterntest.Run(t, patterntest.Over(func(tb testing.TB) *drivertest.Harness {
		return followerHarness(tb, 10*time.Second, 0, startAndElect)
	}))
}

// startAndElect starts the first election without waiting for the heartbeat timeout.
func startAndElect(c *testCluster) *testCluster {
	for i := c.size - 1; i >= 0; i-- { // node 0 creates the cluster once it finds its peers
		c.start(i)
	}
	n := c.node(0)
	eventually(c.tb, "the cluster exists", func() bool { return len(n.members()) == c.size })
	req := &raft.TimeoutNowRequest{RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax}}
	n.passToLibrary(raft.RPC{Command: req, RespChan: make(chan raft.RPCResponse, 1)})
	for i := range c.size {
		_, err := c.backend(i).Inspect(c.tb.Context(), "ready")
		must(c.tb, err)
	}
	return c
}
