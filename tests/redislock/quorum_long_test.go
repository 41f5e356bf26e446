//go:build long

package redislock_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/backends/redislock"
	"github.com/go-dlm/dlm/driver"
)

// Many who wait are all served, also when they come from several managers.
func TestQuorumCrowd(t *testing.T) {
	t.Parallel()
	const waiters = 200
	q := startNodes(t, 5, nil)
	var managers []*dlm.Manager
	for range 4 {
		managers = append(managers, q.manager(nil))
	}
	var inside, served atomic.Int32
	var wg sync.WaitGroup
	for i := range waiters {
		wg.Go(func() {
			ctx, cancel := context.WithTimeout(t.Context(), 2*patience)
			defer cancel()
			l, err := managers[i%len(managers)].AcquireLock(ctx, "k", time.Minute)
			if err != nil {
				t.Error(err)
				return
			}
			if inside.Add(1) != 1 {
				t.Error("two are inside")
			}
			inside.Add(-1)
			served.Add(1)
			if err := l.Release(ctx); err != nil {
				t.Error(err)
			}
		})
	}
	wg.Wait()
	if served.Load() != waiters {
		t.Errorf("%d of %d were served", served.Load(), waiters)
	}
}

// Nodes that say nothing, as many as a quorum can do without, hold nobody up.
// One more, and each call fails in about the time that a node has.
func TestQuorumSilentNodes(t *testing.T) {
	t.Parallel()
	const rounds, short = 100, 200 * time.Millisecond
	q := startNodes(t, 5, nil)
	const limit = 2 * time.Second
	patient := q.backend(func(o *redislock.QuorumOptions) { o.NodeTimeout = limit })
	hasty := q.backend(func(o *redislock.QuorumOptions) { o.NodeTimeout = short })
	call := func(b *redislock.Quorum, key string) (took []time.Duration, errs []error) {
		measure := func(f func() error) {
			start := time.Now()
			errs = append(errs, f())
			took = append(took, time.Since(start))
		}
		lease := driver.Lease{Key: key, Owner: "a", Token: 1, TTL: 5 * time.Second}
		measure(func() error {
			granted, err := b.Acquire(t.Context(), request(key, "a", 5*time.Second))
			if err == nil {
				lease = granted
			}
			return err
		})
		measure(func() error {
			batch := []driver.Renewal{{Lease: lease}}
			b.Extend(t.Context(), batch)
			return batch[0].Err
		})
		measure(func() error { return b.Release(t.Context(), lease) })
		return took, errs
	}
	for _, b := range []*redislock.Quorum{patient, hasty} {
		eventually(t, "the nodes are connected", func() bool {
			_, err := b.Inspect(t.Context(), "k")
			return err == nil
		})
	}
	for silent := 1; silent <= 2; silent++ {
		q.proxies[silent].Blackhole()
		var took [3][]time.Duration
		for i := range rounds {
			d, errs := call(patient, fmt.Sprint(silent, "-", i))
			if err := errors.Join(errs...); err != nil {
				t.Fatalf("%d silent nodes: %v", silent, err)
			}
			for j := range took {
				took[j] = append(took[j], d[j])
			}
		}
		for j, what := range []string{"an acquisition", "a renewal", "a release"} {
			slices.Sort(took[j])
			if p99 := took[j][rounds*99/100-1]; p99 > limit/2 {
				t.Errorf("%d silent nodes: %s took %v", silent, what, p99)
			}
		}
		t.Logf("%d silent nodes: p50 %v, %v, %v", silent, took[0][rounds/2], took[1][rounds/2], took[2][rounds/2])
	}
	q.proxies[3].Blackhole()
	took, errs := call(hasty, "k")
	for i, err := range errs {
		if err == nil || errors.Is(err, driver.ErrHeld) || errors.Is(err, driver.ErrLost) || took[i] > limit {
			t.Errorf("call %d without a majority: %v after %v", i, err, took[i])
		}
	}
	for _, p := range q.proxies {
		p.Resume()
	}
	eventually(t, "nothing is in the way", func() bool {
		_, errs := call(patient, "k")
		return errors.Join(errs...) == nil
	})
}

