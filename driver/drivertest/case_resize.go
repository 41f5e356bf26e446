package drivertest

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/longtest"
)

var resizeCases = []Case{
	{
		Name: "Backend/HigherLimitLetsWaitersIn", Guarantee: "mutual exclusion, queue order, the contract of Resizer",
		Why: "waiters would not get the new permits, or would be overtaken",
		run: higherLimitLetsWaitersIn,
	},
	{
		Name: "Backend/LowerLimitSparesHolders", Guarantee: "mutual exclusion, ownership, queue order, the contract of Resizer",
		Why: "lowering the limit would revoke permits in use, or admit too many holders",
		run: lowerLimitSparesHolders,
	},
	{
		Name: "Backend/ResizeWakesWaiters", Guarantee: "the contract of Resizer and Notifier",
		Why: "a waiter that is admitted without a notification waits for its next poll",
		run: resizeWakesWaiters,
	},
	{
		Name: "Backend/ResizeIsRepeatable", Guarantee: "the contract of Resizer",
		Why: "a repeated or delayed resize would undo a later one",
		run: resizeIsRepeatable,
	},
	{
		Name: "Backend/LapsedWaiterAgrees", Guarantee: "cleanup after a failed acquisition, the contract of Resizer",
		Why: "a waiter that paused during a resize would be refused although it uses the current limit",
		run: lapsedWaiterAgrees,
	},
	{
		Name: "Backend/ResizeStorm", Guarantee: "mutual exclusion, rising tokens, waiter liveness",
		Why: "an extra permit during a resize shows only under load",
		run: resizeStorm,
	},
}

var managerResizeCases = []Case{
	{
		Name: "Manager/ResizeUnderLoad", Guarantee: "mutual exclusion, queue order, semaphore limits",
		Why: "under steady load a capacity could never be changed, or only by stopping those who wait",
		run: resizeUnderLoad,
	},
	{
		Name: "Manager/UnansweredResize", Guarantee: "cleanup after a failed acquisition",
		Why: "a resize whose response was lost would be applied twice, or leave a ticket behind",
		run: unansweredResize,
	},
	{
		Name: "Manager/LocksAreNotResized", Guarantee: "mutual exclusion",
		Why: "the holder of a plain lock must stay alone, even if another caller resizes the key",
		run: locksAreNotResized,
	},
}

// resizes reports whether the backend supports Resize. If not, it checks that a
// manager returns a LimitError after one request.
func (e *env) resizes() bool {
	if e.props.Resize || !e.props.Permits {
		return e.props.Resize
	}
	m := e.manage(quick())
	held := e.take(&managedLocker{m}, "k", want{limit: 2})
	calls := m.faults.AllCalls()
	_, err := m.resize(3)
	e.wantLimit(err, 3, 2)
	if n := m.faults.AllCalls() - calls; n != 1 {
		e.fatalf("%d calls reached a backend that cannot change a limit, want 1", n)
	}
	e.drop(held)
	return false
}

// resize acquires "k" and changes its limit.
func (m *managed) resize(limit int) (*dlm.Lock, error) {
	return m.Acquire(m.env.within(m.env.patience), "k", m.env.long, &dlm.AcquireOptions{Limit: limit, Resize: true})
}

// permitFor asks for "k" with a limit.
func permitFor(owner string, limit int) driver.Request {
	return driver.Request{Key: "k", Owner: owner, Limit: limit}
}

// resizeRefused is resize that must leave a ticket.
func (cl *client) resizeRefused(req driver.Request, from int) *driver.HeldError {
	lease, err := cl.resize(req, from)
	held, ok := errors.AsType[*driver.HeldError](err)
	if !ok {
		cl.env.fatalf("Resize to %d from %d by %q returned %+v, %v; want a HeldError", req.Limit, from, req.Owner, lease, err)
	}
	return held
}

// disagrees checks that a new request is refused for its limit.
func (cl *client) disagrees(want, have int) {
	for _, enqueue := range []bool{false, true} {
		req := permitFor(cl.env.name("late"), want)
		req.Enqueue = enqueue
		_, err := cl.acquireSurely(req)
		cl.env.wantLimit(err, want, have)
	}
}

