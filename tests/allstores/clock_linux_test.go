package allstores_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/go-dlm/dlm/dlmurl"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/tests/rig"
)

// clockCases has the stores that expire leases by a wall clock, and how far a step goes beyond
// a lease. Redis itself deletes a record after a larger step, unless it is told to keep it.
var clockCases = []struct {
	store, params string
	beyond        time.Duration
}{
	{"redis", "", 15 * time.Second},
	{"redis", "?keep_tokens=48h", 24 * time.Hour},
	{"redis-quorum", "?node_timeout=5s&max_ttl=10h", 15 * time.Second}, // calls of the backend are not retried
	{"postgres", "", 24 * time.Hour},
	{"mysql", "", 24 * time.Hour},
}

func TestClockSetForward(t *testing.T) {
	t.Parallel()
	for _, c := range clockCases {
		t.Run(c.store+c.params, func(t *testing.T) {
			t.Parallel()
			kind := rig.Stores[slices.IndexFunc(rig.Stores, func(k rig.StoreKind) bool { return k.Name == c.store })]
			wall := rig.NewSteppedClock(t)
			s := steppedStore{
				url:      kind.Start(wall).URL + c.params,
				wall:     wall,
				stepPast: func(lease time.Duration) { wall.Step(lease + c.beyond) },
			}
			t.Run("Behind", s.behind) // first, because the others leave the clock ahead
			t.Run("Rivals", s.rivals)
			t.Run("ManyKeys", s.manyKeys)
			t.Run("Defaults", s.defaults)
			t.Run("Slewed", s.slewed)
			t.Run("Heals", s.heals)
			t.Run("Records", s.records)
		})
	}
}

type steppedStore struct {
	url      string
	wall     *rig.SteppedClock
	stepPast func(lease time.Duration)
}

// running returns the backend of a process that has used the store, but none of the test's keys.
func (s steppedStore) running(f rig.Fixture) driver.Backend {
	b, err := dlmurl.OpenBackend(f.Ctx(), s.url)
	f.Must(err)
	f.Cleanup(func() { b.Close() })
	f.Must(b.Release(f.Ctx(), f.Granted(b, exclusive(rig.Namespace(), "earlier"))))
	return b
}

func exclusive(key, owner string) driver.Request {
	return driver.Request{Key: key, Owner: owner, TTL: ttl, Limit: 1}
}

// lockKinds returns a request for each mode that the backend has.
func lockKinds(b driver.Backend) map[string]driver.Request {
	kinds := map[string]driver.Request{"exclusive": {Limit: 1}}
	if b.Properties().SharedMode {
		kinds["shared"] = driver.Request{Limit: 1, Mode: driver.Shared}
		kinds["permits"] = driver.Request{Limit: 2}
	}
	return kinds
}

func inspector(b driver.Backend) driver.Inspector {
	i, _ := driver.As[driver.Inspector](b)
	return i
}

// A rivalCall acts on a key that has no room for req. It returns an error if it sees room.
type rivalCall func(ctx context.Context, b driver.Backend, req driver.Request) error

// refused accepts a request that had no effect: PostgreSQL skips the first one after a step.
func refused(err error) error {
	if errors.Is(err, driver.ErrHeld) || errors.Is(err, driver.ErrNotApplied) {
		return nil
	}
	return fmt.Errorf("got %v, want a refusal", err)
}

var rivalCalls = map[string]rivalCall{
	"acquire": func(ctx context.Context, b driver.Backend, req driver.Request) error {
		_, err := b.Acquire(ctx, req)
		return refused(err)
	},
	"wait": func(ctx context.Context, b driver.Backend, req driver.Request) error {
		req.Enqueue = true
		_, err := b.Acquire(ctx, req)
		return refused(err)
	},
	"batch": func(ctx context.Context, b driver.Backend, req driver.Request) error {
		errs := make([]error, 16)
		var wg sync.WaitGroup
		for i := range errs {
			wg.Go(func() {
				_, _ = b.Acquire(ctx, exclusive(rig.Namespace(), "company")) // its result does not matter
			})
			wg.Go(func() {
				_, err := b.Acquire(ctx, req)
				errs[i] = refused(err)
			})
		}
		wg.Wait()
		return errors.Join(errs...)
	},
	"several keys": func(ctx context.Context, b driver.Backend, req driver.Request) error {
		multi, ok := driver.As[driver.MultiAcquirer](b)
		if !ok || !b.Properties().MultiAcquire || req.Limit > 1 {
			return nil
		}
		_, err := multi.AcquireAll(ctx, []driver.Request{req, exclusive(rig.Namespace(), "other")})
		return refused(err)
	},
	"withdraw": func(ctx context.Context, b driver.Backend, req driver.Request) error {
		return b.Release(ctx, driver.Lease{Key: req.Key, Owner: req.Owner})
	},
	"inspect": func(ctx context.Context, b driver.Backend, req driver.Request) error {
		info, err := inspector(b).Inspect(ctx, req.Key)
		if err == nil && len(info.Holders) != req.Limit {
			return fmt.Errorf("the holders are %v", info.Holders)
		}
		return err
	},
	"list": func(ctx context.Context, b driver.Backend, req driver.Request) error {
		list, err := inspector(b).List(ctx, req.Key, "", 0)
		if err == nil && !slices.ContainsFunc(list, func(info driver.KeyInfo) bool { return info.Key == req.Key }) {
			return fmt.Errorf("the list is %v", list)
		}
		return err
	},
}

