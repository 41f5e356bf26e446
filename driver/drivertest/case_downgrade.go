package drivertest

import (
	"context"
	"errors"
	"math/rand/v2"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/longtest"
)

var downgradeCases = []Case{
	{
		Name: "Backend/StepsAreThereAsPropertiesSay", Guarantee: "the contract of Properties",
		Why: "package dlm uses only the optional interfaces that Properties reports",
		run: stepsAreThereAsPropertiesSay,
	},
	{
		Name: "Backend/DowngradeLetsReadersIn", Guarantee: "mutual exclusion, queue order, the contract of Downgrader",
		Why: "a downgrade must admit readers, exclude writers and keep the queue order",
		run: downgradeLetsReadersIn,
	},
	{
		Name: "Backend/DowngradeWakesReaders", Guarantee: "the contract of Downgrader and Notifier",
		Why: "a reader that is admitted without a notification waits for its next poll",
		run: downgradeWakesReaders,
	},
	{
		Name: "Backend/DowngradeIsOneGrant", Guarantee: "rising tokens, the contract of Downgrader",
		Why: "the holder still relies on its token and its deadline",
		run: downgradeIsOneGrant,
	},
	{
		Name: "Backend/DowngradeActsOnItsOwn", Guarantee: "ownership, the contract of Downgrader",
		Why: "a delayed downgrade would admit readers while another writer holds the key",
		run: downgradeActsOnItsOwn,
	},
	{
		Name: "Backend/DowngradeIsRepeatable", Guarantee: "the contract of Downgrader",
		Why: "package dlm repeats a downgrade whose response was lost, and requests can be delayed",
		run: downgradeIsRepeatable,
	},
	{
		Name: "Backend/DowngradeStorm", Guarantee: "mutual exclusion, rising tokens",
		Why: "a short gap in a downgrade shows only under load",
		run: downgradeStorm,
	},
}

var managerDowngradeCases = []Case{
	{
		Name: "Manager/DowngradeHasNoGap", Guarantee: "mutual exclusion, queue order",
		Why: "another writer could overwrite the data before its writer has read it",
		run: managerDowngradeHasNoGap,
	},
	{
		Name: "Manager/UnansweredDowngrade", Guarantee: "cleanup after a failed acquisition, ownership",
		Why: "after a failed downgrade, the holder would keep writing next to readers, or block them",
		run: unansweredDowngrade,
	},
}

func stepsAreThereAsPropertiesSay(e *env) {
	cl := e.open()
	_, down := driver.As[driver.Downgrader](cl.backend)
	_, multi := driver.As[driver.MultiAcquirer](cl.backend)
	_, resize := driver.As[driver.Resizer](cl.backend)
	p := cl.backend.Properties()
	if p.Downgrade != down || p.MultiAcquire != multi || p.Resize != resize {
		e.fatalf("Downgrade is %v, MultiAcquire %v, and Resize %v, but the backend is a Downgrader: %v, a MultiAcquirer: %v, and a Resizer: %v",
			p.Downgrade, p.MultiAcquire, p.Resize, down, multi, resize)
	}
	if p.Resize && !p.Permits {
		e.fatalf("Properties.Resize is set without Permits")
	}
	if p.Downgrade && !p.SharedMode {
		e.fatalf("Properties.Downgrade is set without SharedMode")
	}
}

// downgrades reports whether the backend supports Downgrade. If not, it checks that a
// manager rejects the call without contacting the store.
func (e *env) downgrades() bool {
	if e.props.Downgrade || !e.props.SharedMode {
		return e.props.Downgrade
	}
	m := e.manage(quick())
	l := m.lock("k", e.long)
	calls := m.faults.AllCalls()
	if read, err := m.downgrade(l); !errors.Is(err, errors.ErrUnsupported) {
		e.fatalf("Downgrade: %v, %v, want an error that matches errors.ErrUnsupported", read, err)
	}
	if n := m.faults.AllCalls() - calls; n != 0 {
		e.fatalf("%d calls reached a backend that has no downgrade", n)
	}
	e.isHeld(l)
	m.unlock(l)
	return false
}

// downgrade turns a write lock into a read lock.
func (m *managed) downgrade(l *dlm.Lock) (*dlm.Lock, error) {
	rw, err := dlm.NewReadWriteLock(m.manager, l.Key)
	if err != nil {
		m.env.fatalf("NewReadWriteLock: %w", err)
	}
	return rw.Downgrade(m.env.within(m.env.patience), l)
}

