package drivertest

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/go-dlm/dlm/driver"
)

// Op is a kind of call to a backend.
type Op string

// The kinds of calls. OpWithdraw is a Release with a zero token.
const (
	OpAcquire    Op = "acquire"
	OpAcquireAll Op = "acquire all"
	OpExtend     Op = "extend"
	OpRelease    Op = "release"
	OpWithdraw   Op = "withdraw"
	OpDowngrade  Op = "downgrade"
	OpResize     Op = "resize"
	OpListen     Op = "listen"
	OpInspect    Op = "inspect"
	OpList       Op = "list"
	OpForce      Op = "force"
)

// FaultKind is the way in which a call fails.
type FaultKind uint8

const (
	// Refuse drops the call and returns an error that matches [driver.ErrNotApplied].
	Refuse FaultKind = iota + 1
	// Fail drops the call and returns an error that leaves the outcome unknown.
	Fail
	// Swallow forwards the call, discards the response and returns an error.
	Swallow
	// Hang drops the call and blocks until its context ends or the fault is removed.
	Hang
	// HangAfter forwards the call and holds back the response until the fault is
	// removed. If the context ends first, it returns the context's error.
	HangAfter
	// Delay forwards the call after [Fault.Delay].
	Delay
)

// Fault describes which calls fail, and how.
type Fault struct {
	Kind FaultKind
	// Op selects the kind of call. Empty matches all except OpListen.
	Op Op
	// Key and Owner select calls. Empty matches any. A batch matches if one of its
	// entries does.
	Key, Owner string
	// Times is the number of calls to affect. Zero means all, until the fault is
	// removed.
	Times int
	// Delay is the pause for a fault of kind [Delay].
	Delay time.Duration
}

// ErrFault is the error that [Faults] injects.
var ErrFault = errors.New("drivertest: injected fault")

// Injected is an active fault.
type Injected struct {
	Fault
	faults  *Faults
	left    int
	hits    int
	hit     chan struct{}
	removed chan struct{}
}

// Hit returns a channel that is closed when the fault first affects a call.
func (i *Injected) Hit() <-chan struct{} { return i.hit }

// Hits returns the number of calls that the fault has affected.
func (i *Injected) Hits() int {
	i.faults.mu.Lock()
	defer i.faults.mu.Unlock()
	return i.hits
}

// Remove deactivates the fault and unblocks the calls that it holds.
func (i *Injected) Remove() {
	i.faults.mu.Lock()
	defer i.faults.mu.Unlock()
	i.faults.active = slices.DeleteFunc(i.faults.active, func(a *Injected) bool { return a == i })
	select {
	case <-i.removed:
	default:
		close(i.removed)
	}
}

// Faults wraps a backend and injects faults into its calls. It is safe for concurrent
// use.
type Faults struct {
	inner   driver.Backend
	backend driver.Backend

	mu      sync.Mutex
	active  []*Injected
	severed chan struct{} // closed when healed; nil if not severed
	calls   map[Op]int
	listens map[*listening]struct{}
	drop    func(driver.Event) bool
}

// listening is a Listen call under way.
type listening struct {
	cancel context.CancelCauseFunc
}

// NewFaults returns a Faults that wraps b.
func NewFaults(b driver.Backend) *Faults {
	f := &Faults{inner: b, calls: make(map[Op]int), listens: make(map[*listening]struct{})}
	f.backend = Intercept(b, Hooks{
		Acquire:      f.acquire,
		Extend:       f.extend,
		Release:      f.release,
		Listen:       f.listen,
		Inspect:      f.inspect,
		List:         f.list,
		ForceRelease: f.force,
		Downgrade:    f.downgrade,
		Resize:       f.resize,
		AcquireAll:   f.acquireAll,
	})
	return f
}

// Backend returns the wrapper to use in place of the original backend. Closing it
// closes the original.
func (f *Faults) Backend() driver.Backend { return f.backend }

