package cas

import (
	"context"
	"sync"
	"time"
	"unicode/utf8"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/intent"
)

const (
	// defaultConcurrency is the default of Options.Concurrency, and bounds the requests of a cleanup.
	defaultConcurrency = 16
	// slowRequest is when a request stops counting towards Options.Concurrency. On a slow store,
	// the last locks of a batch would otherwise expire before their turn. It cancels nothing.
	slowRequest = 250 * time.Millisecond
)

// Acquire implements [driver.Backend]. If other clients' writes take up most of the context's
// time, it can refuse a key without a ticket. The owner's next request has the same place.
func (b *Backend) Acquire(ctx context.Context, req driver.Request) (driver.Lease, error) {
	var patience time.Duration
	if deadline, ok := ctx.Deadline(); ok {
		patience = time.Until(deadline) / 10 * 9
	}
	return b.acquire(ctx, req, patience, func(s *step, req driver.Request) (driver.Lease, error) {
		return s.rules.Acquire(req, b.life)
	})
}

// Resize implements [driver.Resizer].
func (b *Backend) Resize(ctx context.Context, req driver.Request, from int) (driver.Lease, error) {
	return b.acquire(ctx, req, 0, func(s *step, req driver.Request) (driver.Lease, error) {
		return s.rules.Resize(req, from, b.life)
	})
}

func (b *Backend) acquire(
	ctx context.Context, req driver.Request, patience time.Duration, rule func(*step, driver.Request) (driver.Lease, error),
) (driver.Lease, error) {
	if !utf8.ValidString(req.Owner) {
		return driver.Lease{}, b.name.Invalidf("owner %q is not UTF-8", req.Owner)
	}
	c := &call{owner: req.Owner, manager: req.Manager, enqueue: req.Enqueue, patience: patience, ttl: req.TTL, mode: req.Mode, limit: req.Limit}
	req.Manager, req.Party = b.id, ""
	c.apply = func(s *step) (r result) {
		req, own := req, s.Find(req.Key, req.Owner)
		if own == nil {
			if r.err = s.admit(req); r.err != nil {
				return r
			}
		}
		req.Enqueue = req.Enqueue && s.needsRefresh(own, req)
		r.lease, r.err = rule(s, req)
		return r
	}
	r := b.do(ctx, req.Key, c)[0]
	if r.err == nil {
		b.swapDeadline(req.Key, earliestEnd(c.made, req.TTL))
	}
	return r.lease, r.err
}

// Release implements [driver.Backend].
func (b *Backend) Release(ctx context.Context, lease driver.Lease) error {
	return b.do(ctx, lease.Key, &call{owner: lease.Owner, granted: lease.Token != 0, apply: func(s *step) result {
		return result{err: s.rules.Release(lease)}
	}})[0].err
}

// Downgrade implements [driver.Downgrader].
func (b *Backend) Downgrade(ctx context.Context, lease driver.Lease) error {
	return b.do(ctx, lease.Key, &call{owner: lease.Owner, granted: true, apply: func(s *step) result {
		return result{err: s.rules.Downgrade(lease)}
	}})[0].err
}

// ForceRelease implements [driver.Forcer]. A holder notices at its next renewal.
func (b *Backend) ForceRelease(ctx context.Context, key string, token int64) ([]driver.HolderInfo, error) {
	r := b.do(ctx, key, &call{forced: true, apply: func(s *step) result {
		return result{removed: s.rules.ForceRelease(key, token)}
	}})[0]
	return r.removed, r.err
}

// withSiblings tells the adapter that this many requests are about to be made.
func withSiblings(ctx context.Context, n int) context.Context {
	if n < 2 {
		return ctx
	}
	purpose, _ := intent.Of(ctx)
	purpose.Siblings = n
	return intent.With(ctx, purpose)
}

// forEach calls f for each item, up to width at a time. A call that has run for longer than
// limit no longer counts towards width.
func forEach[T any](items []T, width int, limit time.Duration, f func(T)) {
	if len(items) == 1 {
		f(items[0])
		return
	}
	var running sync.WaitGroup
	slots := make(chan struct{}, width)
	for _, item := range items {
		slots <- struct{}{}
		running.Go(func() {
			free := sync.OnceFunc(func() { <-slots })
			defer free()
			defer time.AfterFunc(limit, free).Stop()
			f(item)
		})
	}
	running.Wait()
}