func downgradeLetsReadersIn(e *env) {
	if !e.downgrades() {
		return
	}
	a, b := e.open(), e.open()
	// With nobody waiting.
	lease := a.grant(driver.Request{Key: "k", Owner: "w"})
	a.mustDowngrade(lease)
	b.mustRelease(b.grant(driver.Request{Key: "k", Owner: "r", Mode: driver.Shared}))
	b.refuse(driver.Request{Key: "k", Owner: "x"})
	if info, ok := b.inspect("k"); ok && (len(info.Holders) != 1 || info.Holders[0].Mode != driver.Shared || info.Holders[0].Token != lease.Token) {
		e.fatalf("after a downgrade the holders are %+v", info.Holders)
	}
	a.mustRelease(lease)
	b.mustRelease(b.grant(driver.Request{Key: "k", Owner: "x"}))

	// Readers at the head of the queue enter, those behind a writer do not.
	lease = a.grant(driver.Request{Key: "k", Owner: "w"})
	shared := func(owner string) driver.Request {
		return driver.Request{Key: "k", Owner: owner, Mode: driver.Shared, Enqueue: true}
	}
	second := driver.Request{Key: "k", Owner: "second", Enqueue: true}
	b.enqueue(shared("r1"))
	a.enqueue(shared("r2"))
	b.enqueue(second)
	b.enqueue(shared("late"))
	a.mustDowngrade(lease)
	// The order in which the waiters poll must not matter.
	if e.props.FairQueue {
		b.enqueue(shared("late"))
		b.enqueue(second)
		b.refuse(driver.Request{Key: "k", Owner: "r3", Mode: driver.Shared})
	}
	r2 := a.wait(shared("r2"))
	r1 := b.wait(shared("r1"))
	if e.props.FairQueue && (r1.Token <= lease.Token || r2.Token <= lease.Token) {
		e.fatalf("the readers' tokens %d and %d are not above the writer's token %d", r1.Token, r2.Token, lease.Token)
	}
	b.enqueue(second)
	for _, l := range []driver.Lease{r1, r2} {
		b.mustRelease(l)
		b.enqueue(second)
	}
	a.mustRelease(lease)
	b.mustRelease(b.wait(second))
	b.mustRelease(b.wait(shared("late")))

	// A writer at the head keeps waiting, and so do the readers behind it.
	lease = a.grant(driver.Request{Key: "k", Owner: "w"})
	b.enqueue(second)
	b.enqueue(shared("late"))
	a.mustDowngrade(lease)
	b.enqueue(second)
	if e.props.FairQueue {
		b.enqueue(shared("late"))
	}
	a.mustRelease(lease)
	b.mustRelease(b.wait(second))
	b.mustRelease(b.wait(shared("late")))
}

func downgradeWakesReaders(e *env) {
	if !e.downgrades() || !e.hearing() {
		return
	}
	a, b := e.open(), e.open()
	m := e.listen(b, "m")
	lease := a.grant(driver.Request{Key: "k", Owner: "w"})
	readers := make(map[string]*driver.HeldError)
	for _, owner := range []string{"r1", "r2"} {
		readers[owner] = b.enqueue(driver.Request{Key: "k", Owner: owner, Mode: driver.Shared, Manager: "m"})
	}
	second := driver.Request{Key: "k", Owner: "second", Manager: "m"}
	b.enqueue(second)
	a.mustDowngrade(lease)
	for n := range len(readers) {
		owner := m.event(n + 1).Lease.Owner
		held, ok := readers[owner]
		if !ok {
			e.fatalf("%q got an unexpected or duplicate event after a downgrade", owner)
		}
		delete(readers, owner)
		event := m.wake(n+1, "k", owner, held)
		b.mustRelease(e.confirm(b, driver.Request{Key: "k", Owner: owner, Mode: driver.Shared}, event))
	}
	ticket := b.enqueue(second)
	a.mustRelease(lease)
	b.mustRelease(e.confirm(b, second, m.wake(3, "k", "second", ticket)))
}