// Inject activates a fault. If several faults match a call, the oldest applies.
func (f *Faults) Inject(fault Fault) *Injected {
	i := &Injected{
		Fault: fault, faults: f, left: fault.Times,
		hit: make(chan struct{}), removed: make(chan struct{}),
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.active = append(f.active, i)
	return i
}

// Calls returns the number of calls of this kind, including failed ones.
func (f *Faults) Calls(op Op) int {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.calls[op]
}

// AllCalls returns the number of calls of all kinds except OpListen.
func (f *Faults) AllCalls() int {
	f.mu.Lock()
	defer f.mu.Unlock()
	n := 0
	for op, calls := range f.calls {
		if op != OpListen {
			n += calls
		}
	}
	return n
}

// Sever simulates a network partition. Until heal is called, requests and responses
// are lost, calls block until their contexts end, and subscriptions fail.
func (f *Faults) Sever() (heal func()) {
	healed := make(chan struct{})
	f.mu.Lock()
	f.severed = healed
	f.mu.Unlock()
	f.BreakListen()
	return sync.OnceFunc(func() {
		f.mu.Lock()
		defer f.mu.Unlock()
		f.severed = nil
		close(healed)
	})
}

// BreakListen makes the running Listen calls return an error.
func (f *Faults) BreakListen() {
	f.mu.Lock()
	defer f.mu.Unlock()
	for l := range f.listens {
		l.cancel(ErrFault)
	}
}

// DropEvents discards the events for which drop returns true. Nil discards none.
func (f *Faults) DropEvents(drop func(driver.Event) bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.drop = drop
}

// arrive counts a call and returns the fault and the partition that affect it.
func (f *Faults) arrive(op Op, match func(*Fault) bool) (fault *Injected, severed chan struct{}) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.calls[op]++
	for n, i := range f.active {
		if i.Op != op && (i.Op != "" || op == OpListen) || !match(&i.Fault) {
			continue
		}
		if i.hits == 0 {
			close(i.hit)
		}
		i.hits++
		if i.left > 0 {
			if i.left--; i.left == 0 {
				f.active = slices.Delete(f.active, n, n+1)
			}
		}
		return i, f.severed
	}
	return nil, f.severed
}

// through calls send unless a fault prevents it. If it returns an error, the caller
// must discard send's results.
func (f *Faults) through(ctx context.Context, op Op, match func(*Fault) bool, send func()) error {
	fault, severed := f.arrive(op, match)
	if severed != nil {
		return hang(ctx, severed)
	}
	var kind FaultKind
	if fault != nil {
		kind = fault.Kind
	}
	switch kind {
	case Refuse:
		return fmt.Errorf("%w: %w", driver.ErrNotApplied, ErrFault)
	case Fail:
		return ErrFault
	case Hang:
		return hang(ctx, fault.removed)
	case Delay:
		timer := time.NewTimer(fault.Delay)
		defer timer.Stop()
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-timer.C:
		}
	}
	send()
	switch kind {
	case Swallow:
		return ErrFault
	case HangAfter:
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-fault.removed:
		}
	}
	f.mu.Lock()
	severed = f.severed
	f.mu.Unlock()
	if severed != nil {
		return hang(ctx, severed)
	}
	return nil
}

// hang waits for the end of the context or of the fault.
func hang(ctx context.Context, over <-chan struct{}) error {
	select {
	case <-ctx.Done():
		return fmt.Errorf("%w: %w", ErrFault, ctx.Err())
	case <-over:
		return ErrFault
	}
}

// on matches calls about one key and owner.
func on(key, owner string) func(*Fault) bool {
	return func(f *Fault) bool {
		return (f.Key == "" || f.Key == key) && (f.Owner == "" || f.Owner == owner)
	}
}

func (f *Faults) acquire(ctx context.Context, req driver.Request) (lease driver.Lease, err error) {
	fault := f.through(ctx, OpAcquire, on(req.Key, req.Owner), func() { lease, err = f.inner.Acquire(ctx, req) })
	if fault != nil {
		return driver.Lease{}, fault
	}
	return lease, err
}

func (f *Faults) extend(ctx context.Context, batch []driver.Renewal) {
	match := func(fault *Fault) bool {
		return slices.ContainsFunc(batch, func(r driver.Renewal) bool { return on(r.Lease.Key, r.Lease.Owner)(fault) })
	}
	sent := slices.Clone(batch)
	fault := f.through(ctx, OpExtend, match, func() { f.inner.Extend(ctx, sent) })
	for i := range batch {
		if fault != nil {
			batch[i].Err = fault
		} else {
			batch[i] = sent[i]
		}
	}
}

