// Package allstores_test runs the scenarios that apply to every backend.
package allstores_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/go-dlm/dlm"
	_ "github.com/go-dlm/dlm/backends/consullock"
	_ "github.com/go-dlm/dlm/backends/etcdlock"
	_ "github.com/go-dlm/dlm/backends/kubelock/kubeurl"
	_ "github.com/go-dlm/dlm/backends/mysqllock"
	_ "github.com/go-dlm/dlm/backends/pglock"
	_ "github.com/go-dlm/dlm/backends/redislock"
	_ "github.com/go-dlm/dlm/backends/sqlitelock"
	_ "github.com/go-dlm/dlm/backends/zklock"
	"github.com/go-dlm/dlm/dlmurl"
	"github.com/go-dlm/dlm/observe/promdlm"
	"github.com/go-dlm/dlm/tests/cost"
	"github.com/go-dlm/dlm/tests/rig"
	"github.com/go-dlm/dlm/tests/servers"
)

// ttl does not run out during a scenario.
const ttl = time.Minute

// ownStores start the stores that are not in rig.Stores, and return their URLs. Only their
// cost is checked here.
var ownStores = map[string]func(*testing.T) string{
	"memory": func(*testing.T) string { return "memory" },
	"raft": func(t *testing.T) string {
		return "dlm://" + servers.StartDLMCluster(t, 1, servers.DLMConfig{})[0].Addr()
	},
}

func TestAllStores(t *testing.T) {
	guard := cost.NewGuard(t)
	for name, start := range ownStores {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			t.Run("Cost", func(t *testing.T) { guard.Check(t, name, start(t)) })
		})
	}
	for _, kind := range rig.Stores {
		t.Run(kind.Name, func(t *testing.T) {
			t.Parallel()
			s := store{kind.Start(t)}
			if kind.Name == "redis-quorum" {
				s.URL += "?node_timeout=5s" // GetLock, ListLocks and Extend are not retried
			}
			t.Run("Cost", func(t *testing.T) { guard.Check(t, kind.Name, s.URL) })
			t.Run("CloseDuringFunction", s.closeDuringFunction)
			if param, ok := shortSessions[kind.Name]; ok {
				t.Run("CloseOutlastsSession", store{rig.Store{URL: s.URL + param}}.closeOutlastsSession)
			}
			t.Run("CloseDuringTick", s.closeDuringTick)
			t.Run("MarkOutlivesItsManager", s.markOutlivesItsManager)
			t.Run("StandbysAreListed", s.standbysAreListed)
			t.Run("ShutdownWithCanceledContext", s.shutdownWithCanceledContext)
			t.Run("ListReportsRemaining", s.listReportsRemaining)
			t.Run("LongestTTL", s.longestTTL)
			t.Run("TokenOffset", s.tokenOffset)
			if kind.Name == "redis" {
				t.Run("RedsyncRecipe", s.redsyncRecipe)
			}
			for name, open := range otherTools[kind.Name] {
				t.Run("MigrateFrom/"+name, func(t *testing.T) { s.holdBothRollout(t, open) })
			}
			if s.Kill != nil {
				t.Run("DeadStoreIsUnreachable", s.deadStoreIsUnreachable)
			}
		})
	}
}

type store struct{ rig.Store }

func (s store) open(t *testing.T, cfg *dlm.LockConfig) *dlm.Manager {
	t.Helper()
	m, err := dlmurl.Open(t.Context(), s.URL, cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { m.Close(t.Context()) })
	return m
}

func mustLock(t *testing.T, m *dlm.Manager, key string) *dlm.Lock {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), ttl/4) // too short to wait for an expiry
	defer cancel()
	lock, err := m.AcquireLock(ctx, key, ttl)
	if err != nil {
		t.Fatal(err)
	}
	return lock
}

// closeAndProbe returns a critical section that outlasts the Close of its manager
// and checks that its key is still held.
func closeAndProbe(t *testing.T, holder, other *dlm.Manager) func(context.Context) error {
	return func(ctx context.Context) error {
		short, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
		defer cancel()
		_ = holder.Close(short) // times out where it has to wait for this function
		<-ctx.Done()
		if _, err := other.TryLock(t.Context(), dlm.LockFromContext(ctx).Key, ttl); !errors.Is(err, dlm.ErrHeld) {
			t.Errorf("TryLock while the function runs: %v, want ErrHeld", err)
		}
		return nil
	}
}

func (s store) closeDuringFunction(t *testing.T) {
	holder, other := s.open(t, nil), s.open(t, nil)
	err := dlm.WithDistributedLock(t.Context(), holder, t.Name(), ttl, closeAndProbe(t, holder, other))
	if !errors.Is(err, dlm.ErrClosed) {
		t.Errorf("WithDistributedLock: %v, want ErrClosed", err)
	}
	mustLock(t, other, t.Name())
}

// shortSessions are the URL parameters that make a session much shorter than ttl.
var shortSessions = map[string]string{"zookeeper": "?session_timeout=4s", "postgres-advisory": "&session_timeout=4s"}