// inForce checks the key's limit and its numbers of holders and waiters.
func (cl *client) inForce(limit, holders, waiters int) {
	info, ok := cl.inspect("k")
	if ok && (info.Limit != limit || len(info.Holders) != holders || len(info.Waiters) != waiters) {
		cl.env.fatalf("the key has %d holders, %d waiters and limit %d; want %d, %d and %d",
			len(info.Holders), len(info.Waiters), info.Limit, holders, waiters, limit)
	}
}

func higherLimitLetsWaitersIn(e *env) {
	if !e.resizes() {
		return
	}
	a, b := e.open(), e.open()
	first, second := a.grant(permitFor("h1", 2)), b.grant(permitFor("h2", 2))
	for i := range 3 {
		b.enqueue(permitFor(fmt.Sprint("w", i), 2))
	}
	a.resizeRefused(permitFor("new", 4), 2)
	// Two waiters are admitted, although they still send the old limit.
	w0, w1 := b.grant(permitFor("w0", 2)), b.grant(permitFor("w1", 2))
	b.enqueue(permitFor("w2", 2))
	a.enqueue(permitFor("new", 4))
	a.refuse(permitFor("try", 4))
	a.inForce(4, 4, 2)
	b.disagrees(2, 4)
	first = a.mustExtend(first, e.long)
	if again := b.grant(permitFor("h2", 2)); again.Token != second.Token {
		e.fatalf("a repeated Acquire returned token %d, want %d", again.Token, second.Token)
	}
	a.mustRelease(first)
	a.enqueue(permitFor("new", 4))
	w2 := b.grant(permitFor("w2", 2))
	b.mustRelease(second)
	last := a.grant(permitFor("new", 4))
	for _, l := range []driver.Lease{w0, w1, w2, last} {
		b.mustRelease(l)
	}

	// With a free permit, the resizing caller is granted at once.
	held := a.grant(permitFor("h", 2))
	a.mustRelease(a.grant(permitFor("other", 2)))
	late, err := b.resize(permitFor("now", 3), 2)
	if err != nil || late.Token <= held.Token {
		e.fatalf("Resize from 2 to 3 returned %+v, %v; want a grant with a higher token", late, err)
	}
	a.mustRelease(a.grant(permitFor("third", 3)))
	// A key without holders or waiters accepts any limit.
	a.mustRelease(held)
	a.mustRelease(late)
	a.mustRelease(a.grant(permitFor("x", 2)))
	free, err := a.resize(permitFor("free", 5), 2)
	if err != nil {
		e.fatalf("Resize of a free key: %w", err)
	}
	a.disagrees(2, 5)
	a.mustRelease(free)
	a.mustRelease(a.grant(driver.Request{Key: "k", Owner: "alone"}))
}

func lowerLimitSparesHolders(e *env) {
	if !e.resizes() {
		return
	}
	a, b := e.open(), e.open()
	var held []driver.Lease
	for i := range 4 {
		held = append(held, a.grant(permitFor(fmt.Sprint("h", i), 4)))
	}
	b.enqueue(permitFor("w", 4))
	b.resizeRefused(permitFor("new", 2), 4)
	b.inForce(2, 4, 2)
	b.disagrees(4, 2)
	for i, l := range held {
		a.mustExtend(l, e.long)
		if again := a.grant(permitFor(l.Owner, 4)); again.Token != l.Token {
			e.fatalf("a repeated Acquire returned token %d, want %d", again.Token, l.Token)
		}
		if i == 3 {
			break // the last holder is released below
		}
		b.enqueue(permitFor("w", 4))
		a.refuse(permitFor("try", 2))
		a.mustRelease(l)
		a.inForce(2, []int{3, 2, 2}[i], []int{2, 2, 1}[i])
	}
	w := b.grant(permitFor("w", 4))
	b.enqueue(permitFor("new", 2))
	a.mustRelease(w)
	last := b.grant(permitFor("new", 2))
	a.refuse(permitFor("try", 2))
	a.mustRelease(held[3])
	a.mustRelease(last)
}

