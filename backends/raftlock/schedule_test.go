package raftlock

import (
	"bytes"
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/go-dlm/dlm/internal/longtest"
	"github.com/go-dlm/dlm/internal/verify"
	"github.com/go-dlm/dlm/internal/verify/verifytest"
)

// The seed fixes the faults, but not the scheduling inside the Raft library. So
// a failure does not replay, and its history is saved instead.
func TestLibrarySchedules(t *testing.T) {
	for seed := range longtest.Seeds(t, 6, 100) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			withCluster(t, func(t *testing.T, c *testCluster) {
				s := &schedule{testCluster: c, rnd: rand.New(rand.NewPCG(seed, 2))}
				s.run(t)
			})
		})
	}
}

type schedule struct {
	*testCluster
	rnd      *rand.Rand
	workload *verify.Run
	ledger   verifytest.Ledger
	clients  sync.WaitGroup
	ctx      context.Context // of the ledger's clients
}

func (s *schedule) run(t *testing.T) {
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	s.ctx = ctx
	s.workload = verifytest.Start(t, verify.Config{
		Store: "raft", Open: s.open, Clients: s.size, Seed: s.rnd.Uint64(), TTL: 2 * time.Second, Rate: 8, ProbeRate: 2,
	})
	defer s.workload.Close()
	for i := range s.size {
		s.startLedger(s.node(i))
	}
	for range 4 {
		time.Sleep(s.upTo(time.Second))
		end := s.injectFault()
		s.heal()
		end()
	}
	s.waitAllReady()
	s.awaitProgress(t)
	stop()
	s.clients.Wait()
	s.waitAllReady()
	verifytest.Finish(t, s.workload)
	must(t, s.ledger.Verify(t.Context(), s.backend(0)))
	s.awaitEqualStates(t)
}

func (s *schedule) upTo(d time.Duration) time.Duration { return time.Duration(s.rnd.Int64N(int64(d))) }

func (s *schedule) open(_ context.Context, target verify.Target) (verify.Client, error) {
	b, err := New(s.node(target.Index), &Options{LivenessWindow: 4 * time.Second})
	if err != nil {
		return nil, err
	}
	return verifytest.MixTTLs(b)
}

// startLedger runs a client that ends with its node.
func (s *schedule) startLedger(n *Node) {
	ctx, stop := context.WithCancel(s.ctx)
	context.AfterFunc(n.ctx, stop)
	b := backendOn(s.tb, n)
	s.clients.Go(func() { s.ledger.Accumulate(ctx, b, 700*time.Millisecond) })
}

func (s *schedule) injectFault() (end func()) {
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
	end = s.workload.Fault(fmt.Sprintf("%s: n%d (n%d)", fault.name, victim, other))
	fault.inject()
	time.Sleep(length)
	for i := range s.size {
		if must(s.tb, s.node(i).Err()); s.node(i).ctx.Err() != nil {
			s.startLedger(s.start(i))
			must(s.tb, s.workload.Terminate(i))
			must(s.tb, s.workload.Restart(i))
		}
	}
	return end
}

func (s *schedule) awaitProgress(t *testing.T) {
	holds, grants := s.workload.Progress().Contended, s.ledger.Len()
	eventually(t, "clients make progress", func() bool {
		return s.workload.Progress().Contended > holds && s.ledger.Len() > grants
	})
}

func (c *testCluster) awaitEqualStates(t *testing.T) {
	encode := func(i int) []byte { return c.node(i).fsm.copyState().Encode() }
	eventually(t, "all nodes have the same state", func() bool {
		return bytes.Equal(encode(0), encode(1)) && bytes.Equal(encode(0), encode(2))
	})
}

func eventually(t testing.TB, what string, condition func() bool) {
	t.Helper()
	for end := time.Now().Add(time.Minute); !condition(); time.Sleep(70 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("timed out waiting until %s", what)
		}
	}
}