func downgradeIsOneGrant(e *env) {
	if !e.downgrades() {
		return
	}
	a, b := e.open(), e.open()
	shared := driver.Request{Key: "k", Owner: "w", Mode: driver.Shared}
	lease := a.grant(driver.Request{Key: "k", Owner: "w"})
	a.mustDowngrade(lease)
	if renewed := a.mustExtend(lease, e.long); renewed.Token != lease.Token {
		e.fatalf("Extend returned token %d, want %d", renewed.Token, lease.Token)
	}
	if again := a.grant(shared); again.Token != lease.Token {
		e.fatalf("a repeated Acquire returned token %d, want %d", again.Token, lease.Token)
	}
	if info, ok := b.inspect("k"); ok && (len(info.Holders) != 1 || info.Holders[0].Remaining < e.long/2 && !e.props.SessionLeases) {
		e.fatalf("after a downgrade the holders are %+v", info.Holders)
	}
	b.refuse(driver.Request{Key: "k", Owner: "x"})
	a.mustRelease(lease)
	if e.props.SessionLeases {
		return
	}
	// A downgrade does not change the expiry.
	asked := time.Now()
	ttl := 2 * e.unit
	lease = a.grant(driver.Request{Key: "k", Owner: "w", TTL: ttl})
	granted := time.Now()
	if !e.beforeExpiry(asked, ttl, func() {
		a.mustDowngrade(lease)
		if e.exact() {
			sleepUntil(asked.Add(lease.TTL - instant))
		} else {
			sleepUntil(asked.Add(ttl * 5 / 8))
		}
		b.refuse(driver.Request{Key: "k", Owner: "x"})
	}) {
		return
	}
	e.awaitExpiry(granted, lease.TTL)
	b.mustRelease(b.grant(driver.Request{Key: "k", Owner: "y"}))
	err := a.downgrade(lease)
	e.wantLost(err, "the downgrade of a grant that has expired", driver.ReasonGone, driver.ReasonExpired)
}

func downgradeActsOnItsOwn(e *env) {
	if !e.downgrades() {
		return
	}
	a, b := e.open(), e.open()
	former := a.grant(driver.Request{Key: "k", Owner: "former"})
	a.mustRelease(former)
	e.wantLost(a.downgrade(former), "the downgrade of a key that is free", driver.ReasonGone)
	lease := b.grant(driver.Request{Key: "k", Owner: "w"})
	for what, other := range map[string]driver.Lease{
		"the owner's previous grant":  former,
		"another owner's grant":       {Key: "k", Owner: "former", Token: lease.Token},
		"a grant with a lower token":  {Key: "k", Owner: "w", Token: former.Token},
		"a grant with a higher token": {Key: "k", Owner: "w", Token: lease.Token + 1},
		"a grant that never existed":  {Key: "k", Owner: "nobody", Token: 1},
	} {
		e.wantLost(a.downgrade(other), "the downgrade of "+what)
		a.refuse(driver.Request{Key: "k", Owner: "r", Mode: driver.Shared})
	}
	b.mustRelease(lease)
	if !e.props.Permits {
		return
	}
	permit := b.grant(driver.Request{Key: "k", Owner: "p", Limit: 2})
	if err := b.downgrade(permit); !errors.Is(err, driver.ErrInvalid) {
		e.fatalf("the downgrade of a permit: %w, want ErrInvalid", errors.Join(err))
	}
	a.mustRelease(a.grant(driver.Request{Key: "k", Owner: "q", Limit: 2}))
	b.mustRelease(permit)
}

func downgradeIsRepeatable(e *env) {
	if !e.downgrades() {
		return
	}
	a, b := e.open(), e.open()
	lease := a.grant(driver.Request{Key: "k", Owner: "w"})
	for range 3 {
		a.mustDowngrade(lease)
	}
	reader := b.grant(driver.Request{Key: "k", Owner: "r", Mode: driver.Shared})
	for _, l := range []driver.Lease{lease, reader} { // reader was always shared
		a.mustDowngrade(l)
	}
	// A delayed copy of the original request must not undo the downgrade.
	for _, enqueue := range []bool{false, true} {
		late, err := a.acquireSurely(driver.Request{Key: "k", Owner: "w", Enqueue: enqueue})
		if !errors.Is(err, driver.ErrInvalid) {
			e.fatalf("an exclusive request of the owner of a downgraded grant: %+v, %v, want ErrInvalid", late, err)
		}
		b.mustRelease(b.grant(driver.Request{Key: "k", Owner: "another", Mode: driver.Shared}))
	}
	a.mustRelease(lease)
	b.refuse(driver.Request{Key: "k", Owner: "x"})
	b.mustRelease(reader)
	e.wantLost(a.downgrade(lease), "the downgrade of a grant that was released", driver.ReasonGone)
	b.mustRelease(b.grant(driver.Request{Key: "k", Owner: "x"}))
}

