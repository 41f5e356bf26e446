//go:build long

package redislock_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/backends/redislock"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/tests/servers"
)

// Many who wait are all served, also when they come from several managers.
func TestQuorumCrowd(t *testing.T) {
	t.Parallel()
	const waiters = 200
	q := startNodes(t, 5, nil)
	opts := q.options()
	opts.LivenessWindow = 10 * window // not to be about busy machines
	var managers []*dlm.Manager
	for range 4 {
		managers = append(managers, q.managerWith(nil, opts))
	}
	var inside, served atomic.Int32
	var wg sync.WaitGroup
	for i := range waiters {
		wg.Go(func() {
			ctx, cancel := context.WithTimeout(t.Context(), 2*patience)
			defer cancel()
			l, err := managers[i%len(managers)].AcquireLock(ctx, "k", 5*time.Second)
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

// chaosTime is for how long the nodes are broken.
func chaosTime(t *testing.T) time.Duration {
	text := os.Getenv("DLM_TEST_CHAOS")
	if text == "" {
		return 5 * time.Second
	}
	d, err := time.ParseDuration(text)
	if err != nil {
		t.Fatalf("DLM_TEST_CHAOS: %v", err)
	}
	return d
}

// Up to two of five nodes are killed, stopped or cut off all the time, while
// clients take locks. Nobody holds a key together with somebody else, tokens
// rise, and most acquisitions succeed.
func TestQuorumChaos(t *testing.T) {
	t.Parallel()
	q := startNodes(t, 5, &servers.RedisConfig{Persist: true})
	const clients, keys = 8, 2
	managers := make([]*dlm.Manager, 4)
	for i := range managers {
		managers[i] = q.manager(nil)
		l, err := managers[i].AcquireLock(t.Context(), "first", time.Second)
		if err != nil {
			t.Fatal(err)
		}
		if err := l.Release(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	type holding struct {
		sync.Mutex
		lock  *dlm.Lock
		token int64
	}
	var held [keys]holding
	var tried, got, lost atomic.Int64
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	var wg sync.WaitGroup
	for i := range clients {
		wg.Go(func() {
			m := managers[i%len(managers)]
			for ctx.Err() == nil {
				n := rand.N(keys)
				h, key := &held[n], fmt.Sprint("k", n)
				tried.Add(1)
				actx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
				l, err := m.AcquireLock(actx, key, 2*time.Second)
				cancel()
				if err != nil {
					t.Logf("acquire: %v", err)
					continue
				}
				got.Add(1)
				h.Lock()
				if h.lock != nil && time.Now().Before(h.lock.Deadline()) {
					t.Errorf("token %d is granted while %d is held until %v", l.Token, h.token, h.lock.Deadline())
				}
				if l.Token <= h.token {
					t.Errorf("token %d after %d", l.Token, h.token)
				}
				h.lock, h.token = l, l.Token
				h.Unlock()
				select {
				case <-time.After(rand.N(5 * time.Millisecond)): // what the lock is for
				case <-l.Done():
					lost.Add(1)
				}
				h.Lock()
				if h.lock == l {
					h.lock = nil
				}
				h.Unlock()
				rctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
				_ = l.Release(rctx)
				cancel()
			}
		})
	}
	end := time.Now().Add(chaosTime(t))
	for round := 0; time.Now().Before(end); round++ {
		a := rand.N(5)
		b := (a + 1 + rand.N(4)) % 5
		var heal []func()
		for _, n := range []int{a, b} {
			switch rand.N(4) {
			case 0:
				q.servers[n].Kill()
				heal = append(heal, func() { q.servers[n].Restart() })
			case 1:
				q.servers[n].Pause()
				heal = append(heal, func() { q.servers[n].Resume() })
			case 2:
				q.proxies[n].Blackhole()
				heal = append(heal, func() { q.proxies[n].Resume() })
			case 3:
				q.proxies[n].Refuse()
				heal = append(heal, func() { q.proxies[n].Resume() })
			}
		}
		time.Sleep(200*time.Millisecond + rand.N(time.Second)) // the length of the fault
		for _, f := range heal {
			f()
		}
		time.Sleep(rand.N(300 * time.Millisecond))
	}
	stop()
	wg.Wait()
	t.Logf("%d acquisitions, %d within 5s: %.3f %%, %d lost", tried.Load(), got.Load(), 100*float64(got.Load())/float64(max(tried.Load(), 1)), lost.Load())
	if got.Load() == 0 {
		t.Error("nothing was granted")
	}
}

// QUO4: nodes that say nothing, as many as a quorum can do without, hold nobody up.
// One more, and each call fails in about the time that a node has.
func TestQuorumSilentNodes(t *testing.T) {
	t.Parallel()
	const rounds, short = 100, 200 * time.Millisecond
	q := startNodes(t, 5, nil)
	limit := q.options().NodeTimeout
	patient, hasty := q.backend(), q.backend(func(o *redislock.QuorumOptions) { o.NodeTimeout = short })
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
		if _, err := b.Inspect(t.Context(), "k"); err != nil { // all nodes are known
			t.Fatal(err)
		}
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

// QUO6: no mixture of waiting, TTL and renewal lets two in at once, or has another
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