func resizeWakesWaiters(e *env) {
	if !e.resizes() || !e.hearing() {
		return
	}
	a, b := e.open(), e.open()
	m := e.listen(b, "m")
	held := a.grant(permitFor("h", 2))
	other := a.grant(permitFor("h2", 2))
	tickets := make([]*driver.HeldError, 3)
	waiter := func(i int) driver.Request {
		req := permitFor(fmt.Sprint("w", i), 2)
		req.Manager = "m"
		return req
	}
	for i := range tickets {
		tickets[i] = b.enqueue(waiter(i))
	}
	a.resizeRefused(permitFor("new", 4), 2)
	for i := range 2 {
		defer b.mustRelease(e.confirm(b, waiter(i), m.wake(i+1, "k", fmt.Sprint("w", i), tickets[i])))
	}
	a.mustRelease(held)
	b.mustRelease(e.confirm(b, waiter(2), m.wake(3, "k", "w2", tickets[2])))
	a.mustRelease(a.grant(permitFor("new", 4)))
	a.mustRelease(other)
}

func resizeIsRepeatable(e *env) {
	if !e.resizes() {
		return
	}
	a, b := e.open(), e.open()
	held := a.grant(permitFor("h", 2))
	granted := func(req driver.Request, from int) driver.Lease {
		lease, err := b.resize(req, from)
		if err != nil {
			e.fatalf("Resize to %d from %d by %q: %w", req.Limit, from, req.Owner, err)
		}
		return lease
	}
	first := granted(permitFor("first", 3), 2)
	if again := granted(permitFor("first", 3), 2); again.Token != first.Token {
		e.fatalf("a repeated Resize returned token %d, want %d", again.Token, first.Token)
	}
	second := granted(permitFor("second", 4), 3)
	// A delayed request names a limit that is no longer current.
	for _, from := range []int{2, 3} {
		lease, err := b.resize(permitFor("stranger", 5), from)
		if err == nil {
			e.fatalf("Resize from %d to 5 succeeded although the limit is 4: %+v", from, lease)
		}
		e.wantLimit(err, 5, 4)
	}
	a.inForce(4, 3, 0)
	b.mustRelease(granted(permitFor("same", 4), 3)) // the limit is already 4
	// A repeated request comes from an owner that already has a grant or ticket.
	third := b.resizeRefused(permitFor("third", 2), 4)
	b.resizeRefused(permitFor("fourth", 3), 2)
	for _, from := range []int{2, 3, 4} {
		if again := granted(permitFor("second", 4), from); again.Token != second.Token {
			e.fatalf("a repeated Resize returned token %d, want %d", again.Token, second.Token)
		}
		if again := b.resizeRefused(permitFor("third", 2), from); again.Ticket != third.Ticket {
			e.fatalf("a repeated Resize returned ticket %d, want %d", again.Ticket, third.Ticket)
		}
		a.inForce(3, 3, 2)
		a.disagrees(2, 3)
	}
	b.withdraw("k", "third")
	b.withdraw("k", "fourth")
	for _, l := range []driver.Lease{held, first, second} {
		a.mustRelease(l)
	}
}

func lapsedWaiterAgrees(e *env) {
	if !e.resizes() || e.props.LivenessWindow == 0 {
		return
	}
	a, b := e.open(), e.open()
	held := []driver.Lease{a.grant(permitFor("h1", 2)), a.grant(permitFor("h2", 2))}
	b.enqueue(permitFor("w", 2))
	// The ticket lapses, but is still stored.
	time.Sleep(e.props.LivenessWindow + e.h.Overrun)
	lease, err := a.resize(permitFor("up", 3), 2)
	if err != nil {
		e.fatalf("Resize from 2 to 3 with a free permit: %w", err)
	}
	for _, l := range append(held, lease) {
		a.mustRelease(l)
	}
	again := a.grant(permitFor("again", 2))
	back := permitFor("w", 2)
	back.Enqueue = true
	b.mustRelease(b.grant(back))
	a.mustRelease(again)
}

// resizeStorm resizes under load. The history checks the number of holders.
func resizeStorm(e *env) {
	if !e.resizes() {
		return
	}
	const workers = 12
	rounds := longtest.Pick(4, 12)
	clients := []*client{e.open(), e.open(), e.open()}
	g := e.group()
	for w := range workers {
		cl := clients[w%len(clients)]
		g.start(func() {
			rnd := rand.New(rand.NewPCG(uint64(w), 1))
			have := 3 // the limit in force, as far as we know
			for done := 0; done < rounds; {
				req := permitFor(e.name("o"), have)
				var lease driver.Lease
				var err error
				if rnd.IntN(6) == 0 {
					req.Limit = 2 + rnd.IntN(5)
					lease, err = cl.resize(req, have)
				} else {
					req.Enqueue = true
					lease, err = cl.acquireSurely(req)
				}
				if limit, ok := errors.AsType[*driver.LimitError](err); ok {
					have = limit.Have
					continue
				}
				have = req.Limit
				if err != nil {
					lease = cl.wait(req) // whatever the limit has become
				}
				time.Sleep(time.Duration(rnd.IntN(500)) * time.Microsecond)
				if rnd.IntN(3) == 0 {
					cl.mustExtend(lease, e.long)
				}
				cl.mustRelease(lease)
				done++
			}
		})
	}
	g.wait()
}

