package drivertest

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/longtest"
)

var deadlockCases = []Case{
	{
		Name: "Backend/CrossingIsRefused", Guarantee: "the contract of DeadlockError, cleanup after a failed acquisition",
		Why: "two parties that each wait for the other's key would block until a timeout",
		run: crossingIsRefused,
	},
	{
		Name: "Backend/CircleOfThreeIsRefused", Guarantee: "the contract of DeadlockError",
		Why: "a wait-for cycle can have more than two parties",
		run: circleOfThreeIsRefused,
	},
	{
		Name: "Backend/CircleThroughTheQueueIsRefused", Guarantee: "the contract of DeadlockError, queue order",
		Why: "a reader also waits for a writer that is queued ahead of it",
		run: circleThroughTheQueueIsRefused,
	},
	{
		Name: "Backend/CircleThroughSeveralKeysIsRefused", Guarantee: "the contract of DeadlockError and MultiAcquirer",
		Why: "grants made by AcquireAll can be part of a deadlock",
		run: circleThroughSeveralKeysIsRefused,
	},
	{
		Name: "Backend/OnlyTheYoungestIsRefused", Guarantee: "the contract of DeadlockError",
		Why: "refusing one request resolves a deadlock; refusing more aborts work needlessly",
		run: onlyTheYoungestIsRefused,
	},
	{
		Name: "Backend/RefusalOfACircleWakes", Guarantee: "the contract of DeadlockError and Notifier",
		Why: "a waiter behind the refused request would not learn that it has the key",
		run: refusalOfACircleWakes,
	},
	{
		Name: "Backend/WaitWithoutACircle", Guarantee: "the contract of DeadlockError",
		Why: "a false deadlock aborts work that only had to wait",
		run: waitWithoutACircle,
	},
	{
		Name: "Backend/ReadersDoNotWaitForReaders", Guarantee: "the contract of DeadlockError, read-write locking",
		Why: "readers share a key, so they cannot block each other",
		run: readersDoNotWaitForReaders,
	},
	{
		Name: "Backend/WhatIsOverMakesNoCircle", Guarantee: "the contract of DeadlockError",
		Why: "an expired grant or lapsed ticket blocks nobody",
		run: whatIsOverMakesNoCircle,
	},
	{
		Name: "Backend/PermitsMakeNoCircle", Guarantee: "the contract of DeadlockError, semaphore limits",
		Why: "any other holder of the semaphore can release a permit",
		run: permitsMakeNoCircle,
	},
	{
		Name: "Backend/WithoutAPartyNoDeadlock", Guarantee: "the contract of Request.Party",
		Why: "unrelated acquisitions would be reported as a deadlock",
		run: withoutAPartyNoDeadlock,
	},
	{
		Name: "Backend/EveryCircleIsResolved", Guarantee: "the contract of DeadlockError, mutual exclusion, cleanup after a failed acquisition",
		Why: "a cycle that concurrent calls missed must be found on a later refresh",
		run: everyCircleIsResolved,
	},
	{
		Name: "Manager/DeadlockIsTold", Guarantee: "the contract of ErrDeadlock, cleanup after a failed acquisition",
		Why: "the caller must learn that it has to release its locks, and which requests are in the cycle",
		run: deadlockIsTold,
	},
}

// deadlocks reports whether the backend detects deadlocks. If not, it checks that the
// backend ignores parties.
func (e *env) deadlocks() bool {
	if e.props.Deadlocks {
		return true
	}
	c := newCross(e)
	c.hold("a", "k1")
	c.hold("b", "k2")
	c.wait("a", "k2")
	c.wait("b", "k1")
	c.end()
	return false
}

// cross builds wait-for graphs. Each party has its own client.
type cross struct {
	*env
	clients map[string]*client
	held    map[string]driver.Lease // by owner
	waiting map[string]bool
}

func newCross(e *env) *cross {
	return &cross{env: e, clients: make(map[string]*client), held: make(map[string]driver.Lease), waiting: make(map[string]bool)}
}

func (c *cross) client(party string) *client {
	if c.clients[party] == nil {
		c.clients[party] = c.open()
	}
	return c.clients[party]
}

