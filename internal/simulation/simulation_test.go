package simulation_test

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm/internal/longtest"
	"github.com/go-dlm/dlm/internal/verify"
)

const (
	nodeCount = 3
	// maxRounds ends a run in which some fault or operation never occurs.
	maxRounds = 20
	// maxViolations bounds the output of a failed run.
	maxViolations = 5
)

// settings are the part of a run that a seed selects. Six consecutive seeds
// cover all combinations.
type settings struct {
	seed        uint64
	ttl, window time.Duration
	fastClock   bool
}

func settingsFor(seed uint64) settings {
	// A lease that is handed over is limited by the TTL in the first case, and by
	// the liveness window in the others.
	times := []struct{ ttl, window time.Duration }{
		{2 * time.Second, 10 * time.Second},
		{5 * time.Second, 2 * time.Second},
		{10 * time.Second, 10 * time.Second},
	}[seed%3]
	return settings{seed: seed, ttl: times.ttl, window: times.window, fastClock: seed%2 == 1}
}

// simulation is one run.
type simulation struct {
	settings
	t          *testing.T
	began      time.Time
	store      *store
	nodes      []*node
	background sync.WaitGroup // messages in flight, and goroutines that serve a lock
	late       sync.Map       // lock values with a request that was applied after its caller gave up

	mu         sync.Mutex
	counts     map[occurrence]int
	violations int
}

func TestFaults(t *testing.T) {
	t.Parallel()
	for seed := range longtest.Pick[uint64](6, 300) {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			t.Parallel()
			required := slices.Concat(faults, operations, []occurrence{expiry})
			simulate(t, settingsFor(seed), required, func(s *simulation, run *verify.Run, round int) {
				var injecting sync.WaitGroup
				for i, n := range s.nodes {
					rnd := newRandom(seed, uint64((round+1)*nodeCount+i))
					injecting.Go(func() { n.injectFaults(rnd, run.Fault) })
				}
				injecting.Wait()
			})
		})
	}
}

// Safety alone would be satisfied by a manager that gives up its locks needlessly.
func TestHealthyStoreLosesNothing(t *testing.T) {
	t.Parallel()
	for seed := range longtest.Pick[uint64](3, 30) {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			t.Parallel()
			result := simulate(t, settingsFor(seed), operations, func(s *simulation, _ *verify.Run, _ int) { time.Sleep(5 * s.ttl) })
			if result.Lost != 0 || result.FailedProbes != 0 {
				t.Errorf("%d locks were lost and %d free keys refused, want none", result.Lost, result.FailedProbes)
			}
		})
	}
}

// simulate runs the workload for as many rounds as it takes until everything
// required has occurred, and checks the history.
func simulate(t *testing.T, cfg settings, required []occurrence, round func(s *simulation, run *verify.Run, round int)) (result *verify.Result) {
	var history verify.History
	t.Cleanup(func() {
		if !t.Failed() {
			return
		}
		t.Logf("settings: %+v", cfg)
		t.Logf("to repeat: go test -tags long -count 100 -failfast -run '^%s$' ./internal/simulation", t.Name())
		if path, err := history.SaveTemp(); err == nil {
			t.Logf("history: %s", path)
		}
	})
	// Deferred, because synctest.Test does not return after a violation.
	defer func() {
		if result = verify.Check(history); result.Verdict != verify.Pass || result.LostEarly != 0 {
			t.Errorf("the checker rejects the history:\n%v", result)
		}
	}()
	synctest.Test(t, func(t *testing.T) {
		s := newSimulation(t, cfg)
		run, err := verify.Start(t.Context(), verify.Config{
			Store: "simulation", Seed: cfg.seed, Clients: nodeCount, TTL: cfg.ttl,
			Rate: 40 / cfg.ttl.Seconds(), ProbeRate: 3 / cfg.ttl.Seconds(),
			Open: func(_ context.Context, target verify.Target) (verify.Client, error) {
				return s.nodes[target.Index], nil
			},
		})
		if err != nil {
			t.Fatal(err)
		}
		for i := 0; i < maxRounds && len(s.missing(required)) > 0; i++ {
			round(s, run, i)
		}
		history = run.Finish(t.Context())
		s.background.Wait() // the bubble reports any goroutine that remains
		if missing := s.missing(required); len(missing) > 0 {
			t.Errorf("never occurred: %q", missing)
		}
		t.Logf("in %v: %v", time.Since(s.began).Round(time.Second), s.counts)
	})
	return nil // the deferred function sets the result
}

func newSimulation(t *testing.T, cfg settings) *simulation {
	store, err := newStore(cfg.window, cfg.fastClock)
	if err != nil {
		t.Fatal(err)
	}
	s := &simulation{settings: cfg, t: t, began: time.Now(), store: store, counts: map[occurrence]int{}}
	for i := range nodeCount {
		n := &node{sim: s, name: fmt.Sprint("node", i), rnd: newRandom(cfg.seed, uint64(i))}
		n.start()
		s.nodes = append(s.nodes, n)
	}
	return s
}

func (s *simulation) count(o occurrence) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.counts[o]++
}

func (s *simulation) missing(required []occurrence) []occurrence {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(required), func(o occurrence) bool { return s.counts[o] > 0 })
}

// violation reports a broken promise.
func (s *simulation) violation(format string, args ...any) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.violations++; s.violations <= maxViolations {
		s.t.Errorf("at %v: %s", time.Since(s.began), fmt.Sprintf(format, args...))
	}
}
