package drivertest

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"strconv"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/longtest"
)

var togetherCases = []Case{
	{
		Name: "Backend/AllOrNone", Guarantee: "mutual exclusion, cleanup after a failed acquisition, the contract of MultiAcquirer",
		Why: "a partly granted request would block keys that nobody uses",
		run: allOrNone,
	},
	{
		Name: "Backend/AllWaitTheirTurn", Guarantee: "queue order, the contract of MultiAcquirer",
		Why: "callers that take several keys at once would starve those that wait for one",
		run: allWaitTheirTurn,
	},
	{
		Name: "Backend/AllIsRepeatable", Guarantee: "rising tokens, cleanup after a failed acquisition, the contract of MultiAcquirer",
		Why: "package dlm repeats a request whose response was lost, and must get the same grants",
		run: allIsRepeatable,
	},
	{
		Name: "Backend/AllStorm", Guarantee: "mutual exclusion, rising tokens",
		Why: "an AcquireAll that is not atomic shows only under load",
		run: allStorm,
	},
}

var managerTogetherCases = []Case{
	{
		Name: "Manager/SeveralKeysInOneStep", Guarantee: "mutual exclusion, cleanup after a failed acquisition",
		Why: "a manager must acquire the keys in one request, and hold all or none of them",
		run: severalKeysInOneStep,
	},
	{
		Name: "Manager/UnansweredStepLeavesNothing", Guarantee: "cleanup after a failed acquisition",
		Why: "grants whose response was lost would block all their keys until they expire",
		run: unansweredStepLeavesNothing,
	},
}

// together returns keys that can be granted in one step, or nil if there is no such
// step.
func (e *env) together(n int) []string {
	if !e.props.MultiAcquire {
		return nil
	}
	if e.h.Together != nil {
		return e.h.Together(n)
	}
	var keys []string
	for i := range n {
		keys = append(keys, "k"+strconv.Itoa(i))
	}
	return keys
}

// forAll returns one request per key, each with the owner name/key.
func forAll(name string, keys []string, ttl time.Duration) []driver.Request {
	var reqs []driver.Request
	for _, key := range keys {
		reqs = append(reqs, driver.Request{Key: key, Owner: name + "/" + key, TTL: ttl, Limit: 1})
	}
	return reqs
}

// sameKeys checks that leases answer requests.
func (e *env) sameKeys(leases []driver.Lease, reqs []driver.Request) {
	for i, req := range reqs {
		if l := leases[i]; l.Key != req.Key || l.Owner != req.Owner || l.Token == 0 {
			e.fatalf("lease %d is %+v, the request was for %q by %q", i, l, req.Key, req.Owner)
		}
	}
}