func resizeUnderLoad(e *env) {
	if !e.resizes() {
		return
	}
	m, others := e.manage(quick()), []locker{e.openManaged(), e.openManaged()}
	old := want{limit: 2}
	first, second := e.take(others[0], "k", old), e.take(others[1], "k", old)
	g := e.group()
	var waiting []<-chan *grip
	for i := range 4 {
		waiting = append(waiting, e.queue(g, others[i%2], "k", old))
	}
	resized := make(chan *dlm.Lock, 2)
	resize := func(limit int) {
		before := e.history.queued("k")
		g.start(func() {
			l, err := m.resize(limit)
			if err != nil {
				e.fatalf("Acquire with Resize to limit %d: %w", limit, err)
			}
			resized <- l
		})
		e.eventually("the resizing caller is in the queue", func() bool { return e.history.queued("k") > before })
	}
	resize(3)
	third := awaitGrant(e, waiting[0], "the grant of a waiter after the limit was raised")
	_, err := others[0].try("k", old)
	e.wantLimit(err, 2, 3)
	resize(2)
	e.drop(third)
	for _, ch := range waiting[1:] {
		select {
		case <-ch:
			e.fatalf("a third caller got a permit although the limit is 2")
		default:
		}
	}
	e.drop(first)
	e.drop(second)
	for _, ch := range waiting[1:] {
		e.drop(awaitGrant(e, ch, "the grant of a waiter with the old limit"))
	}
	for range 2 {
		m.unlock(awaitGrant(e, resized, "the grant of a resizing caller"))
	}
	g.wait()
	e.free("k")
}

func unansweredResize(e *env) {
	if !e.resizes() {
		return
	}
	m, other := e.manage(quick()), e.openManaged()
	for _, kind := range []FaultKind{Refuse, Fail, Swallow} {
		held := e.take(other, "k", want{limit: 2})
		m.faults.Inject(Fault{Kind: kind, Op: OpResize, Times: 2})
		l, err := m.resize(3)
		if err != nil {
			e.fatalf("a resize after two failures: %w", err)
		}
		_, err = other.try("k", want{limit: 2})
		e.wantLimit(err, 2, 3)
		third := e.take(other, "k", want{limit: 3})
		e.denied(other, "k", want{limit: 3})
		for _, g := range []*grip{held, third} {
			e.drop(g)
		}
		m.unlock(l)
		e.free("k")
	}
	for _, kind := range []FaultKind{Refuse, Fail, Swallow, Hang, HangAfter} {
		held := e.take(other, "k", want{limit: 2})
		fault := m.faults.Inject(Fault{Kind: kind, Op: OpResize})
		l, err := m.Acquire(e.within(e.unit/2), "k", e.long, &dlm.AcquireOptions{Limit: 3, Resize: true})
		if err == nil {
			e.fatalf("a resize without a response returned the lock %v", l)
		}
		fault.Remove()
		e.drop(held)
		e.free("k")
	}
}

func locksAreNotResized(e *env) {
	if !e.resizes() {
		return
	}
	m, other := e.manage(quick()), e.openManaged()
	wants := []want{{}}
	if e.props.SharedMode {
		wants = append(wants, want{shared: true})
	}
	for _, w := range wants {
		held := e.take(other, "k", w)
		_, err := m.resize(3)
		e.wantLimit(err, 3, 1)
		e.drop(held)
	}
	held := e.take(other, "k", want{limit: 3})
	_, err := m.resize(1)
	e.wantLimit(err, 1, 3)
	e.drop(held)
	if n := m.faults.Calls(OpResize); n != 0 {
		e.fatalf("the manager sent %d Resize requests that involve limit 1", n)
	}
}