// rivals makes each call the first request of its process after the step, and then repeats it.
func (s steppedStore) rivals(t *testing.T) {
	f := rig.Fixture{T: t}
	holder := s.running(f)
	var held []driver.Renewal
	attempts := map[string]func() error{}
	for kind, req := range lockKinds(holder) {
		for name, call := range rivalCalls {
			req.Key, req.TTL = rig.Namespace(), ttl
			for i := range req.Limit {
				req.Owner = fmt.Sprint("holder", i)
				held = append(held, driver.Renewal{Lease: f.Granted(holder, req)})
			}
			rival := s.running(f)
			other := driver.Request{Key: req.Key, Owner: "rival", TTL: ttl, Limit: req.Limit}
			attempts[kind+"/"+name] = func() error { return call(f.Ctx(), rival, other) }
		}
	}
	s.stepPast(ttl)
	for name, attempt := range attempts {
		for i := range 3 {
			if err := attempt(); err != nil {
				t.Errorf("%s, attempt %d: %v", name, i+1, err)
			}
		}
	}
	renewAfterStep(f, holder, held)

	// The renewals have written the new time, so a process that starts now sees the holders too.
	late := s.running(f)
	for _, r := range held {
		info, err := inspector(late).Inspect(f.Ctx(), r.Lease.Key)
		f.Must(err)
		if !slices.ContainsFunc(info.Holders, func(h driver.HolderInfo) bool { return h.Token == r.Lease.Token }) {
			t.Errorf("a new process finds %v, want token %d", info.Holders, r.Lease.Token)
		}
	}
}

// renewAfterStep asserts that no lease is lost. The renewal that finds the step may have to be repeated.
func renewAfterStep(f rig.Fixture, b driver.Backend, batch []driver.Renewal) {
	f.Helper()
	for _, allowed := range []error{driver.ErrNotApplied, nil} {
		b.Extend(f.Ctx(), batch)
		for _, r := range batch {
			if r.Err != nil && !errors.Is(r.Err, allowed) {
				f.Errorf("renewing %q: %v", r.Lease.Key, r.Err)
			}
		}
	}
}

// manyKeys has more keys than Redis keeps records for, and enough new ones for PostgreSQL to sweep.
func (s steppedStore) manyKeys(t *testing.T) {
	const keys = 300
	f := rig.Fixture{T: t}
	holder, rival := s.running(f), s.running(f)
	held := make([]driver.Renewal, keys)
	for i := range held {
		held[i].Lease = f.Granted(holder, exclusive(rig.Namespace(), "holder"))
	}
	s.stepPast(ttl)
	f.Must(rivalCalls["acquire"](f.Ctx(), rival, exclusive(held[keys-1].Lease.Key, "rival")))
	for range keys / 2 {
		f.Granted(rival, exclusive(rig.Namespace(), "rival"))
	}
	renewAfterStep(f, holder, held)
}

// defaults has managers with default settings: a live holder, a dead one, and their rival.
func (s steppedStore) defaults(t *testing.T) {
	const short = 3 * time.Second
	f := rig.Fixture{T: t}
	holder, rival, dead := f.Manage(s.running(f), nil), f.Manage(s.running(f), nil), s.running(f)
	live := f.Acquire(holder, rig.Namespace(), short)
	req := exclusive(rig.Namespace(), "dead")
	req.TTL = short
	earliest := time.Now().Add(short - short/100)
	f.Granted(dead, req)
	s.stepPast(short)

	f.Until("the dead holder's lock is free", func() bool {
		_, err := rival.TryLock(f.Ctx(), live.Key, short)
		f.Must(refused(err))
		_, err = rival.TryLock(f.Ctx(), req.Key, short)
		return err == nil
	})
	if early := time.Until(earliest); early > 0 {
		t.Errorf("the dead holder's lock was granted %v before its deadline", early)
	}
	f.StaysHeld(rival, short/2, live)
	f.Release(live)
}