func (f *Faults) release(ctx context.Context, lease driver.Lease) (err error) {
	op := OpRelease
	if lease.Token == 0 {
		op = OpWithdraw
	}
	fault := f.through(ctx, op, on(lease.Key, lease.Owner), func() { err = f.inner.Release(ctx, lease) })
	if fault != nil {
		return fault
	}
	return err
}

func (f *Faults) downgrade(ctx context.Context, lease driver.Lease) (err error) {
	d, _ := driver.As[driver.Downgrader](f.inner)
	fault := f.through(ctx, OpDowngrade, on(lease.Key, lease.Owner), func() { err = d.Downgrade(ctx, lease) })
	if fault != nil {
		return fault
	}
	return err
}

func (f *Faults) resize(ctx context.Context, req driver.Request, from int) (lease driver.Lease, err error) {
	r, _ := driver.As[driver.Resizer](f.inner)
	fault := f.through(ctx, OpResize, on(req.Key, req.Owner), func() { lease, err = r.Resize(ctx, req, from) })
	if fault != nil {
		return driver.Lease{}, fault
	}
	return lease, err
}

func (f *Faults) acquireAll(ctx context.Context, reqs []driver.Request) (leases []driver.Lease, err error) {
	m, _ := driver.As[driver.MultiAcquirer](f.inner)
	match := func(fault *Fault) bool {
		return slices.ContainsFunc(reqs, func(req driver.Request) bool { return on(req.Key, req.Owner)(fault) })
	}
	fault := f.through(ctx, OpAcquireAll, match, func() { leases, err = m.AcquireAll(ctx, reqs) })
	if fault != nil {
		return nil, fault
	}
	return leases, err
}

func (f *Faults) inspect(ctx context.Context, key string) (info driver.KeyInfo, err error) {
	i, _ := driver.As[driver.Inspector](f.inner)
	fault := f.through(ctx, OpInspect, on(key, ""), func() { info, err = i.Inspect(ctx, key) })
	if fault != nil {
		return driver.KeyInfo{}, fault
	}
	return info, err
}

func (f *Faults) list(ctx context.Context, prefix, after string, limit int) (list []driver.KeyInfo, err error) {
	i, _ := driver.As[driver.Inspector](f.inner)
	fault := f.through(ctx, OpList, on("", ""), func() { list, err = i.List(ctx, prefix, after, limit) })
	if fault != nil {
		return nil, fault
	}
	return list, err
}

func (f *Faults) force(ctx context.Context, key string, token int64) (removed []driver.HolderInfo, err error) {
	i, _ := driver.As[driver.Forcer](f.inner)
	fault := f.through(ctx, OpForce, on(key, ""), func() { removed, err = i.ForceRelease(ctx, key, token) })
	if fault != nil {
		return nil, fault
	}
	return removed, err
}

// listen passes a subscription on until it is broken.
func (f *Faults) listen(ctx context.Context, manager string, handle func(driver.Event)) error {
	n, _ := driver.As[driver.Notifier](f.inner)
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	l := &listening{cancel: cancel}
	// Registered before it is counted, so that BreakListen ends every counted call.
	f.mu.Lock()
	f.listens[l] = struct{}{}
	f.mu.Unlock()
	defer func() {
		f.mu.Lock()
		defer f.mu.Unlock()
		delete(f.listens, l)
	}()
	fault, severed := f.arrive(OpListen, func(*Fault) bool { return true })
	if severed != nil || fault != nil && fault.Kind != Hang {
		return ErrFault
	}
	if fault != nil {
		return hang(ctx, fault.removed)
	}
	err := n.Listen(ctx, manager, func(e driver.Event) {
		f.mu.Lock()
		drop := f.drop
		f.mu.Unlock()
		if ctx.Err() == nil && (drop == nil || !drop(e)) {
			handle(e)
		}
	})
	if cause := context.Cause(ctx); errors.Is(cause, ErrFault) {
		return cause
	}
	return err
}