// request returns a party's request for a key. If the name begins with "-",
// Request.Party is empty.
func (c *cross) request(party, key string, change ...func(*driver.Request)) driver.Request {
	req := driver.Request{Key: key, Owner: party + "." + key}
	if party[0] != '-' {
		req.Party = "party " + party
	}
	for _, f := range change {
		f(&req)
	}
	return req
}

func shared(req *driver.Request) { req.Mode = driver.Shared }

func permit(req *driver.Request) { req.Limit = 2 }

// hold takes a key that must be free for the party.
func (c *cross) hold(party, key string, change ...func(*driver.Request)) {
	req := c.request(party, key, change...)
	c.held[req.Owner] = c.client(party).grant(req)
	delete(c.waiting, req.Owner)
}

// drop gives a key back.
func (c *cross) drop(party, key string) {
	owner := party + "." + key
	c.client(party).mustRelease(c.held[owner])
	delete(c.held, owner)
}

// wait takes or refreshes a ticket.
func (c *cross) wait(party, key string, change ...func(*driver.Request)) *driver.HeldError {
	req := c.request(party, key, change...)
	c.waiting[req.Owner] = true
	return c.client(party).enqueue(req)
}

// refused checks that the party's request fails with a cycle of these owners, and
// leaves no ticket.
func (c *cross) refused(party, key string, circle ...string) {
	req := c.request(party, key)
	req.Enqueue = true
	delete(c.waiting, req.Owner)
	lease, err := c.client(party).acquireSurely(req)
	deadlock, ok := errors.AsType[*driver.DeadlockError](err)
	if !ok || !errors.Is(err, driver.ErrDeadlock) || errors.Is(err, driver.ErrHeld) {
		c.fatalf("%q for %q: %+v, %w; want a DeadlockError that matches ErrDeadlock and not ErrHeld", key, party, lease, err)
	}
	var got []string
	for _, w := range deadlock.Circle {
		if _, of, _ := strings.Cut(w.Owner, "."); of != w.Key {
			c.fatalf("the cycle lists the owner %q with the wrong key %q: %w", w.Owner, w.Key, err)
		}
		got = append(got, w.Owner)
	}
	if !slices.Equal(got, circle) {
		c.fatalf("the cycle is %q, want %q", got, circle)
	}
	if info, ok := c.client(party).inspect(key); ok {
		for _, w := range info.Waiters {
			if w.Owner == req.Owner {
				c.fatalf("the ticket of %q remains after a DeadlockError: %+v", req.Owner, info)
			}
		}
	}
}

// end withdraws all tickets and releases all grants.
func (c *cross) end() {
	for owner := range c.waiting {
		party, key, _ := strings.Cut(owner, ".")
		c.client(party).withdraw(key, owner)
	}
	for owner, lease := range c.held {
		party, _, _ := strings.Cut(owner, ".")
		c.client(party).mustRelease(lease)
	}
}

func crossingIsRefused(e *env) {
	if !e.deadlocks() {
		return
	}
	c := newCross(e)
	c.hold("a", "k1")
	c.hold("b", "k2")
	c.wait("a", "k2")
	for range 2 { // retrying without releasing fails again
		c.refused("b", "k1", "b.k1", "a.k2")
		c.wait("a", "k2") // the other party keeps waiting
	}
	// A request that does not wait is no part of a circle.
	c.client("b").refuse(c.request("b", "k1"))
	c.wait("-x", "k1")
	c.drop("b", "k2")
	c.hold("a", "k2")
	// b has released its key, so it may wait.
	if held := c.wait("b", "k1"); held.Position != 2 && e.props.FairQueue {
		e.fatalf("queue position is %d, want 2", held.Position)
	}
	c.drop("a", "k2")
	c.drop("a", "k1")
	c.hold("-x", "k1")
	c.drop("-x", "k1")
	c.hold("b", "k1")
	c.hold("b", "k2")
	c.end()
}

