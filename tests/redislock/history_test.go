package redislock_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/go-dlm/dlm/backends/redislock"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/longtest"
	"github.com/go-dlm/dlm/tests/servers"
)

// keptKeys is how many free records a backend keeps per minute.
const keptKeys = 256

// useUpKeptKeys makes a backend delete the records of further keys when they are free.
func useUpKeptKeys(t *testing.T, b *redislock.Backend) {
	concurrently(keptKeys, func(i int) {
		if err := b.Release(t.Context(), driver.Lease{Key: fmt.Sprint("kept", i), Owner: "a", Token: 1}); !errors.Is(err, driver.ErrLost) {
			t.Error(err)
		}
	})
}

// Calls that keep no record still respect the one that they find.
func TestUnkeptKeyFindsRecord(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	b := r.backend(redislock.Options{})
	useUpKeptKeys(t, b)
	mustAcquire(t, b, request("held", "a", time.Minute))
	if _, err := try(t, b, "held", "b"); !errors.Is(err, driver.ErrHeld) {
		t.Errorf("a second owner got %v, want ErrHeld", err)
	}
	grant(t, r.backend(redislock.Options{KeepTokens: 24 * time.Hour}), "free")
	grant(t, b, "free")
	if left := r.admin.PTTL(t.Context(), record(r.prefix, "free")).Val(); left < 23*time.Hour {
		t.Errorf("a record that was to be kept for a day has %v left", left)
	}
}

// endings are the ways in which a key with one holder becomes free.
var endings = map[string]struct {
	ttl time.Duration
	end func(context.Context, *redislock.Backend, driver.Lease) error
}{
	"release": {time.Hour, func(ctx context.Context, b *redislock.Backend, l driver.Lease) error { return b.Release(ctx, l) }},
	"withdrawal": {time.Hour, func(ctx context.Context, b *redislock.Backend, l driver.Lease) error {
		return b.Release(ctx, driver.Lease{Key: l.Key, Owner: l.Owner})
	}},
	"forced release": {time.Hour, func(ctx context.Context, b *redislock.Backend, l driver.Lease) error {
		_, err := b.ForceRelease(ctx, l.Key, 0)
		return err
	}},
	"expiry": {time.Millisecond, func(context.Context, *redislock.Backend, driver.Lease) error { return nil }},
}

func TestDistinctKeysFitSmallServer(t *testing.T) {
	t.Parallel()
	// The record of an expired lock stays for over 30s, as a margin for a step of the clock.
	// The server has room for about 24,000 of them.
	for name, keys := range map[string]int{"release": 100_000, "expiry": 15_000} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r := newRig(t, &servers.RedisConfig{Args: []string{"--maxmemory", "8mb", "--maxmemory-policy", "noeviction"}})
			b, began := r.backend(redislock.Options{}), time.Now()
			const workers = 32
			concurrently(workers, func(w int) {
				for i := w; i < longtest.Pick(1500, keys); i += workers {
					lease, err := b.Acquire(t.Context(), request(fmt.Sprint("order:", i), "a", endings[name].ttl))
					if err == nil {
						err = endings[name].end(t.Context(), b, lease)
					}
					if err != nil {
						t.Errorf("key %d: %v", i, err)
						return
					}
				}
			})
			most := keptKeys * (1 + int(time.Since(began)/time.Minute))
			r.until("only the kept records are left", func() bool { return len(r.names()) <= most })
		})
	}
}

func TestFreeRecordsExpireSoon(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	keeping, deleting := r.backend(redislock.Options{}), r.backend(redislock.Options{})
	useUpKeptKeys(t, deleting)
	for name, e := range endings {
		for _, k := range kinds {
			for i, b := range []*redislock.Backend{keeping, deleting} {
				req := driver.Request{Key: fmt.Sprint(name, k.name, i), Owner: "a", TTL: e.ttl, Mode: k.mode, Limit: k.limit}
				must(t, e.end(t.Context(), b, mustAcquire(t, b, req)))
				r.expires(name+" of "+k.name, time.Minute)
			}
		}
	}
	mustAcquire(t, keeping, request("dead waiter", "a", expiringTTL))
	join(t, keeping, request("dead waiter", "", expiringTTL), 0, 1)
	r.expires("a waiter's death", time.Minute)
}

// A cancellation ends when its request has been answered.
func TestAnsweredRequestLeavesNoCancellation(t *testing.T) {
	t.Parallel()
	n := newStallingNetwork(t, 1, patience)
	s, b := n.servers[0], backend(t, n.clients[0], redislock.Options{})
	warmUp(t, b)
	n.stall()
	if _, err := b.Acquire(n.untilSent, request("k", "late", time.Minute)); !errors.Is(err, context.DeadlineExceeded) {
		t.Fatal(err)
	}
	must(t, b.Release(t.Context(), driver.Lease{Key: "k", Owner: "late"}))
	if s.MustDo("EXISTS", "dlm:{k}:c") != int64(1) {
		t.Fatal("the request was not cancelled")
	}
	n.held[0].Load().Resume()
	eventually(t, "the cancellation is removed", func() bool { return s.MustDo("EXISTS", "dlm:{k}:c") == int64(0) })
	wantHolders(t, b, "k", 0)
}

