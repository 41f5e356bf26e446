package raftlock

import (
	"bytes"
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/go-dlm/dlm/internal/chaostest"
	"github.com/go-dlm/dlm/internal/longtest"
)

// The seed fixes the faults, but not the scheduling inside the Raft library. So
// a failure does not replay, and its history is saved instead.
func TestLibrarySchedules(t *testing.T) {
	for seed := range uint64(longtest.Pick(6, 1000)) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			withCluster(t, func(t *testing.T, c *testCluster) {
				s := &schedule{testCluster: c, rnd: rand.New(rand.NewPCG(seed, 2))}
				defer s.history.SaveIfFailed(t)
				s.run(t)
			})
		})
	}
}

type schedule struct {
	*testCluster
	rnd     *rand.Rand
	history chaostest.History
	clients sync.WaitGroup
	ctx     context.Context // of the clients
}

func (s *schedule) run(t *testing.T) {
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	s.ctx = ctx
	for i := range s.size {
		s.startClients(s.node(i))
	}
	for range 4 {
		time.Sleep(s.upTo(time.Second))
		s.injectFault()
		s.heal()
	}
	s.waitAllReady()
	s.awaitProgress(t)
	stop()
	s.clients.Wait()
	s.waitAllReady()
	must(t, s.history.Verify(t.Context(), s.backend(0)))
	s.awaitEqualStates(t)
}

func (s *schedule) upTo(d time.Duration) time.Duration { return time.Duration(s.rnd.Int64N(int64(d))) }

// startClients runs clients that end with their node.
func (s *schedule) startClients(n *Node) {
	ctx, stop := context.WithCancel(s.ctx)
	context.AfterFunc(n.ctx, stop)
	b := backendOn(s.tb, n)
	s.clients.Go(func() { s.history.Accumulate(ctx, b, 700*time.Millisecond) })
	for _, key := range []string{"a", "b"} {
		m, err := NewLockManager(n, nil, &Options{LivenessWindow: 4 * time.Second})
		must(s.tb, err)
		ttl, hold := time.Second+s.upTo(3*time.Second), 50*time.Millisecond+s.upTo(3*time.Second)>>s.rnd.IntN(5)
		s.clients.Go(func() {
			defer m.Close(ctx)
			s.history.Contend(ctx, m, key, ttl, func() time.Duration { return hold })
		})
	}
}

func (s *schedule) injectFault() {
	victim := s.rnd.IntN(s.size)
	if s.rnd.IntN(2) == 0 {
		victim, _, _ = s.roles()
	}
	other, length := (victim+1+s.rnd.IntN(2))%s.size, s.upTo(4*time.Second)
	// Latency leaves entries and responses in flight when the fault strikes.
	s.slowDown(addrOf(victim), addrOf(other), s.upTo(60*time.Millisecond))
	s.slowDown(addrOf(3-victim-other), addrOf(victim), s.upTo(60*time.Millisecond))
	time.Sleep(s.upTo(300 * time.Millisecond))
	faults := []struct {
		name   string
		inject func()
	}{
		{"kill", func() { s.kill(victim) }},
		{"kill all", s.killAll},
		{"shut down", func() { must(s.tb, s.node(victim).Close()) }},
		{"isolate", func() { s.isolate(victim) }},
		{"block one route", func() { s.block(addrOf(victim), addrOf(other)) }},
		{"reset connections", s.reset},
		{"stall the disk", func() { time.AfterFunc(length, s.disks[victim].stall()) }},
		{"transfer", func() { _ = s.node(victim).TransferLeadership(s.ctx, "") }},
		{"lose the disk", func() {
			s.waitAllReady()
			s.kill(victim)
			s.disks[victim] = newMemDisk()
		}},
	}
	fault := faults[s.rnd.IntN(len(faults))]
	s.history.Note("%s: n%d (n%d) for %v", fault.name, victim, other, length)
	fault.inject()
	time.Sleep(length)
	for i := range s.size {
		if must(s.tb, s.node(i).Err()); s.node(i).ctx.Err() != nil {
			s.startClients(s.start(i))
		}
	}
}

func (s *schedule) awaitProgress(t *testing.T) {
	holds, grants := s.history.Progress()
	eventually(t, "clients make progress", func() bool {
		h, g := s.history.Progress()
		return h > holds && g > grants
	})
}

func (c *testCluster) awaitEqualStates(t *testing.T) {
	encode := func(i int) []byte { return c.node(i).fsm.copyState().Encode() }
	eventually(t, "all nodes have the same state", func() bool {
		return bytes.Equal(encode(0), encode(1)) && bytes.Equal(encode(0), encode(2))
	})
}

func eventually(t *testing.T, what string, condition func() bool) {
	t.Helper()
	for end := time.Now().Add(time.Minute); !condition(); time.Sleep(70 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("timed out waiting until %s", what)
		}
	}
}