func allOrNone(e *env) {
	keys := e.together(5)
	if keys == nil {
		return
	}
	free := keys[4]
	keys = keys[:4]
	a, b := e.open(), e.open()
	nothing := func() {
		for _, key := range keys {
			if info, ok := b.inspect(key); ok && len(info.Holders)+len(info.Waiters) > 0 {
				e.fatalf("a refused request has left %+v", info)
			}
			b.mustRelease(b.grant(driver.Request{Key: key, Owner: e.name("probe")}))
		}
	}
	reqs := forAll("a", keys, 0)
	slices.Reverse(reqs) // whatever the order
	leases := a.grantAll(reqs...)
	e.sameKeys(leases, reqs)
	for _, key := range keys {
		held := b.refuseAll(key, forAll("b", []string{free, key}, 0)...)
		if held.Holder != "a/"+key || held.Token == 0 {
			e.fatalf("the HeldError for %q does not name its holder and token: %+v", key, held)
		}
		// Remaining may be unknown.
		if left := held.Remaining; left > 0 && (left < e.long/2 || left > leases[0].TTL) && !e.props.SessionLeases {
			e.fatalf("the TTL of the grant is %v, but the HeldError for %q has Remaining %v", leases[0].TTL, key, left)
		}
		b.refuse(driver.Request{Key: key, Owner: "b"})
	}
	b.mustRelease(b.grant(driver.Request{Key: free, Owner: "b"}))
	for _, l := range leases {
		a.mustExtend(l, e.long)
		a.mustRelease(l)
	}
	nothing()

	// One held key refuses the request, whatever its position and mode.
	for i, key := range keys {
		other := driver.Request{Key: key, Owner: e.name("holder")}
		if e.props.SharedMode && i%2 == 1 {
			other.Mode = driver.Shared
		}
		lease := b.grant(other)
		a.refuseAll(key, forAll(e.name("a"), keys, 0)...)
		b.mustRelease(lease)
		nothing()
	}
	if e.props.Permits {
		permit := b.grant(driver.Request{Key: keys[1], Owner: "permit", Limit: 2})
		_, err := a.acquireAll(forAll("p", keys, 0)...)
		if limit, ok := errors.AsType[*driver.LimitError](err); !ok || limit.Key != keys[1] || limit.Have != 2 || limit.Want != 1 {
			e.fatalf("AcquireAll with a key that is a semaphore: %v, want a LimitError", err)
		}
		b.mustRelease(permit)
		nothing()
	}
	if e.props.SessionLeases {
		return
	}
	// Expired keys are free, and get larger tokens.
	old := a.grantAll(forAll("old", keys, e.unit)...)
	e.awaitExpiry(time.Now(), old[0].TTL)
	leases = b.grantAll(forAll("new", keys, 0)...)
	for i, l := range leases {
		if l.Token <= old[i].Token {
			e.fatalf("token %d of %q is not above the previous token %d", l.Token, l.Key, old[i].Token)
		}
		e.wantLost(a.release(old[i]), "the release of an expired grant")
		b.mustRelease(l)
	}
	nothing()
}

func allWaitTheirTurn(e *env) {
	keys := e.together(3)
	if keys == nil {
		return
	}
	a, b := e.open(), e.open()
	for _, key := range keys {
		lease := a.grant(driver.Request{Key: key, Owner: "holder"})
		waiting := driver.Request{Key: key, Owner: "waiting"}
		b.enqueue(waiting)
		a.refuseAll(key, forAll(e.name("a"), keys, 0)...)
		asked := time.Now()
		b.enqueue(waiting)
		a.mustRelease(lease)
		// The key is the waiter's now, whether it has asked again or not.
		if e.props.FairQueue {
			a.refuseAllOrLate(asked, key, forAll(e.name("a"), keys, 0)...)
		}
		lease = b.wait(waiting)
		a.refuseAll(key, forAll(e.name("a"), keys, 0)...)
		b.mustRelease(lease)
		if e.props.FairQueue && !e.props.SessionLeases {
			// After an expiry with a live waiter, too.
			asked := time.Now()
			short := a.grant(driver.Request{Key: key, Owner: "short", TTL: e.unit})
			granted := time.Now()
			if !e.beforeExpiry(asked, e.unit, func() { b.enqueue(waiting) }) {
				return
			}
			e.awaitExpiry(granted, short.TTL)
			held := a.refuseAllOrLate(asked, key, forAll(e.name("a"), keys, 0)...)
			if held {
				b.mustRelease(b.wait(waiting))
			} else {
				b.withdraw(key, waiting.Owner)
			}
		}
		for _, l := range a.grantAll(forAll(e.name("a"), keys, 0)...) {
			a.mustRelease(l)
		}
	}
}

// refuseAllOrLate is refuseAll for a key whose waiter last polled at asked. If that
// ticket may have lapsed, it accepts and releases the grants, and returns false.
func (cl *client) refuseAllOrLate(asked time.Time, key string, reqs ...driver.Request) bool {
	leases, err := cl.acquireAll(reqs...)
	life := cl.env.ticketLife()
	if err == nil && life > 0 && time.Since(asked) > life-drift(life) {
		for _, l := range leases {
			cl.mustRelease(l)
		}
		return false
	}
	if held, ok := errors.AsType[*driver.HeldError](err); !ok || held.Key != key {
		cl.env.fatalf("AcquireAll: %v, want a HeldError for %q, which has a waiter", err, key)
	}
	return true
}

