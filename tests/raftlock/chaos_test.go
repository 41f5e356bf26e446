package raftlock_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/go-dlm/dlm/backends/remotelock"
	"github.com/go-dlm/dlm/internal/apiconv"
	"github.com/go-dlm/dlm/internal/longtest"
	"github.com/go-dlm/dlm/internal/verify"
	"github.com/go-dlm/dlm/internal/verify/verifytest"
	"github.com/go-dlm/dlm/tests/servers"
)

const clientCount = 6 // of ten workers each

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
	t      *testing.T
	nodes  []*servers.DLM
	run    *verify.Run
	ledger verifytest.Ledger
}

// Each round applies every fault once, then kills all nodes. The first round
// always strikes the leader.
func TestChaos(t *testing.T) {
	t.Parallel()
	c := &chaos{t: t, nodes: servers.StartDLMCluster(t, 3, servers.DLMConfig{Program: program, Partitions: true})}
	c.run = verifytest.Start(t, verify.Config{Store: "raft", Open: c.open, Clients: clientCount, Seed: rand.Uint64(), TTL: time.Second, Rate: 500})
	stop := c.startLedger()
	defer stop()
	c.awaitProgress()
	start, rounds := time.Now(), 0
	for length := chaosDuration(t, longtest.Pick(5*time.Second, 5*time.Minute)); rounds == 0 || time.Since(start) < length; rounds++ {
		for _, fault := range faults {
			victim, outage := servers.DLMLeader(t, c.nodes), time.Duration(0)
			if rounds > 0 {
				victim, outage = (victim+rand.N(4))%3, rand.N(5*time.Second)
			}
			end := c.run.Fault(fmt.Sprintf("%s of n%d", fault.name, victim))
			fault.inject(c.nodes[victim])
			servers.DLMLeader(t, slices.Concat(c.nodes[:victim], c.nodes[victim+1:]))
			c.awaitProgress()
			time.Sleep(outage)
			fault.repair(c.nodes[victim])
			c.nodes[victim].WaitReady()
			end()
		}
		c.crashAll()
	}
	stop()
	verifytest.Finish(t, c.run)
	verifyLedger(t, &c.ledger, c.nodes...)
	t.Logf("%d long-lived grants", c.ledger.Len())
}

// open pins some clients to one node, so that a deposed leader keeps getting calls.
func (c *chaos) open(ctx context.Context, target verify.Target) (verify.Client, error) {
	endpoints := slices.Concat(c.nodes[target.Index%3:], c.nodes[:target.Index%3])
	if target.Index < len(c.nodes) {
		endpoints = endpoints[:1]
	}
	b, err := remotelock.New(ctx, servers.DLMAddrs(endpoints), nil)
	if err != nil {
		return nil, err
	}
	return verifytest.MixTTLs(b)
}

func (c *chaos) startLedger() (stop func()) {
	ctx, cancel := context.WithCancel(c.t.Context())
	var clients sync.WaitGroup
	for _, node := range c.nodes {
		b := connect(c.t, node)
		clients.Go(func() { c.ledger.Accumulate(ctx, b, 10*time.Millisecond) })
	}
	return func() {
		cancel()
		clients.Wait()
	}
}

// verifyLedger waits out an election, which a stall can start at any time.
func verifyLedger(t *testing.T, ledger *verifytest.Ledger, nodes ...*servers.DLM) {
	b := connect(t, nodes...)
	var err error
	servers.Until(t, "the cluster lists its locks", func() bool {
		err = ledger.Verify(t.Context(), b)
		return !errors.Is(err, apiconv.ErrUnavailable)
	})
	if err != nil {
		t.Error(err)
	}
}

func (c *chaos) crashAll() {
	end := c.run.Fault("SIGKILL of all nodes")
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
	end()
	c.awaitProgress()
}

// awaitProgress waits for more holds than can have been in progress at the call.
func (c *chaos) awaitProgress() {
	c.t.Helper()
	holds, kept := c.run.Progress().Contended, c.ledger.Len()
	servers.Until(c.t, "clients make progress", func() bool {
		return c.run.Progress().Contended > holds+20 && c.ledger.Len() > kept+len(c.nodes)
	})
}
