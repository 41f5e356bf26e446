package rig

import (
	"errors"
	"testing"
	"time"

	"github.com/go-dlm/dlm/driver"
)

// tick is the resolution of the stores' clocks.
const tick = time.Microsecond

// leaseTTL is the TTL of the leases under test.
const leaseTTL = time.Minute

// ExactLeases checks to the microsecond when leases end. The store's clock must stand
// still except in advance, and the backend's liveness window must be below 40s.
func ExactLeases(t *testing.T, b driver.Backend, advance func(time.Duration)) {
	props := b.Properties()
	kinds := map[string]driver.Request{"exclusive": {Limit: 1}}
	if props.SharedMode {
		kinds["shared"] = driver.Request{Limit: 1, Mode: driver.Shared}
	}
	if props.Permits {
		kinds["permit"] = driver.Request{Limit: 2}
	}
	for kind, req := range kinds {
		for _, c := range leaseCases {
			if c.applies != nil && !c.applies(props, kind) {
				continue
			}
			t.Run(kind+"/"+c.name, func(t *testing.T) {
				req.Key, req.Owner, req.TTL = Namespace(), "holder", leaseTTL
				k := clockedKey{Fixture{t}, b, advance, req}
				if req.Limit > 1 {
					other := k.rival("other permit")
					other.TTL = time.Hour
					k.Granted(b, other)
				}
				c.run(k)
			})
		}
	}
}

// clockedKey is a key with room for one more holder.
type clockedKey struct {
	Fixture
	b       driver.Backend
	advance func(time.Duration)
	req     driver.Request // of the holder
}

var leaseCases = []struct {
	name    string
	applies func(p driver.Properties, kind string) bool // nil if always
	run     func(clockedKey)
}{
	{"new key", nil, func(k clockedKey) { k.endsIn(k.acquire(), leaseTTL) }},
	{"released key", nil, func(k clockedKey) {
		first := k.acquire()
		k.Must(k.b.Release(k.Ctx(), first))
		k.endsIn(k.follows(first, k.acquire()), leaseTTL)
	}},
	{"renewal", nil, func(k clockedKey) {
		lease := k.acquire()
		k.advance(leaseTTL - tick)
		k.Must(k.extend(lease, leaseTTL/2))
		k.endsIn(lease, leaseTTL/2)
	}},
	{"repeated request", nil, func(k clockedKey) {
		lease := k.acquire()
		k.advance(leaseTTL - tick)
		if again := k.acquire(); again.Token != lease.Token {
			k.Errorf("token %d became %d", lease.Token, again.Token)
		}
		k.endsIn(lease, leaseTTL)
	}},
	{"late requests with a shorter TTL", nil, func(k clockedKey) {
		lease := k.acquire()
		k.advance(time.Second)
		k.Must(k.extend(lease, leaseTTL/2))
		k.req.TTL = leaseTTL / 2
		k.acquire()
		k.endsIn(lease, leaseTTL-time.Second)
	}},
	{"wrong owner or token", nil, func(k clockedKey) {
		stale := k.acquire()
		k.Must(k.b.Release(k.Ctx(), stale))
		lease := k.acquire()
		stranger := lease
		stranger.Owner = "stranger"
		for _, wrong := range []driver.Lease{stale, stranger} {
			k.wantLost("Extend", k.extend(wrong, time.Hour))
			k.wantLost("Release", k.b.Release(k.Ctx(), wrong))
		}
		k.endsIn(lease, leaseTTL)
	}},
	{"renewal at the expiry", nil, func(k clockedKey) { k.wantLost("Extend", k.extend(k.expired(), leaseTTL)) }},
	{"release at the expiry", nil, func(k clockedKey) { k.wantLost("Release", k.b.Release(k.Ctx(), k.expired())) }},
	{"request at the expiry", nil, func(k clockedKey) { k.endsIn(k.follows(k.expired(), k.acquire()), leaseTTL) }},
	{"waiter that finds the expiry", nil, func(k clockedKey) {
		first := k.Granted(k.b, k.rival("first"))
		k.advance(leaseTTL - tick)
		k.req.Enqueue = true
		k.Refused(k.b, k.req)
		k.advance(tick)
		k.endsIn(k.follows(first, k.acquire()), leaseTTL)
	}},
	{"confirmed hand-over", nil, func(k clockedKey) {
		first := k.releaseToWaiter()
		k.advance(k.ticketLife() - time.Second - tick)
		k.Refused(k.b, k.rival("latecomer"))
		k.endsIn(k.follows(first, k.acquire()), leaseTTL)
	}},
	{"dead waiter", nil, func(k clockedKey) { k.endsIn(k.releaseToWaiter(), k.ticketLife()-time.Second) }},
	{"waiter that returns in time", nil, func(k clockedKey) { k.returnsAfter(2*k.ticketLife()-tick, 2) }},
	{"waiter that returns too late", nil, func(k clockedKey) { k.returnsAfter(2*k.ticketLife(), 3) }},
	{"downgrade", func(p driver.Properties, kind string) bool { return p.Downgrade && kind == "exclusive" }, func(k clockedKey) {
		lease := k.acquire()
		k.advance(time.Second)
		k.Must(k.b.(driver.Downgrader).Downgrade(k.Ctx(), lease))
		k.endsIn(lease, leaseTTL-time.Second)
	}},
	{"several keys", func(p driver.Properties, kind string) bool { return p.MultiAcquire && kind == "exclusive" }, func(k clockedKey) {
		first, second := k.Granted(k.b, k.rival("first")), k.req
		second.Key, second.Owner = second.Key+" too", "second"
		all := func() ([]driver.Lease, error) {
			return k.b.(driver.MultiAcquirer).AcquireAll(k.Ctx(), []driver.Request{k.req, second})
		}
		k.advance(leaseTTL - tick)
		if _, err := all(); !errors.Is(err, driver.ErrHeld) {
			k.Fatalf("AcquireAll before the expiry = %v, want ErrHeld", err)
		}
		k.advance(tick)
		leases, err := all()
		k.Must(err)
		k.endsIn(k.follows(first, leases[0]), leaseTTL)
	}},
}