func circleOfThreeIsRefused(e *env) {
	if !e.deadlocks() {
		return
	}
	c := newCross(e)
	c.hold("a", "k1")
	c.hold("b", "k2")
	c.hold("c", "k3")
	c.hold("d", "k4")
	c.wait("a", "k2")
	c.wait("d", "k2") // d is not part of the first cycle
	c.wait("c", "k1")
	c.wait("-x", "k3")
	c.refused("b", "k3", "b.k3", "c.k1", "a.k2")
	c.refused("b", "k4", "b.k4", "d.k2")
	c.end()
}

func circleThroughTheQueueIsRefused(e *env) {
	if !e.deadlocks() || !e.props.SharedMode || !e.props.FairQueue {
		return
	}
	// A reader waits for the writer before it, which waits for another reader.
	c := newCross(e)
	c.hold("r", "k", shared)
	c.hold("p", "k2")
	c.wait("w", "k")
	c.wait("-x", "k", shared)
	c.wait("-y", "k")
	c.wait("q", "k", shared)
	c.wait("p", "k", shared)
	c.refused("r", "k2", "r.k2", "p.k", "w.k")
	c.end()
}

func circleThroughSeveralKeysIsRefused(e *env) {
	keys := e.together(2)
	if !e.deadlocks() || keys == nil {
		return
	}
	c := newCross(e)
	reqs := []driver.Request{c.request("a", keys[0]), c.request("a", keys[1])}
	for _, lease := range c.client("a").grantAll(reqs...) {
		c.held[lease.Owner] = lease
	}
	c.hold("b", "other")
	c.wait("a", "other")
	for _, key := range keys {
		c.refused("b", key, "b."+key, "a.other")
	}
	c.end()
}

func onlyTheYoungestIsRefused(e *env) {
	if !e.deadlocks() {
		return
	}
	mode := shared
	if !e.props.SharedMode {
		mode = func(*driver.Request) {}
	}
	c := newCross(e)
	c.hold("-x", "k1")
	c.hold("b", "k2", mode)
	c.wait("a", "k1")
	c.wait("b", "k1")
	c.wait("a", "k2")
	// a waits for both keys. The hand-over of k1 to a closes the cycle.
	c.drop("-x", "k1")
	c.hold("a", "k1")
	c.wait("b", "k1")
	c.wait("-late", "k2", mode)
	c.refused("a", "k2", "a.k2", "b.k1")
	c.wait("b", "k1")
	if e.props.SharedMode {
		c.hold("-late", "k2", mode) // no writer is ahead any more
	}
	c.end()
}

func refusalOfACircleWakes(e *env) {
	if !e.deadlocks() || !e.props.SharedMode || !e.props.FairQueue || !e.hearing() {
		return
	}
	c, cl := newCross(e), e.open()
	m := e.listen(cl, "m")
	c.hold("-x", "k1")
	c.hold("b", "k2", shared)
	c.wait("a", "k1")
	c.wait("b", "k1")
	c.wait("a", "k2")
	c.drop("-x", "k1")
	c.hold("a", "k1")
	c.wait("b", "k1")
	// This reader could share k2 with b, but a is queued ahead of it.
	reader := c.request("-late", "k2", shared)
	reader.Manager = "m"
	ticket := cl.enqueue(reader)
	c.refused("a", "k2", "a.k2", "b.k1")
	cl.mustRelease(e.confirm(cl, reader, m.wake(1, "k2", reader.Owner, ticket)))
	c.end()
}

func waitWithoutACircle(e *env) {
	if !e.deadlocks() {
		return
	}
	c := newCross(e)
	parties := []string{"a", "b", "c", "d", "e"}
	for i, p := range parties {
		c.hold(p, fmt.Sprint("k", i))
	}
	// The waiters form a chain and several branches, but no cycle.
	for range 3 {
		for i, p := range parties[1:] {
			c.wait(p, fmt.Sprint("k", i))
		}
		c.wait("f", "k0")
		c.wait("g", "k0")
		c.wait("-x", "k4")
	}
	c.drop("a", "k0")
	c.hold("b", "k0")
	c.wait("a", "k4") // nobody waits for it any more
	c.end()
}

