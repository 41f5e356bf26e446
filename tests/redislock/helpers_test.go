package redislock_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/backends/redislock"
	"github.com/go-dlm/dlm/tests/servers"
)

// patience is for waits that only a fault makes long.
const patience = 30 * time.Second

// eventually waits until a condition holds.
func eventually(t testing.TB, what string, cond func() bool) {
	t.Helper()
	servers.Until(t, what, cond)
}

// manage returns a manager over a client of its own, which renews often.
func manage(t testing.TB, client redis.UniversalClient, opts redislock.Options) *dlm.Manager {
	t.Helper()
	m, err := redislock.NewLockManager(client, &dlm.LockConfig{
		RenewInterval: 300 * time.Millisecond, MaxRetries: -1, CallTimeout: shortTimeout,
	}, &opts)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), patience)
		defer cancel()
		if err := m.Close(ctx); err != nil {
			t.Errorf("Close: %v", err)
		}
		client.Close()
	})
	return m
}

// longTTL outlasts every failover.
const longTTL = 20 * time.Second

// take acquires a lock, and waits for it.
func take(t testing.TB, m *dlm.Manager, key string) *dlm.Lock {
	t.Helper()
	return takeFor(t, m, key, longTTL)
}

func takeFor(t testing.TB, m *dlm.Manager, key string, ttl time.Duration) *dlm.Lock {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	l, err := m.AcquireLock(ctx, key, ttl)
	if err != nil {
		t.Fatalf("acquiring %q: %v", key, err)
	}
	return l
}

// waiter is an acquisition that waits for a lock.
type waiter struct {
	key string
	got chan *dlm.Lock
}

// wait begins to wait for a lock that is held, and returns when it is in the
// queue.
func wait(t testing.TB, m *dlm.Manager, key string) waiter {
	t.Helper()
	before := waiting(t, m, key)
	w := waiter{key, make(chan *dlm.Lock, 1)}
	var wg sync.WaitGroup
	wg.Go(func() {
		l, err := m.AcquireLock(t.Context(), key, longTTL)
		if err != nil {
			t.Errorf("waiting for %q: %v", key, err)
		}
		w.got <- l
	})
	t.Cleanup(wg.Wait)
	eventually(t, fmt.Sprintf("somebody waits for %q", key), func() bool { return waiting(t, m, key) > before })
	return w
}

func waiting(t testing.TB, m *dlm.Manager, key string) int {
	t.Helper()
	info, err := m.GetLock(t.Context(), key)
	if err != nil {
		t.Fatalf("inspecting %q: %v", key, err)
	}
	return len(info.Waiters)
}

// granted waits for the grant.
func (w waiter) granted(t testing.TB) *dlm.Lock {
	t.Helper()
	select {
	case l := <-w.got:
		if l == nil {
			t.FailNow()
		}
		return l
	case <-time.After(patience):
		t.Fatalf("%q was not granted to its waiter", w.key)
		return nil
	}
}

// drop releases a lock. A server that is being replaced may not answer, and
// then the manager goes on trying.
func drop(t testing.TB, l *dlm.Lock) {
	t.Helper()
	dropUnsure(t, l, 1)
}

// dropUnsure releases a lock that a primary may have granted just before it was replaced.
// If no replica had to acknowledge the grant, it may be lost with that primary.
func dropUnsure(t testing.TB, l *dlm.Lock, replicas int) {
	t.Helper()
	err := l.Release(context.Background())
	if replicas == 0 && errors.Is(err, dlm.ErrLost) {
		return
	}
	if err != nil && !errors.Is(err, dlm.ErrIndeterminate) && !errors.Is(err, dlm.ErrNotApplied) {
		t.Errorf("releasing %q: %v", l.Key, err)
	}
}

// goOn waits until locks are renewed once more, and the store shows it.
func goOn(t testing.TB, m *dlm.Manager, locks ...*dlm.Lock) {
	t.Helper()
	before := make([]time.Time, len(locks))
	for i, l := range locks {
		before[i] = l.Deadline()
	}
	for i, l := range locks {
		eventually(t, fmt.Sprintf("%q is renewed", l.Key), func() bool { return l.Err() != nil || l.Deadline().After(before[i]) })
		if err := l.Err(); err != nil {
			t.Fatalf("%q was lost: %v", l.Key, err)
		}
	}
	for _, l := range locks {
		var info *dlm.LockInfo
		eventually(t, fmt.Sprintf("%q can be inspected", l.Key), func() (ok bool) {
			var err error
			info, err = m.GetLock(t.Context(), l.Key)
			return err == nil
		})
		if len(info.Holders) != 1 || info.Holders[0].Owner != l.Value || info.Holders[0].Token != l.Token {
			t.Fatalf("%v is held by %+v", l, info.Holders)
		}
	}
}

// inStep waits until replicas have all that their primary has.
func inStep(t testing.TB, primary *servers.Redis, replicas int) {
	t.Helper()
	client := redis.NewClient(&redis.Options{Addr: primary.Addr(), ReadTimeout: patience})
	defer client.Close()
	// To find out counts for one connection.
	conn := client.Conn()
	defer conn.Close()
	if err := conn.Publish(t.Context(), "in step", "").Err(); err != nil {
		t.Fatal(err)
	}
	if n, err := conn.Wait(t.Context(), replicas, patience/2).Result(); err != nil || n < int64(replicas) {
		t.Fatalf("%d replicas are in step: %v", n, err)
	}
}
