package cas

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/go-dlm/dlm/driver"
)

// Extend implements [driver.Backend]. It writes once for each key.
func (b *Backend) Extend(ctx context.Context, batch []driver.Renewal) {
	began := b.now()
	byKey := make(map[string][]*driver.Renewal)
	for i := range batch {
		byKey[batch[i].Lease.Key] = append(byKey[batch[i].Lease.Key], &batch[i])
	}
	// The manager gets all results at once. So the slowest keys are given up just before a
	// lock that has been renewed would reach its old deadline.
	ctx, cancel := context.WithCancel(withSiblings(ctx, len(byKey)))
	defer cancel()
	giveUp := alarm{ring: cancel}
	defer giveUp.stop()

	forEach(slices.Collect(maps.Keys(byKey)), b.opts.Concurrency, slowRequest, func(key string) {
		renewals := byKey[key]
		b.extendKey(ctx, key, renewals)
		if first := renewals[0]; first.Err == nil {
			previous := b.swapDeadline(key, earliestEnd(began, first.Lease.TTL))
			giveUp.advance(previous - first.Lease.TTL/100 - b.now())
		}
	})
}

func (b *Backend) extendKey(ctx context.Context, key string, renewals []*driver.Renewal) {
	calls := make([]*call, len(renewals))
	for i, renewal := range renewals {
		lease := renewal.Lease
		calls[i] = &call{owner: lease.Owner, token: lease.Token, ttl: lease.TTL, renewal: true, granted: true, apply: func(s *step) result {
			return result{err: s.rules.Extend(lease)}
		}}
	}
	for i, r := range b.do(ctx, key, calls...) {
		renewals[i].Lease.Age, renewals[i].Err = 0, r.err
	}
}

// swapDeadline notes the deadline that a holder of the key counts, and returns the last one, or 0.
func (b *Backend) swapDeadline(name string, deadline time.Duration) (previous time.Duration) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if k := b.keys[name]; k != nil {
		previous, k.deadline = k.deadline, deadline
	}
	return previous
}

// alarm calls ring at the earliest of several times.
type alarm struct {
	ring func()

	mu    sync.Mutex
	at    time.Time
	timer *time.Timer
}

// advance makes the alarm ring after d at the latest. It ignores a time that has passed.
func (a *alarm) advance(d time.Duration) {
	a.mu.Lock()
	defer a.mu.Unlock()
	at := time.Now().Add(d)
	if d <= 0 || a.timer != nil && !at.Before(a.at) {
		return
	}
	a.stop()
	a.at = at
	a.timer = time.AfterFunc(d, a.ring)
}

func (a *alarm) stop() {
	if a.timer != nil {
		a.timer.Stop()
	}
}