func readersDoNotWaitForReaders(e *env) {
	if !e.deadlocks() || !e.props.SharedMode {
		return
	}
	c := newCross(e)
	c.hold("-w", "k")
	c.hold("p", "k2")
	c.wait("q", "k2")
	c.wait("q", "k", shared)
	c.wait("p", "k", shared)
	c.end()
	// A queued reader does not wait for a reading holder either, if the writer between
	// them has no party.
	c = newCross(e)
	c.hold("q", "k", shared)
	c.hold("p", "k2")
	c.wait("q", "k2")
	c.wait("-w", "k")
	c.wait("p", "k", shared)
	c.end()
}

func whatIsOverMakesNoCircle(e *env) {
	if !e.deadlocks() {
		return
	}
	// a's grant expires before a starts to wait.
	if !e.props.SessionLeases {
		c := newCross(e)
		c.hold("b", "k2")
		asked := time.Now()
		c.hold("a", "k1", func(req *driver.Request) { req.TTL = e.unit })
		taken := time.Now()
		if !e.beforeExpiry(asked, e.unit, func() { c.wait("b", "k1") }) {
			return
		}
		e.awaitExpiry(taken, e.unit)
		c.wait("a", "k2")
		delete(c.held, "a.k1")
		c.hold("b", "k1")
		c.end()
	}
	// The ticket has lapsed.
	if e.props.LivenessWindow > 0 {
		c := newCross(e)
		c.hold("a", "k1")
		c.hold("b", "k2")
		c.wait("b", "k1")
		e.awaitExpiry(time.Now(), e.ticketLife())
		c.wait("a", "k2")
		c.end()
	}
}

func permitsMakeNoCircle(e *env) {
	if !e.deadlocks() || !e.props.Permits {
		return
	}
	c := newCross(e)
	c.hold("a", "k1", permit)
	c.hold("c", "k1", permit)
	c.hold("b", "k2")
	c.wait("b", "k1", permit)
	c.wait("a", "k2")
	c.end()
	// The same, with the permit requested last.
	c = newCross(e)
	c.hold("a", "k1", permit)
	c.hold("c", "k1", permit)
	c.hold("b", "k2")
	c.wait("a", "k2")
	c.wait("b", "k1", permit)
	c.wait("d", "k1", permit)
	c.end()
}

func withoutAPartyNoDeadlock(e *env) {
	if !e.deadlocks() {
		return
	}
	for _, names := range [][2]string{{"-a", "-b"}, {"a", "-b"}, {"-a", "b"}} {
		c := newCross(e)
		c.hold(names[0], "k1")
		c.hold(names[1], "k2")
		c.wait(names[0], "k2")
		c.wait(names[1], "k1")
		c.end()
	}
	// A holder without a party must not inherit the previous holder's party.
	c := newCross(e)
	c.hold("a", "k1")
	c.drop("a", "k1")
	c.hold("-x", "k1")
	c.hold("b", "k2")
	c.wait("a", "k2")
	c.wait("b", "k1")
	c.end()
	if keys := e.together(2); keys != nil {
		c = newCross(e)
		c.hold("a", keys[1])
		c.drop("a", keys[1])
		for _, lease := range c.client("-x").grantAll(c.request("-x", keys[0]), c.request("-x", keys[1])) {
			c.held[lease.Owner] = lease
		}
		c.hold("b", "other")
		c.wait("a", "other")
		c.wait("b", keys[1])
		c.end()
	}
	// A party does not deadlock with itself.
	c = newCross(e)
	c.hold("a", "k1")
	again := c.request("a", "k1")
	again.Owner = "a2.k1"
	c.client("a").enqueue(again)
	c.client("a").enqueue(again)
	c.client("a").withdraw("k1", again.Owner)
	c.end()
}