func allIsRepeatable(e *env) {
	keys := e.together(3)
	if keys == nil {
		return
	}
	a, b := e.open(), e.open()
	asked, ttl := time.Now(), 2*e.unit
	leases := a.grantAll(forAll("a", keys, ttl)...)
	granted := time.Now()
	again := forAll("a", keys, 0)
	repeat := func() {
		for i, l := range a.grantAll(again...) {
			if l.Token != leases[i].Token {
				e.fatalf("a repeated AcquireAll returned token %d for %q, want %d", l.Token, l.Key, leases[i].Token)
			}
		}
	}
	if !e.beforeExpiry(asked, ttl, repeat) {
		return
	}
	repeat()
	e.awaitExpiry(granted, leases[0].TTL)
	for _, key := range keys {
		b.refuse(driver.Request{Key: key, Owner: "b"})
	}
	// A released key gets a new grant, and the others keep theirs.
	a.mustRelease(leases[1])
	for i, l := range a.grantAll(again...) {
		if (l.Token == leases[i].Token) != (i != 1) {
			e.fatalf("after a repeated AcquireAll, %q has token %d and had %d; only a released key gets a new one", l.Key, l.Token, leases[i].Token)
		}
		leases[i] = l
	}
	// If another owner holds one key, the request is refused, but existing grants stay.
	a.mustRelease(leases[1])
	other := b.grant(driver.Request{Key: keys[1], Owner: "b"})
	a.refuseAll(keys[1], again...)
	b.refuse(driver.Request{Key: keys[2], Owner: "c"})
	a.mustRelease(leases[0])
	a.withdraw(leases[2].Key, leases[2].Owner)
	a.withdraw(keys[1], again[1].Owner)
	b.mustRelease(other)
	for _, l := range b.grantAll(forAll("b", keys, 0)...) {
		b.mustRelease(l)
	}
}

// allStorm acquires overlapping key sets under load. The history detects two holders.
func allStorm(e *env) {
	keys := e.together(5)
	if keys == nil {
		return
	}
	const workers = 8
	rounds := longtest.Pick(8, 20)
	clients := []*client{e.open(), e.open(), e.open()}
	wins := make([]int, workers)
	g := e.group()
	for w := range workers {
		cl := clients[w%len(clients)]
		g.start(func() {
			rnd := rand.New(rand.NewPCG(uint64(w), 2))
			for range rounds {
				some := slices.Clone(keys)
				rnd.Shuffle(len(some), func(i, j int) { some[i], some[j] = some[j], some[i] })
				name := e.name("o")
				if w == 0 { // one worker acquires single keys
					cl.mustRelease(cl.wait(driver.Request{Key: some[0], Owner: name}))
					continue
				}
				leases, err := cl.acquireAll(forAll(name, some[:2+rnd.IntN(3)], 0)...)
				if err != nil && !errors.Is(err, driver.ErrHeld) {
					e.fatalf("AcquireAll: %w", err)
				}
				if err == nil {
					wins[w]++
				}
				time.Sleep(time.Duration(rnd.IntN(500)) * time.Microsecond)
				for _, l := range leases {
					cl.mustRelease(l)
				}
			}
		})
	}
	g.wait()
	if slices.Max(wins) == 0 {
		e.fatalf("no caller acquired the free keys")
	}
}

