package raftlock_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/go-dlm/dlm/internal/chaostest"
	"github.com/go-dlm/dlm/internal/longtest"
	"github.com/go-dlm/dlm/tests/servers"
)

const (
	clientCount = 50
	keyCount    = 10
)

var faults = []struct {
	name           string
	inject, repair func(*servers.DLM)
}{
	{"partition", (*servers.DLM).Isolate, (*servers.DLM).Heal},
	{"SIGSTOP", (*servers.DLM).Pause, (*servers.DLM).Resume},
	{"SIGKILL", (*servers.DLM).Kill, (*servers.DLM).Restart},
	{"SIGTERM", (*servers.DLM).Terminate, (*servers.DLM).Restart},
}

type chaos struct {
	t       *testing.T
	nodes   []*servers.DLM
	history chaostest.History
}

// Each round applies every fault once, then kills all nodes. The first round
// always strikes the leader.
func TestChaos(t *testing.T) {
	t.Parallel()
	c := &chaos{t: t, nodes: servers.StartDLMCluster(t, 3, servers.DLMConfig{Program: program, Partitions: true})}
	defer c.history.SaveIfFailed(t)
	stop := c.startClients()
	defer stop()
	c.awaitProgress()
	start, rounds := time.Now(), 0
	for length := chaosDuration(t, longtest.Pick(5*time.Second, 5*time.Minute)); rounds == 0 || time.Since(start) < length; rounds++ {
		for _, fault := range faults {
			victim, outage := servers.DLMLeader(t, c.nodes), time.Duration(0)
			if rounds > 0 {
				victim, outage = (victim+rand.N(4))%3, rand.N(5*time.Second)
			}
			c.history.Note("%s of n%d", fault.name, victim)
			fault.inject(c.nodes[victim])
			servers.DLMLeader(t, slices.Concat(c.nodes[:victim], c.nodes[victim+1:]))
			c.awaitProgress()
			time.Sleep(outage)
			fault.repair(c.nodes[victim])
			c.nodes[victim].WaitReady()
		}
		c.crashAll()
	}
	stop()
	if err := c.history.Verify(t.Context(), connect(t, c.nodes...)); err != nil {
		t.Error(err)
	}
	holds, kept := c.history.Progress()
	t.Logf("%d faults in %v: %d holds, %d long-lived grants", rounds*(len(faults)+1), time.Since(start).Round(time.Second), holds, kept)
}

// startClients pins some clients to one node, so that a deposed leader keeps
// getting calls. Some holds outlast their TTL and need renewals.
func (c *chaos) startClients() (stop func()) {
	ctx, cancel := context.WithCancel(c.t.Context())
	var clients sync.WaitGroup
	for i := range clientCount {
		endpoints := slices.Concat(c.nodes[i%3:], c.nodes[:i%3])
		if i < 2*keyCount {
			endpoints = endpoints[:1]
		}
		m, key, ttl := newManager(c.t, endpoints...), i%keyCount, time.Duration(1+i%4)*time.Second
		longest := 20 * time.Millisecond
		if key < 3 {
			longest = 2 * time.Second
		}
		clients.Go(func() {
			c.history.Contend(ctx, m, fmt.Sprint("key", key), ttl, func() time.Duration { return rand.N(longest) })
		})
	}
	for _, node := range c.nodes {
		b := connect(c.t, node)
		clients.Go(func() { c.history.Accumulate(ctx, b, 10*time.Millisecond) })
	}
	return func() {
		cancel()
		clients.Wait()
	}
}

func (c *chaos) crashAll() {
	c.history.Note("SIGKILL of all nodes")
	var kills sync.WaitGroup
	for _, node := range c.nodes {
		kills.Go(node.Kill)
	}
	kills.Wait()
	// Any majority must have all acknowledged grants.
	order := rand.Perm(3)
	c.nodes[order[0]].Start()
	c.nodes[order[1]].Restart()
	c.nodes[order[2]].Restart()
	c.awaitProgress()
}

// awaitProgress waits for more holds than can have been in progress at the call.
func (c *chaos) awaitProgress() {
	c.t.Helper()
	holds, kept := c.history.Progress()
	servers.Until(c.t, "clients make progress", func() bool {
		h, k := c.history.Progress()
		return h > holds+2*keyCount && k > kept+len(c.nodes)
	})
}