func everyCircleIsResolved(e *env) {
	if !e.deadlocks() {
		return
	}
	const parties, keys = 8, 4
	rounds := longtest.Pick(4, 30)
	seed := rand.Uint64()
	g := e.group()
	for i := range parties {
		cl := e.open()
		g.start(func() {
			rnd := rand.New(rand.NewPCG(seed, uint64(i)))
			for range rounds {
				first := rnd.IntN(keys)
				second := (first + 1 + rnd.IntN(keys-1)) % keys
				for !e.both(cl, fmt.Sprint("party ", i), fmt.Sprint("k", first), fmt.Sprint("k", second)) {
					time.Sleep(time.Duration(rnd.Int64N(int64(2 * time.Millisecond))))
				}
			}
		})
	}
	if err := g.join(); err != nil {
		e.fatalf("seed %d: %w", seed, err)
	}
	cl := e.open()
	for i := range keys {
		if info, ok := cl.inspect(fmt.Sprint("k", i)); ok && len(info.Holders)+len(info.Waiters) > 0 {
			e.fatalf("left behind: %+v", info)
		}
	}
}

// both acquires two keys for a party and releases them. It returns false after a
// DeadlockError.
func (e *env) both(cl *client, party, first, second string) bool {
	var leases []driver.Lease
	defer func() {
		for _, l := range leases {
			cl.mustRelease(l)
		}
	}()
	for _, key := range []string{first, second} {
		req := driver.Request{Key: key, Owner: e.name("owner"), Party: party, Enqueue: true}
		start := time.Now()
		for pause := time.Millisecond; ; {
			lease, err := cl.acquireSurely(req)
			if err == nil {
				leases = append(leases, lease)
				time.Sleep(rand.N(time.Millisecond)) // lets other parties take their first key
				break
			}
			if errors.Is(err, driver.ErrDeadlock) {
				if len(leases) == 0 {
					e.fatalf("%q got a DeadlockError although it holds no key: %w", party, err)
				}
				return false
			}
			if !errors.Is(err, driver.ErrHeld) || time.Since(start) > e.patience {
				cl.withdraw(key, req.Owner)
				e.fatalf("%q waits for %q: %w", party, key, err)
			}
			time.Sleep(pause)
			pause = cl.nextPause(pause, err)
		}
	}
	return true
}

func deadlockIsTold(e *env) {
	if !e.deadlocks() {
		return
	}
	a, b := e.manage(quick()), e.manage(quick())
	ctx := dlm.WithOwner(e.within(e.patience), "the same id")
	lock := func(m *managed, key string) (*dlm.Lock, error) { return m.AcquireLock(ctx, key, e.long) }
	must := func(l *dlm.Lock, err error) *dlm.Lock {
		if err != nil {
			e.fatalf("%w", err)
		}
		return l
	}
	first, second := must(lock(a, "k1")), must(lock(b, "k2"))
	g := e.group()
	got := make(chan *dlm.Lock, 1)
	before := e.history.waiting("k2")
	g.start(func() { got <- must(lock(a, "k2")) })
	e.eventually("a waiter is in the queue", func() bool { return e.history.waiting("k2") > before })
	l, err := lock(b, "k1")
	deadlock, ok := errors.AsType[*dlm.DeadlockError](err)
	if l != nil || !ok || !errors.Is(err, dlm.ErrDeadlock) || errors.Is(err, dlm.ErrHeld) || errors.Is(err, dlm.ErrIndeterminate) {
		e.fatalf("AcquireLock returned %v, %w; want only a DeadlockError", l, err)
	}
	if c := deadlock.Circle; len(c) != 2 || c[0].Key != "k1" || c[1].Key != "k2" || c[0].Owner == "" || c[0].Owner == c[1].Owner {
		e.fatalf("the cycle is %+v, want the requests for k1 and k2", deadlock.Circle)
	}
	if second.Err() != nil {
		e.fatalf("a DeadlockError ended a lock that the caller holds: %w", second.Err())
	}
	b.unlock(second)
	l = awaitGrant(e, got, "the lock that the refused party released")
	if l.Value != deadlock.Circle[1].Owner {
		e.fatalf("the cycle names the waiter %q, want %q", deadlock.Circle[1].Owner, l.Value)
	}
	a.unlock(l)
	a.unlock(first)
	g.wait()
	for _, key := range []string{"k1", "k2"} {
		e.free(key)
	}
}