func severalKeysInOneStep(e *env) {
	keys := e.together(4)
	if keys == nil {
		return
	}
	m, direct := e.manageItself()
	other := e.openManaged()
	calls := m.faults.AllCalls()
	l, err := dlm.AcquireMulti(e.within(e.patience), direct, keys, e.long)
	if err != nil {
		e.fatalf("AcquireMulti: %w", err)
	}
	if n := m.faults.AllCalls() - calls; n != 1 || m.faults.Calls(OpAcquireAll) != 1 {
		e.fatalf("the manager made %d calls for %d keys, including %d AcquireAll; want one AcquireAll only", n, len(keys), m.faults.Calls(OpAcquireAll))
	}
	for _, key := range keys {
		e.denied(other, key, want{})
	}
	if err := l.Release(e.within(e.patience)); err != nil {
		e.fatalf("release: %w", err)
	}
	held := e.take(other, keys[2], want{})
	l, err = dlm.TryMulti(e.within(e.patience), direct, keys, e.long)
	if conflict, ok := errors.AsType[*dlm.LockConflictError](err); !ok || conflict.Key != keys[2] || conflict.Holder != held.owner {
		e.fatalf("TryMulti with %q held: %v, %v", keys[2], l, err)
	}
	for _, key := range []string{keys[0], keys[1], keys[3]} {
		e.drop(e.take(other, key, want{}))
	}
	g := e.group()
	waits := e.history.waiting(keys[2])
	g.start(func() {
		l, err := dlm.AcquireMulti(e.within(e.patience), direct, keys, e.long)
		if err != nil {
			e.fatalf("AcquireMulti that had to wait for one key: %w", err)
		}
		if err := l.Release(e.within(e.patience)); err != nil {
			e.fatalf("release: %w", err)
		}
	})
	e.eventually("a waiter is in the queue", func() bool { return e.history.waiting(keys[2]) > waits })
	e.drop(held)
	g.wait()
	for _, key := range keys {
		e.drop(e.take(other, key, want{}))
	}
}

// manageItself is manage for functions that check for a [*dlm.Manager]. It returns
// that type, unless a test has replaced the manager.
func (e *env) manageItself() (*managed, dlm.LockManager) {
	m := e.manage(quick())
	if direct, ok := m.manager.(*dlm.Manager); ok {
		return m, direct
	}
	return m, m.manager
}

func unansweredStepLeavesNothing(e *env) {
	keys := e.together(3)
	if keys == nil {
		return
	}
	m, direct := e.manageItself()
	for _, kind := range []FaultKind{Refuse, Fail, Swallow} {
		// The repeated request returns what the store has already granted.
		m.faults.Inject(Fault{Kind: kind, Op: OpAcquireAll, Times: 2})
		l, err := dlm.TryMulti(e.within(e.patience), direct, keys, e.long)
		if err != nil {
			e.fatalf("TryMulti with two failed calls: %w", err)
		}
		if err := l.Release(e.within(e.patience)); err != nil {
			e.fatalf("release: %w", err)
		}
		for _, key := range keys {
			e.free(key)
		}
	}
	for _, kind := range []FaultKind{Refuse, Fail, Swallow, Hang, HangAfter} {
		fault := m.faults.Inject(Fault{Kind: kind, Op: OpAcquireAll})
		asked := time.Now()
		l, err := dlm.AcquireMulti(e.within(e.unit/2), direct, keys, e.long)
		e.wantElapsed(asked, e.unit/2, "AcquireMulti with a timeout")
		if !errors.Is(err, context.DeadlineExceeded) {
			e.fatalf("AcquireMulti that was never answered: %v, %v, want context.DeadlineExceeded", l, err)
		}
		for _, key := range keys {
			e.free(key)
		}
		fault.Remove()
	}
	// The withdrawal gets lost as well, and is repeated.
	fault := m.faults.Inject(Fault{Kind: Swallow, Op: OpAcquireAll})
	lost := m.faults.Inject(Fault{Kind: Fail, Op: OpWithdraw, Times: 2})
	if _, err := dlm.AcquireMulti(e.within(e.unit/2), direct, keys, e.long); !errors.Is(err, dlm.ErrIndeterminate) {
		e.fatalf("AcquireMulti whose withdrawal failed: %v, want ErrIndeterminate", err)
	}
	await(e, lost.Hit(), "a withdrawal")
	fault.Remove()
	for _, key := range keys {
		e.freeAfterRetry(key)
	}
}
