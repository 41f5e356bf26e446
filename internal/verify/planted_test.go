package verify

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/memlock"
)

const (
	simulatedTTL  = 3 * time.Second
	responseDelay = 300 * time.Millisecond
)

// link is a correct backend behind a network that can be slow or cut.
type link struct {
	*memlock.Backend
	slow, cut atomic.Bool
	restarts  *atomic.Int64 // of the store
}

var errCut = errors.New("network is unreachable")

func (l *link) respond() {
	if l.slow.Load() {
		time.Sleep(responseDelay)
	}
}

func (l *link) Acquire(ctx context.Context, req driver.Request) (driver.Lease, error) {
	if l.cut.Load() {
		return driver.Lease{}, errCut
	}
	defer l.respond()
	return l.Backend.Acquire(ctx, req)
}

func (l *link) Extend(ctx context.Context, batch []driver.Renewal) {
	if l.cut.Load() {
		for i := range batch {
			batch[i].Err = errCut
		}
		return
	}
	defer l.respond()
	l.Backend.Extend(ctx, batch)
}

func (l *link) Release(ctx context.Context, lease driver.Lease) error {
	if l.cut.Load() {
		return errCut
	}
	return l.Backend.Release(ctx, lease)
}

func (l *link) Listen(ctx context.Context, manager string, handle func(driver.Event)) error {
	return l.Backend.Listen(ctx, manager, func(e driver.Event) {
		if !l.cut.Load() && e.Kind != driver.EventLost { // like most stores, it does not announce losses
			handle(e)
		}
	})
}

// simulate runs the workload on a fake clock. In a round, each client in turn gets slow
// responses and is then cut off, and finally the store restarts. What a round provokes
// depends on the interleaving, so rounds repeat until the result so far is conclusive.
func simulate(t *testing.T, plant func(*link) driver.Backend, conclusive func(*Result) bool) *Result {
	const maxRounds = 50
	var history History
	synctest.Test(t, func(t *testing.T) {
		store, links := memlock.NewStore(), make([]link, DefaultClients)
		var restarts atomic.Int64
		run, err := Start(t.Context(), Config{Store: "memory", TTL: simulatedTTL, Sharing: true, Open: func(_ context.Context, target Target) (Client, error) {
			backend, err := memlock.New(store, &memlock.Options{LivenessWindow: 4 * time.Second})
			if err != nil {
				return nil, err
			}
			l := &links[target.Index]
			l.Backend, l.restarts = backend, &restarts
			return NewClient(plant(l))
		}})
		must(t, err)
		for round := 0; round < maxRounds && !conclusive(Check(run.History())); round++ {
			for i := range links {
				links[i].disturb(run)
			}
			restarts.Add(1)
		}
		history = run.Finish(t.Context())
	})
	return Check(history)
}

