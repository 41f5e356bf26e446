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
	"github.com/go-dlm/dlm/driver"
	testrig "github.com/go-dlm/dlm/tests/rig"
	"github.com/go-dlm/dlm/tests/servers"
)

// startOnClock starts a server whose wall clock the test sets.
func startOnClock(t *testing.T) (r *rig, set func(offset time.Duration)) {
	t.Helper()
	wall := testrig.NewSteppedClock(t)
	// jemalloc's background thread would spin while the clock is behind the kernel's.
	r = rigOn(t, servers.StartRedis(wall, &servers.RedisConfig{Args: []string{"--jemalloc-bg-thread", "no"}}))
	var current time.Duration
	return r, func(offset time.Duration) {
		t.Helper()
		wall.Step(offset - current)
		current = offset
		now, err := r.admin.Time(t.Context()).Result()
		if err != nil || time.Until(now.Add(-offset)).Abs() > time.Minute {
			t.Fatalf("the server's clock says %v, want an offset of %v, %v", now, offset, err)
		}
	}
}

// The server's clock is set while locks are held and waited for.
func TestSingleClockSet(t *testing.T) {
	t.Parallel()
	r, set := startOnClock(t)
	b := r.backend(redislock.Options{LivenessWindow: 5 * time.Second}) // its tickets outlast its grants
	for _, tt := range []struct {
		name   string
		offset time.Duration
	}{{"an hour back", -time.Hour}, {"a day forward", 24 * time.Hour}, {"a day back", -24 * time.Hour}, {"to now", 0}} {
		last := map[string]int64{}
		token := func(key string, n int64) {
			t.Helper()
			if n <= last[key] {
				t.Errorf("%s: token %d of %q follows %d", tt.name, n, key, last[key])
			}
			last[key] = n
		}
		m := r.manager(r.client(redis.Options{}), dlm.LockConfig{RenewInterval: 300 * time.Millisecond}, redislock.Options{LivenessWindow: shortWindow})
		kept := r.take(m, "kept", 20*time.Second)
		token("kept", kept.Token)
		ctx := t.Context()
		for _, k := range kinds {
			// They die: nobody renews them.
			for i := range k.limit {
				l, err := b.Acquire(ctx, driver.Request{Key: k.name, Owner: fmt.Sprint(i), TTL: shortTimeout, Mode: k.mode, Limit: k.limit})
				if err != nil {
					t.Fatal(err)
				}
				token(k.name, l.Token)
			}
			_, err := b.Acquire(ctx, driver.Request{
				Key: k.name, Owner: "dead waiter", TTL: time.Hour, Limit: k.limit, Enqueue: true, Manager: "m",
			})
			if !errors.Is(err, driver.ErrHeld) {
				t.Fatal(err)
			}
		}
		next := r.later(r.manager(r.client(redis.Options{}), dlm.LockConfig{}, redislock.Options{LivenessWindow: shortWindow}), "kept", time.Minute)
		r.queued(b, "kept", 1)

		set(tt.offset)
		// What seems to last longer than it can must not.
		locks, errs := make([]*dlm.Lock, len(kinds)), make([]error, len(kinds))
		var wg sync.WaitGroup
		for i, k := range kinds {
			wg.Go(func() {
				ctx, cancel := context.WithTimeout(ctx, patience)
				defer cancel()
				locks[i], errs[i] = m.Acquire(ctx, k.name, time.Minute, &dlm.AcquireOptions{Limit: k.limit})
			})
		}
		wg.Wait()
		if err := errors.Join(errs...); err != nil {
			t.Fatalf("%s: %v", tt.name, err)
		}
		for _, l := range locks {
			token(l.Key, l.Token)
			r.release(l)
			r.until("the dead waiter's permit expires", func() bool {
				info, err := b.Inspect(ctx, l.Key)
				return err == nil && len(info.Holders) == 0
			})
		}
		// The last step is forward too, but the record is kept until the clock has reached its token.
		if tt.offset > 0 {
			// The server has deleted the record: that is told at once.
			if lost := r.lossOf(kept); lost.Reason == dlm.ReasonExpired {
				t.Errorf("%s: lost by %s", tt.name, lost.Reason)
			}
		} else {
			r.held(kept)
			r.release(kept)
		}
		got := closed(r, "the waiter is served: "+tt.name, next)
		token("kept", got.Token)
		r.release(got)
		r.end(m)
	}
}

// Tokens rise when a key's record is gone and the clock is set back.
func TestTokensRiseWithoutRecord(t *testing.T) {
	t.Parallel()
	r, set := startOnClock(t)
	b := r.backend(redislock.Options{})
	useUpKeptKeys(t, b)
	last := map[string]int64{}
	for round := range 3 {
		for name, e := range endings {
			for _, k := range kinds {
				req := driver.Request{Key: name + k.name, Owner: "a", TTL: e.ttl, Mode: k.mode, Limit: k.limit}
				lease := mustAcquire(t, b, req)
				if lease.Token <= last[req.Key] {
					t.Errorf("round %d: token %d of %q follows %d", round, lease.Token, req.Key, last[req.Key])
				}
				last[req.Key] = lease.Token
				must(t, e.end(t.Context(), b, lease))
			}
		}
		set(12 * time.Hour)
		r.until("only marks are left", func() bool {
			return r.admin.DBSize(t.Context()).Val() == int64(len(r.admin.Keys(t.Context(), "*}:t").Val()))
		})
		set(-time.Duration(round+1) * time.Hour)
	}
}

// Tokens rise between releases with and without high-water marks when the clock is set back.
func TestTokensRiseAcrossReleases(t *testing.T) {
	t.Parallel()
	r, set := startOnClock(t)
	b := r.backend(redislock.Options{})
	rises := func(before, after driver.Lease) {
		t.Helper()
		if after.Token <= before.Token {
			t.Errorf("token %d of %q follows %d", after.Token, after.Key, before.Token)
		}
	}
	old := r.acquireWithoutMarks("old first")
	must(t, b.Release(t.Context(), old))
	set(10 * time.Minute)
	first, renewed := grant(t, b, "new first"), grant(t, b, "used meanwhile")
	set(-time.Hour)
	rises(old, grant(t, b, "old first"))
	rises(first, r.acquireWithoutMarks("new first"))

	behind := grant(t, b, "used meanwhile")
	rises(renewed, behind)
	set(-time.Hour / 2)
	rises(behind, r.acquireWithoutMarks("used meanwhile"))
}