func (s store) closeOutlastsSession(t *testing.T) {
	holder, other := s.open(t, nil), s.open(t, nil)
	err := dlm.WithDistributedLock(t.Context(), holder, t.Name(), ttl, func(ctx context.Context) error {
		check(t, holder.Close(ctx))
		// A successor would get the key when the session's deadline has passed.
		wait, cancel := context.WithDeadline(t.Context(), dlm.LockFromContext(ctx).Deadline().Add(2*time.Second))
		defer cancel()
		if _, err := other.AcquireLock(wait, t.Name(), ttl); !errors.Is(err, dlm.ErrHeld) {
			t.Errorf("AcquireLock while the function runs: %v, want ErrHeld", err)
		}
		return nil
	})
	if !errors.Is(err, dlm.ErrClosed) {
		t.Errorf("WithDistributedLock: %v, want ErrClosed", err)
	}
	mustLock(t, other, t.Name())
}

func (s store) closeDuringTick(t *testing.T) {
	holder, other := s.open(t, nil), s.open(t, nil)
	once, err := dlm.NewOnce(holder, t.Name(), ttl/2)
	if err != nil {
		t.Fatal(err)
	}
	if err := once.Do(t.Context(), "tick", closeAndProbe(t, holder, other)); !errors.Is(err, dlm.ErrClosed) {
		t.Errorf("Do: %v, want ErrClosed", err)
	}
	// Only these backends end an occupied session when they close.
	if strings.HasPrefix(s.URL, "zk:") || strings.Contains(s.URL, "mode=advisory") {
		return
	}
	if _, err := other.TryLock(t.Context(), t.Name()+"@tick", ttl); !errors.Is(err, dlm.ErrHeld) {
		t.Errorf("TryLock within the minimum hold: %v, want ErrHeld", err)
	}
}

// Close promises to try for one second. A round in which it used all of that and
// reported the failure has kept the promise, but shows nothing about the store.
func (s store) shutdownWithCanceledContext(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	other := s.open(t, nil)
	for _, round := range []string{"1", "2", "3"} {
		holder := s.open(t, nil)
		released, held := mustLock(t, holder, "released"+round), mustLock(t, holder, "held"+round)
		t.Log(released.Release(ctx))
		start := time.Now()
		if err := holder.Close(ctx); err != nil && time.Since(start) >= time.Second {
			t.Log(err)
			continue
		}
		mustLock(t, other, released.Key)
		mustLock(t, other, held.Key)
		return
	}
	t.Error("Close timed out in every round")
}

// The store keeps a lock at least until its deadline. Stores that cannot tell the remaining
// time report 0 in both calls.
func (s store) listReportsRemaining(t *testing.T) {
	deadline := mustLock(t, s.open(t, nil), t.Name()).Deadline()
	if strings.HasPrefix(s.URL, "etcd:") {
		deadline = deadline.Add(-time.Second) // etcd rounds down to whole seconds
	}
	m := s.open(t, nil)
	info, err := m.GetLock(t.Context(), t.Name())
	if err != nil || len(info.Holders) != 1 {
		t.Fatalf("GetLock: %+v, %v", info, err)
	}
	list, err := m.ListLocks(t.Context(), t.Name(), "", 0)
	if err != nil || len(list) != 1 || len(list[0].Holders) != 1 {
		t.Fatalf("ListLocks: %+v, %v", list, err)
	}
	got, listed, least := info.Holders[0].Remaining, list[0].Holders[0].Remaining, time.Until(deadline)
	if most := max(got, listed); most > ttl || most > 0 && min(got, listed) < least {
		t.Errorf("GetLock reports %v remaining and ListLocks %v, want between %v and %v", got, listed, least, ttl)
	}
}

func (s store) deadStoreIsUnreachable(t *testing.T) {
	collector, err := promdlm.New(nil)
	if err != nil {
		t.Fatal(err)
	}
	registry := prometheus.NewRegistry()
	registry.MustRegister(collector)
	m := s.open(t, &dlm.LockConfig{Observer: collector, CallTimeout: time.Second})
	if err := mustLock(t, m, t.Name()).Release(t.Context()); err != nil {
		t.Fatal(err)
	}
	s.Kill()
	go m.TryLock(t.Context(), t.Name(), ttl)
	// The first failure can be a reset of the open connection; later ones must count too.
	servers.Until(t, "two store errors are labelled unreachable", func() bool { return countUnreachable(t, registry) >= 2 })
}

func countUnreachable(t *testing.T, registry *prometheus.Registry) (count float64) {
	families, err := registry.Gather()
	if err != nil {
		t.Fatal(err)
	}
	for _, family := range families {
		for _, metric := range family.GetMetric() {
			for _, label := range metric.GetLabel() {
				if family.GetName() == "dlm_lock_store_errors_total" && label.GetValue() == "unreachable" {
					count += metric.GetCounter().GetValue()
				}
			}
		}
	}
	return count
}

// The longest TTL gives a usable lock, or an error that says it is too long.
func (s store) longestTTL(t *testing.T) {
	lock, err := s.open(t, nil).TryLock(t.Context(), t.Name(), dlm.MaxTTL)
	if errors.Is(err, dlm.ErrInvalid) {
		t.Log(err)
		return
	}
	check(t, err)
	check(t, lock.Extend(t.Context(), dlm.MaxTTL))
	check(t, lock.Release(t.Context()))
}