func (l *link) disturb(run *Run) {
	end := run.Fault("delay, then partition")
	l.slow.Store(true)
	time.Sleep(simulatedTTL / 2)
	l.cut.Store(true)
	time.Sleep(simulatedTTL + time.Second)
	l.slow.Store(false)
	l.cut.Store(false)
	end()
	time.Sleep(time.Second)
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestCorrectBackendPasses(t *testing.T) {
	r := simulate(t, func(l *link) driver.Backend { return l }, func(r *Result) bool { return len(uncovered(r)) == 0 })
	if r.Verdict != Pass || r.LostEarly > 0 {
		t.Errorf("want a pass with no lock lost early:\n%s", r)
	}
	if missing := uncovered(r); len(missing) > 0 {
		t.Errorf("the workload lacks %q:\n%s", missing, r)
	}
	if limit := (DefaultRate + defaultProbeRate) * r.Duration.Seconds(); float64(len(r.timeline.calls)) > limit {
		t.Errorf("%d calls, want at most %.0f", len(r.timeline.calls), limit)
	}
}

// uncovered lists what a run should have exercised, and has not.
func uncovered(r *Result) []string {
	covered := map[string]bool{"ten losses": r.Lost >= 10}
	for _, e := range r.timeline.history {
		covered[string(e.Outcome)] = true
	}
	moves := 0
	for _, grants := range r.timeline.grants {
		for i, a := range grants[:len(grants)-1] {
			if a.kind == KindShard && a.ended && a.loss == outcomeOK && grants[i+1].client != a.client {
				moves++
			}
		}
	}
	covered["five moves of shards"] = moves >= 5
	for _, a := range r.timeline.calls {
		covered[string(a.kind)] = covered[string(a.kind)] || a.used
		covered["canceled call"] = covered["canceled call"] || a.canceled && a.returned < r.Duration
		covered["renewed"] = covered["renewed"] || a.used && a.ended && a.validTo-a.returned > simulatedTTL
	}
	wanted := []string{
		"lock", "read", "permit", "leader", "item", "shard", "probe", "canceled call", "renewed", "ten losses", "unknown", "rejected",
		"five moves of shards",
	}
	return slices.DeleteFunc(wanted, func(name string) bool { return covered[name] })
}

func TestPlantedBugsAreCaught(t *testing.T) {
	for _, tc := range []struct {
		name, check string
		plant       func(*link) driver.Backend
	}{
		{"release without an owner check", CheckOverlap, func(l *link) driver.Backend { return releaseAnyOwner{l} }},
		{"deadline counted from the response", CheckOverlap, func(l *link) driver.Backend { return deadlineFromResponse{l} }},
		{"token counter resets", CheckTokens, resettingTokens()},
		{"wake-up for the wrong key", CheckOverlap, func(l *link) driver.Backend { return &wrongWakeUp{link: l} }},
	} {
		t.Run(tc.name, func(t *testing.T) {
			caught := func(r *Result) bool { return r.Status(tc.check) == Fail && r.Status(CheckLinearizable) == Fail }
			if r := simulate(t, tc.plant, caught); r.Verdict != Fail || !caught(r) {
				t.Errorf("want %s and linearizability to fail:\n%s", tc.check, r)
			}
		})
	}
}

// releaseAnyOwner frees a plain lock whoever holds it.
type releaseAnyOwner struct{ *link }

func (b releaseAnyOwner) Release(ctx context.Context, lease driver.Lease) error {
	info, _ := b.Inspect(ctx, lease.Key)
	err := b.link.Release(ctx, lease)
	if err == nil && info.Limit == 1 && len(info.Holders) == 1 {
		_, err = b.ForceRelease(ctx, lease.Key, info.Holders[0].Token)
	}
	return err
}

// deadlineFromResponse claims that a lease began when the response arrived.
type deadlineFromResponse struct{ *link }

func (b deadlineFromResponse) Acquire(ctx context.Context, req driver.Request) (driver.Lease, error) {
	start := time.Now()
	lease, err := b.link.Acquire(ctx, req)
	lease.Age = -time.Since(start)
	return lease, err
}

func (b deadlineFromResponse) Extend(ctx context.Context, batch []driver.Renewal) {
	start := time.Now()
	b.link.Extend(ctx, batch)
	for i := range batch {
		batch[i].Lease.Age = -time.Since(start)
	}
}

// volatileTokens issues tokens from a counter that a restart of the store resets.
type volatileTokens struct {
	*link
	counter *atomic.Int64 // since the restart
	stored  sync.Map      // the store's own token, by owner
}

func resettingTokens() func(*link) driver.Backend {
	var counter atomic.Int64
	return func(l *link) driver.Backend { return &volatileTokens{link: l, counter: &counter} }
}

func (b *volatileTokens) issue(lease *driver.Lease) {
	if lease.Token == 0 {
		return
	}
	b.stored.Store(lease.Owner, lease.Token)
	if b.restarts.Load() > 0 {
		lease.Token = b.counter.Add(1)
	}
}

func (b *volatileTokens) restore(lease driver.Lease) driver.Lease {
	if token, ok := b.stored.Load(lease.Owner); ok && lease.Token != 0 {
		lease.Token = token.(int64)
	}
	return lease
}

func (b *volatileTokens) Acquire(ctx context.Context, req driver.Request) (driver.Lease, error) {
	lease, err := b.link.Acquire(ctx, req)
	b.issue(&lease)
	return lease, err
}

func (b *volatileTokens) Extend(ctx context.Context, batch []driver.Renewal) {
	for i := range batch {
		batch[i].Lease = b.restore(batch[i].Lease)
	}
	b.link.Extend(ctx, batch)
}

func (b *volatileTokens) Release(ctx context.Context, lease driver.Lease) error {
	return b.link.Release(ctx, b.restore(lease))
}

func (b *volatileTokens) Listen(ctx context.Context, manager string, handle func(driver.Event)) error {
	return b.link.Listen(ctx, manager, func(e driver.Event) {
		b.issue(&e.Lease)
		handle(e)
	})
}

// wrongWakeUp also delivers each hand-over to the latest waiter for another key.
type wrongWakeUp struct {
	*link
	latest atomic.Pointer[driver.Event]
}

func (b *wrongWakeUp) Acquire(ctx context.Context, req driver.Request) (driver.Lease, error) {
	lease, err := b.link.Acquire(ctx, req)
	if held, ok := errors.AsType[*driver.HeldError](err); ok && req.Enqueue {
		waiter := driver.Lease{Key: req.Key, Owner: req.Owner, TTL: req.TTL, Mode: req.Mode}
		b.latest.Store(&driver.Event{Kind: driver.EventGrant, Ticket: held.Ticket, Lease: waiter})
	}
	return lease, err
}

func (b *wrongWakeUp) Listen(ctx context.Context, manager string, handle func(driver.Event)) error {
	return b.link.Listen(ctx, manager, func(e driver.Event) {
		handle(e)
		if other := b.latest.Swap(nil); other != nil && e.Kind == driver.EventGrant && other.Lease.Key != e.Lease.Key {
			other.Lease.Token = e.Lease.Token
			handle(*other)
		}
	})
}

// leakedProbe never frees a probe's key until its session ends.
type leakedProbe struct{ Client }

func (c leakedProbe) Acquire(ctx context.Context, req Request) (Lock, error) {
	lock, err := c.Client.Acquire(ctx, req)
	if leaked, ok := lock.(managerLock); ok && req.Kind == KindProbe {
		leaked.release = func(context.Context) error { return nil }
		return leaked, nil
	}
	return lock, err
}

func TestLeftoversAreFoundBeforeClientsClose(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := memlock.NewStore()
		run, err := Start(t.Context(), Config{Open: func(context.Context, Target) (Client, error) {
			m, err := memlock.NewLockManager(store, nil, nil)
			return leakedProbe{managerClient{m}}, err
		}})
		must(t, err)
		if r := Check(run.Finish(t.Context())); r.Status(CheckLeftovers) != Fail || !strings.Contains(r.String(), "still has a holder") {
			t.Errorf("want leftovers:\n%v", r)
		}
	})
}