// A client without KeepTokens leaves alone the records that others have asked to keep.
func TestKeptTokensStay(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	keeping, deleting := r.backend(redislock.Options{KeepTokens: time.Hour}), r.backend(redislock.Options{})
	useUpKeptKeys(t, keeping)
	useUpKeptKeys(t, deleting)
	grant(t, r.backend(redislock.Options{}), "explicit")
	grant(t, keeping, "explicit")
	must(t, keeping.Release(t.Context(), mustAcquire(t, deleting, request("released elsewhere", "a", time.Minute))))
	must(t, deleting.Release(t.Context(), r.acquireWithoutMarks("older release")))
	for _, key := range []string{"explicit", "released elsewhere", "older release"} {
		grant(t, deleting, key)
		if left := r.admin.PTTL(t.Context(), record(r.prefix, key)).Val(); left < time.Hour {
			t.Errorf("%q is kept for %v", key, left)
		}
	}
}

// acquireWithoutMarks acquires a free key as an older release does.
func (r *rig) acquireWithoutMarks(key string) driver.Lease {
	r.Helper()
	script, err := os.ReadFile("testdata/acquire_without_marks.lua")
	must(r.T, err)
	token, err := r.admin.Eval(r.Context(), string(script), []string{record(r.prefix, key)},
		"old", time.Minute.Microseconds(), "", (24 * time.Hour).Milliseconds(), "x1").Int64()
	must(r.T, err)
	return driver.Lease{Key: key, Owner: "old", Token: token, TTL: time.Minute}
}

// No request shortens a grant or a ticket, whatever its own TTL and options are.
func TestLateRequestsShortenNothing(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	ctx := t.Context()
	patient := r.backend(redislock.Options{LivenessWindow: time.Hour})
	for name, opts := range map[string]redislock.Options{"default": {}, "keeping": {KeepTokens: time.Minute}} {
		hasty := r.backend(opts)
		useUpKeptKeys(t, hasty)
		for _, k := range kinds {
			for _, ttl := range []time.Duration{time.Hour, 2 * time.Minute} {
				req := driver.Request{Key: fmt.Sprint(name, k.name, ttl), Owner: "holder", TTL: ttl, Mode: k.mode, Limit: k.limit}
				start := time.Now()
				lease := mustAcquire(t, patient, req)
				join(t, patient, req, 1, k.limit)
				waiter := driver.Request{Key: req.Key, Owner: "waiter", TTL: time.Second, Limit: k.limit, Enqueue: true}
				refused := func(b *redislock.Backend, req driver.Request) {
					t.Helper()
					if _, err := b.Acquire(ctx, req); !errors.Is(err, driver.ErrHeld) {
						t.Fatalf("%s: %v", req.Key, err)
					}
				}
				refused(patient, waiter)

				req.TTL, lease.TTL = time.Millisecond, time.Millisecond
				mustAcquire(t, hasty, req)
				must(t, renew(ctx, hasty, lease))
				if k.name == "exclusive" {
					_, err := hasty.AcquireAll(ctx, []driver.Request{req, request(req.Key+" too", "another", time.Millisecond)})
					must(t, err)
				}
				waiter.Enqueue = false
				refused(hasty, waiter)
				waiter.Owner, waiter.Enqueue = "another waiter", true
				refused(hasty, waiter)
				must(t, hasty.Release(ctx, driver.Lease{Key: req.Key, Owner: waiter.Owner}))

				info, err := patient.Inspect(ctx, req.Key)
				if err != nil || len(info.Holders) != k.limit || info.Holders[0].Remaining < ttl-time.Since(start) || len(info.Waiters) != 1 {
					t.Errorf("%s: %+v, %v", req.Key, info, err)
				}
				for suffix, least := range map[string]time.Duration{"": 80 * time.Minute, ":q": 80 * time.Minute, ":h": ttl / 2} {
					if left := r.admin.PTTL(ctx, record(r.prefix, req.Key)+suffix).Val(); left < least && (suffix != ":h" || k.name != "exclusive") {
						t.Errorf("%s%s is kept for %v, want %v", req.Key, suffix, left, least)
					}
				}
			}
		}
	}
}

// A listing does not inspect the records that older releases have left.
func TestListAmongFreeRecords(t *testing.T) {
	t.Parallel()
	const fill = `
for i = ARGV[1], ARGV[1] + 9999 do
  local expired = cmsgpack.pack(1, 1, 1, false, 1, '1', 1, '', 'owner')
  redis.call('HSET', 'dlm:{free' .. i .. '}', 'h', i % 2 == 0 and cmsgpack.pack(1, 0, 1, false) or expired)
  redis.call('SET', 'cache:' .. i, '')
end
return 1`
	r := newRig(t, nil)
	for i := 0; i < longtest.Pick(30_000, 300_000); i += 10_000 {
		r.s.MustDo("EVAL", fill, "0", fmt.Sprint(i))
	}
	b := r.backend(redislock.Options{})
	mustAcquire(t, b, request("held", "a", time.Hour))
	before := r.s.Commands()["evalsha"]
	list, err := b.List(t.Context(), "", "", 0)
	if err != nil || len(list) != 1 || list[0].Key != "held" {
		t.Errorf("%+v, %v", list, err)
	}
	if n := r.s.Commands()["evalsha"] - before; n != 1 {
		t.Errorf("%d keys were inspected", n)
	}
}

func isMark(name string) bool { return strings.HasSuffix(name, "}:t") }