// No mixture of waiting, TTL and renewal lets two in at once, or has another
// TTL on the nodes.
func TestQuorumMixtures(t *testing.T) {
	t.Parallel()
	const short, long = 600 * time.Millisecond, 3 * time.Second
	q := startNodes(t, 3, nil)
	b := q.backend()
	var wg sync.WaitGroup
	n := 0
	for _, renew := range []dlm.Toggle{dlm.On, dlm.Off} {
		managers := []*dlm.Manager{q.manager(&dlm.LockConfig{AutoRenew: renew}), q.manager(&dlm.LockConfig{AutoRenew: renew, MaxRetries: -1})}
		for _, wait := range []time.Duration{0, short, long, -1} { // at once, for some time, or without an end
			for _, ttl := range []time.Duration{short, max(short, wait), 5 * time.Second} {
				for taken := range 3 { // nodes, on which another has a grant
					key := fmt.Sprint("k", n)
					n++
					var planted time.Time
					if taken > 0 {
						planted = q.plant(b, key, taken)
					}
					wg.Go(func() {
						name := fmt.Sprintf("wait %v, TTL %v, renewal %v, taken on %d nodes", wait, ttl, renew, taken)
						var mu sync.Mutex
						var inside *dlm.Lock
						var contenders sync.WaitGroup
						for _, m := range managers {
							contenders.Go(func() {
								ctx, acquire := t.Context(), m.AcquireLock
								switch {
								case wait == 0:
									acquire = m.TryLock
								case wait > 0:
									limited, cancel := context.WithTimeout(ctx, wait)
									defer cancel()
									ctx = limited
								}
								l, err := acquire(ctx, key, ttl)
								if err != nil {
									if wait < 0 {
										t.Errorf("%s: %v", name, err)
									}
									return
								}
								if d := time.Since(planted); taken == 2 && d < plantTTL {
									t.Errorf("%s: granted after %v", name, d)
								}
								mu.Lock()
								if inside != nil && inside.Err() == nil {
									t.Errorf("%s: %v is granted beside %v", name, l, inside)
								}
								inside = l
								mu.Unlock()
								info, err := b.Inspect(t.Context(), key)
								if err == nil && len(info.Holders) == 1 && info.Holders[0].Token == l.Token && info.Holders[0].TTL != ttl {
									t.Errorf("%s: the nodes have a TTL of %v", name, info.Holders[0].TTL)
								}
								if l.TTL != ttl {
									t.Errorf("%s: the lock has a TTL of %v", name, l.TTL)
								}
								mu.Lock()
								if inside == l {
									inside = nil
								}
								mu.Unlock()
								if err := l.Release(t.Context()); err != nil && !errors.Is(err, dlm.ErrLost) {
									t.Logf("%s: release: %v", name, err)
								}
							})
						}
						contenders.Wait()
					})
				}
			}
		}
	}
	wg.Wait()
}

// plantTTL is for how long the grants last that are planted.
const plantTTL = time.Second

// plant leaves a grant that nobody renews on some of the nodes. It returns a time
// before which it was not asked for.
func (q *nodes) plant(b *redislock.Quorum, key string, on int) (at time.Time) {
	q.t.Helper()
	eventually(q.t, "all nodes have a grant", func() bool {
		at = time.Now()
		lease, err := b.Acquire(q.t.Context(), request(key, "another", plantTTL))
		if err != nil {
			return false
		}
		if q.grants(key) < len(q.servers) {
			_ = b.Release(q.t.Context(), lease)
			return false
		}
		return true
	})
	for _, s := range q.servers[on:] {
		s.MustDo("DEL", record(q.prefix, key))
	}
	return at
}