func (k clockedKey) acquire() driver.Lease {
	k.Helper()
	return k.Granted(k.b, k.req)
}

// rival returns a request that conflicts with the holder's.
func (k clockedKey) rival(owner string) driver.Request {
	return driver.Request{Key: k.req.Key, Owner: owner, TTL: leaseTTL, Limit: k.req.Limit}
}

func (k clockedKey) extend(lease driver.Lease, ttl time.Duration) error {
	lease.TTL = ttl
	batch := []driver.Renewal{{Lease: lease}}
	k.b.Extend(k.Ctx(), batch)
	return batch[0].Err
}

// expired returns a lease that ends now.
func (k clockedKey) expired() driver.Lease {
	k.Helper()
	defer k.advance(leaseTTL)
	return k.acquire()
}

// releaseToWaiter queues the holder behind a lease, which it releases a second later and returns.
func (k *clockedKey) releaseToWaiter() driver.Lease {
	k.Helper()
	first := k.Granted(k.b, k.rival("first"))
	k.req.Enqueue = true
	k.Refused(k.b, k.req)
	k.advance(time.Second)
	k.Must(k.b.Release(k.Ctx(), first))
	return first
}

// returnsAfter queues the holder between two waiters, and asserts its position after it has
// made no request for this long. The other two keep their tickets alive.
func (k clockedKey) returnsAfter(absence time.Duration, want int) {
	k.Helper()
	enqueue := func(req driver.Request) (position int) {
		k.Helper()
		req.Enqueue = true
		return k.Refused(k.b, req).Position
	}
	k.Granted(k.b, k.rival("first"))
	enqueue(k.rival("ahead"))
	enqueue(k.req)
	for absence > 0 {
		enqueue(k.rival("ahead"))
		enqueue(k.rival("behind"))
		step := min(absence, k.ticketLife()/2)
		k.advance(step)
		absence -= step
	}
	if got := enqueue(k.req); got != want {
		k.Errorf("position %d, want %d", got, want)
	}
}

func (k clockedKey) ticketLife() time.Duration { return k.b.Properties().LivenessWindow / 4 * 3 }

// endsIn asserts that a rival is refused for exactly d, and then gets a larger token than lease.
func (k clockedKey) endsIn(lease driver.Lease, d time.Duration) {
	k.Helper()
	k.advance(d - tick)
	k.Refused(k.b, k.rival("successor"))
	k.advance(tick)
	k.follows(lease, k.Granted(k.b, k.rival("successor")))
}

// follows asserts that next has the larger token, and returns it.
func (k clockedKey) follows(first, next driver.Lease) driver.Lease {
	k.Helper()
	if next.Token <= first.Token {
		k.Errorf("token %d follows %d", next.Token, first.Token)
	}
	return next
}

func (k clockedKey) wantLost(call string, err error) {
	k.Helper()
	if !errors.Is(err, driver.ErrLost) {
		k.Errorf("%s = %v, want ErrLost", call, err)
	}
}
