package faulttable

import (
	"context"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/tests/servers"
)

// slowState is a way in which a store that still works is slow.
type slowState struct {
	name string
	// prepare returns the function that begins the state.
	prepare func(*testing.T, *route) (begin func())
	// refuses means that the store turns new work away, so a free key need not be granted.
	refuses bool
	// outage is how long the store serves nothing.
	outage time.Duration
}

const (
	responseDelay = 3 * time.Second
	stallTime     = slowTTL / 4
)

var (
	// Every response takes responseDelay.
	delayed = &slowState{name: "delayed", prepare: func(_ *testing.T, r *route) func() { return r.delay }}
	// Nothing is answered for stallTime, and then everything is.
	stalled = &slowState{name: "stalled", outage: stallTime, prepare: func(_ *testing.T, r *route) func() { return r.stall }}
	// Another client offers more Lists or acquisitions than the store can serve.
	floodOfReads        = &slowState{name: "flood-of-reads", prepare: flood(listAll)}
	floodOfAcquisitions = &slowState{name: "flood-of-acquisitions", prepare: flood(lockAndRelease)}
	// The server keeps its connections and accepts no more.
	noNewConnections = &slowState{name: "no-new-connections", refuses: true, prepare: func(_ *testing.T, r *route) func() {
		return func() { r.eachProxy((*servers.Proxy).RefuseNew) }
	}}
	// For stallTime, the server refuses requests and asks for a pause longer than the TTL.
	throttled = &slowState{name: "throttled", outage: stallTime, refuses: true, prepare: func(t *testing.T, r *route) func() { return r.throttle(t) }}

	slowStates = []*slowState{delayed, stalled, floodOfReads, floodOfAcquisitions, noNewConnections, throttled}
)

const (
	// floodCapacity, in bits per second, stands for the capacity of a flooded store. All
	// clients of a row share it. To saturate the real servers would starve the test itself.
	floodCapacity = 80_000
	floodCallers  = 100
	// floodPause follows each call, and limits the flood of a store without a network.
	floodPause = 2 * time.Second
	// floodLocks is the number of locks that a List returns.
	floodLocks = 20
)

type floodCall func(ctx context.Context, m *dlm.Manager, prefix string, caller int)

// A flood's own calls may fail.
func listAll(ctx context.Context, m *dlm.Manager, prefix string, _ int) {
	_, _ = m.ListLocks(ctx, prefix, "", 0)
}

func lockAndRelease(ctx context.Context, m *dlm.Manager, prefix string, caller int) {
	if l, err := m.TryLock(ctx, prefix+"caller"+strconv.Itoa(caller), slowTTL); err == nil {
		_ = l.Release(ctx)
	}
}

func flood(call floodCall) func(*testing.T, *route) func() {
	return func(t *testing.T, r *route) func() {
		m, prefix := openManager(t, r.open, nil), t.Name()+"/flood."
		for i := range floodLocks {
			if _, err := m.TryLock(t.Context(), prefix+strconv.Itoa(i), longTTL); err != nil {
				t.Fatal(err)
			}
		}
		ctx, stop := context.WithCancel(t.Context())
		var callers sync.WaitGroup
		t.Cleanup(callers.Wait)
		t.Cleanup(stop)
		return func() {
			r.limit(floodCapacity * r.floodScale)
			for i := range floodCallers {
				callers.Go(func() {
					for ctx.Err() == nil {
						call(ctx, m, prefix, i)
						time.Sleep(floodPause / time.Duration(r.floodScale))
					}
				})
			}
		}
	}
}

// route is the way from one row's clients to a store.
type route struct {
	// open opens a manager under test, and direct one that the state should spare.
	open, direct opener
	proxies      []*servers.Proxy
	// delay and stall begin their states.
	delay, stall func()
	// throttle may replace open. It returns the function that begins the state.
	throttle      func(*testing.T) func()
	notApplicable map[*slowState]string
	// floodScale multiplies both the capacity of a flooded store and the rate of the flood.
	floodScale int
}

// through returns a route on which the proxies make the faults.
func through(open, direct opener, proxies ...*servers.Proxy) *route {
	r := &route{open: open, direct: direct, proxies: proxies, floodScale: 1}
	r.notApplicable = map[*slowState]string{throttled: "the protocol has no response that asks for a pause"}
	r.delay = func() { r.eachProxy(func(p *servers.Proxy) { p.Delay(servers.Down, responseDelay) }) }
	r.stall = func() {
		r.eachProxy((*servers.Proxy).Blackhole)
		time.AfterFunc(stallTime, func() { r.eachProxy((*servers.Proxy).Resume) })
	}
	return r
}

// throttledBy gives a route the throttled state.
func (r *route) throttledBy(throttle func(*testing.T) func()) *route {
	r.throttle = throttle
	delete(r.notApplicable, throttled)
	return r
}

func (r *route) eachProxy(f func(*servers.Proxy)) {
	for _, p := range r.proxies {
		f(p)
	}
}

func (r *route) limit(bitsPerSecond int) {
	r.eachProxy(func(p *servers.Proxy) {
		p.Throttle(servers.Up, bitsPerSecond)
		p.Throttle(servers.Down, bitsPerSecond)
	})
}

// restore ends the faults of the proxies.
func (r *route) restore() {
	r.limit(0)
	r.eachProxy(func(p *servers.Proxy) {
		p.Delay(servers.Down, 0)
		p.Resume()
	})
}