// downgradeStorm downgrades under load. The history detects overlapping grants.
func downgradeStorm(e *env) {
	if !e.downgrades() {
		return
	}
	const workers = 12
	rounds := longtest.Pick(3, 12)
	clients := []*client{e.open(), e.open(), e.open()}
	g := e.group()
	for w := range workers {
		cl := clients[w%len(clients)]
		g.start(func() {
			rnd := rand.New(rand.NewPCG(uint64(w), 1))
			for range rounds {
				req := driver.Request{Key: "k", Owner: e.name("o")}
				if w%3 == 0 {
					req.Mode = driver.Shared
				}
				lease := cl.wait(req)
				time.Sleep(time.Duration(rnd.IntN(500)) * time.Microsecond)
				if req.Mode == driver.Exclusive && rnd.IntN(4) > 0 {
					cl.mustDowngrade(lease)
					time.Sleep(time.Duration(rnd.IntN(500)) * time.Microsecond)
				}
				if rnd.IntN(3) == 0 {
					cl.mustExtend(lease, e.long)
				}
				cl.mustRelease(lease)
			}
		})
	}
	g.wait()
}

func managerDowngradeHasNoGap(e *env) {
	if !e.downgrades() {
		return
	}
	m := e.manage(quick())
	lockers := []locker{e.openManaged(), e.openManaged()}
	g := e.group()
	l := m.lock("k", e.long)
	r1 := e.queue(g, lockers[0], "k", want{shared: true})
	r2 := e.queue(g, lockers[1], "k", want{shared: true})
	w2 := e.queue(g, lockers[0], "k", want{})
	read, err := m.downgrade(l)
	if err != nil {
		e.fatalf("Downgrade: %w", err)
	}
	if read.Mode != dlm.Shared || read.Token != l.Token || read.Value != l.Value || read.Key != l.Key {
		e.fatalf("downgraded from %v to %v, %v", l, read, read.Mode)
	}
	if err := l.Err(); !errors.Is(err, dlm.ErrReleased) {
		e.fatalf("the write lock after its downgrade: %w, want ErrReleased", errors.Join(err))
	}
	if err := l.Release(e.within(e.patience)); err != nil {
		e.fatalf("a release of the former write lock: %w", err)
	}
	for _, ch := range []<-chan *grip{r1, r2} {
		e.drop(awaitGrant(e, ch, "the grant of a reader after a downgrade"))
	}
	e.isHeld(read)
	select {
	case <-w2:
		e.fatalf("a writer got the key while a reader holds it")
	default:
	}
	m.unlock(read)
	e.drop(awaitGrant(e, w2, "the grant of the second writer"))
	g.wait()
}

func unansweredDowngrade(e *env) {
	if !e.downgrades() {
		return
	}
	m, other := e.manage(quick()), e.openManaged()
	for _, kind := range []FaultKind{Refuse, Fail, Swallow} {
		l := m.lock("k", e.long)
		m.faults.Inject(Fault{Kind: kind, Op: OpDowngrade, Times: 2})
		read, err := m.downgrade(l)
		if err != nil {
			e.fatalf("Downgrade after two failures: %w", err)
		}
		e.drop(e.take(other, "k", want{shared: true}))
		e.denied(other, "k", want{})
		m.unlock(read)
		e.free("k")
	}
	rw, err := dlm.NewReadWriteLock(m.manager, "k")
	if err != nil {
		e.fatalf("NewReadWriteLock: %w", err)
	}
	for _, kind := range []FaultKind{Refuse, Fail, Swallow, Hang, HangAfter} {
		l := m.lock("k", e.long)
		fault := m.faults.Inject(Fault{Kind: kind, Op: OpDowngrade})
		asked := time.Now()
		if read, err := rw.Downgrade(e.within(e.unit/2), l); !errors.Is(err, dlm.ErrReleased) || !errors.Is(err, context.DeadlineExceeded) {
			e.fatalf("Downgrade without a response returned %v, %v; want ErrReleased and context.DeadlineExceeded", read, err)
		}
		e.wantElapsed(asked, e.unit/2, "Downgrade with a timeout")
		fault.Remove()
		if err := l.Err(); !errors.Is(err, dlm.ErrReleased) {
			e.fatalf("the write lock after its downgrade: %w, want ErrReleased", errors.Join(err))
		}
		e.free("k")
	}
	// A lock that is gone is lost.
	l := m.lock("k", e.long)
	if err := m.client.release(driver.Lease{Key: l.Key, Owner: l.Value, Token: l.Token}); err != nil {
		e.fatalf("release: %w", err)
	}
	read, err := m.downgrade(l)
	e.wantLost(err, "the downgrade of a lock that is gone", driver.ReasonGone)
	if read != nil {
		e.fatalf("a lock that is gone was downgraded to %v", read)
	}
}
