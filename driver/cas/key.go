package cas

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/storeerr"
	"github.com/go-dlm/dlm/internal/backend/task"
)

// key is what a backend knows of one key, and the calls that wait for it. One goroutine,
// the writer, serves them for as long as there are any.
type key struct {
	b     *Backend
	name  string
	hurry chan struct{} // ends the writer's backoff, or its wait at the gate
	// overdue asks the writer to repeat its request in flight; see send.
	overdue chan struct{}

	// Backend.mu guards these fields.
	view          *view // nil until the first response
	calls         []*call
	writing       bool
	attempt       *attempt // in progress, or nil
	conflicts     int      // since a call was last served
	used          time.Duration
	waiters       map[string]waiter // by owner
	lastToken     int64             // of the view, as of the last call of notify
	lastGrant     time.Duration     // when notify first saw that token
	stopFollowing context.CancelFunc
	polling       <-chan struct{} // closed when the last poll has ended or is overdue; may be nil
	deadline      time.Duration   // see swapDeadline
	// current is a time at which the record had no later version than view.
	current        time.Duration
	superseded     string             // a version that is known not to be the latest
	congestedUntil time.Duration      // a ticket's life after the last race that the writer lost
	lastRead       time.Duration      // when the writer last sent a read
	reading        chan struct{}      // closed when that has ended; may be nil
	holds          map[grantID]hold   // this client's grants
	renewals       map[grantID]*view  // the renewal records that it has read or written
	deferred       []*call            // the renewals that wait for an earlier write, oldest first
	arrivals       map[string]arrival // by owner

	// These fields belong to the writer while it runs.
	doubt string // a version that a write with an unknown outcome may yet replace
	spare reservation
}

// call is one step of the contract. It may be applied several times.
type call struct {
	owner, manager           string
	enqueue, renewal, forced bool
	granted                  bool // the caller holds a lock
	upkeep                   bool // the backend has made the call itself
	// These describe the lease of an acquisition or a renewal. Other calls have no ttl.
	ttl   time.Duration
	token int64
	mode  driver.Mode
	limit int
	// patience is how long an acquisition competes before it is refused without a ticket, or 0.
	patience time.Duration
	apply    func(*step) result

	ctx  context.Context
	made time.Duration
	done chan result // capacity 1
	// repeat is set for a renewal that was made while another of the same lock was waiting.
	repeat bool

	// Backend.mu guards these fields.
	sent    bool // it has been part of a write
	ended   bool // it has a result, or its caller has left
	overdue bool // the writer has had it for longer than renewalWait
	apart   apartState
	timer   *time.Timer // see startRenewal; nil for most calls
	// writtenApart is set if its renewal record may have been written.
	writtenApart bool
}

// deliver passes on a call's first result. Backend.mu is held.
func (c *call) deliver(r result) {
	c.end()
	select {
	case c.done <- r:
	default:
	}
}

func (c *call) end() {
	c.ended = true
	if c.timer != nil {
		c.timer.Stop()
	}
}

type result struct {
	lease   driver.Lease
	removed []driver.HolderInfo
	err     error
}

// do runs calls for one key, and returns their results.
func (b *Backend) do(ctx context.Context, name string, calls ...*call) []result {
	k, err := b.submit(ctx, name, calls)
	results := make([]result, len(calls))
	for i, c := range calls {
		if err == nil {
			select {
			case results[i] = <-c.done:
				continue
			case <-ctx.Done():
				err = k.abandon(calls, ctx.Err())
			case <-b.tasks.Context().Done():
				err = driver.ErrClosed
			}
		}
		results[i].err = err
	}
	return results
}

func (b *Backend) check(ctx context.Context) error {
	if b.tasks.Stopped() {
		return driver.ErrClosed
	}
	return storeerr.NotApplied(ctx.Err())
}

func (b *Backend) submit(ctx context.Context, name string, calls []*call) (*key, error) {
	if err := b.check(ctx); err != nil {
		return nil, err
	}
	if name == FloorKey {
		return nil, b.name.Invalidf("key is empty")
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	k := b.ensureKey(name)
	if !k.writing && b.now()-k.used > lingerTime {
		k.spare = reservation{} // the retry that it was kept for has not come, and its tokens may be outdated
	}
	for _, c := range calls {
		//lint:ignore fatcontext it is stored, not wrapped
		c.ctx, c.made, c.done = ctx, b.now(), make(chan result, 1)
		if c.ttl > 0 && k.isUrgent(c) {
			k.startRenewal(c)
		} else {
			k.enqueue(c)
		}
	}
	return k, nil
}

// enqueue passes a call to the writer. The mutex is held.
func (k *key) enqueue(c *call) {
	c.repeat = k.repeatsRenewal(c)
	if k.attempt != nil && (k.attempt.late || c.repeat) {
		task.Signal(k.overdue)
	}
	k.calls = append(k.calls, c)
	if k.writing && (c.granted || k.view != nil && k.view.hasGrant(c.owner)) {
		task.Signal(k.hurry)
	}
	k.writing = k.writing || k.b.tasks.Go(k.serve)
}

// ensureKey returns the key with this name, and adds it if it is new. The mutex is held.
func (b *Backend) ensureKey(name string) *key {
	k := b.keys[name]
	if k == nil {
		k = &key{b: b, name: name, hurry: make(chan struct{}, 1), overdue: make(chan struct{}, 1)}
		b.keys[name] = k
		b.cleaning = b.cleaning || b.tasks.Go(b.clean)
	}
	return k
}

// repeatsRenewal reports whether a renewal of the same lock is still waiting. The mutex is held.
func (k *key) repeatsRenewal(c *call) bool {
	return c.renewal && slices.ContainsFunc(k.calls, func(other *call) bool { return other.renewal && other.owner == c.owner })
}

// isUrgent reports whether a lock or a ticket depends on a call. The mutex is held.
func (k *key) isUrgent(c *call) bool {
	return c.granted || k.view != nil && (k.view.hasGrant(c.owner) || k.view.hasTicket(c.owner))
}

// abandon removes calls whose context has ended with err, and returns their error. The
// request in flight goes on, because a retry can build on its response.
func (k *key) abandon(calls []*call, err error) error {
	k.b.mu.Lock()
	defer k.b.mu.Unlock()
	k.withdraw(calls)
	if k.conflicts > 1 {
		err = fmt.Errorf("%s: other clients changed key %q first, %d times: %w", k.b.name, k.name, k.conflicts, err)
	}
	if !slices.ContainsFunc(calls, func(c *call) bool { return c.sent }) {
		return storeerr.NotApplied(err)
	}
	return err
}

// withdraw takes calls away from the writer. The mutex is held.
func (k *key) withdraw(calls []*call) {
	for _, c := range calls {
		c.end()
	}
	k.remove(calls)
	if a := k.attempt; a != nil {
		k.markLate(a)
	}
}

// markLate notes that a caller has given up during an attempt. The attempt ends if the key
// has no calls after lingerTime. The mutex is held.
func (k *key) markLate(a *attempt) {
	a.late = true
	if !slices.ContainsFunc(a.calls, k.isPending) {
		task.Signal(k.hurry)
		if len(k.calls) > 0 {
			task.Signal(k.overdue)
		}
	}
	if a.linger != nil {
		a.linger.Stop()
	}
	a.linger = time.AfterFunc(lingerTime, func() {
		k.b.mu.Lock()
		defer k.b.mu.Unlock()
		if len(k.calls) == 0 {
			a.cancel(context.DeadlineExceeded)
		}
	})
}

// isPending reports whether a call's caller still waits. The mutex is held.
func (k *key) isPending(c *call) bool { return slices.Contains(k.calls, c) }

// remove takes calls off the list. The mutex is held.
func (k *key) remove(calls []*call) {
	k.calls = slices.DeleteFunc(k.calls, func(c *call) bool { return slices.Contains(calls, c) })
}

// finish passes the results of an attempt, or else its error, to its callers.
func (k *key) finish(a *attempt, err error) {
	k.b.mu.Lock()
	defer k.b.mu.Unlock()
	k.remove(a.calls)
	k.conflicts = 0
	for i, c := range a.calls {
		if err != nil {
			c.deliver(result{err: a.explain(c, err)})
			continue
		}
		if r := a.results[i]; c.enqueue && errors.Is(r.err, driver.ErrHeld) {
			k.addWaiter(c, a.at)
		}
	}
	if err == nil {
		k.forgetArrivals(a.calls)
		k.notify()
		for i, c := range a.calls {
			c.deliver(a.results[i])
		}
	}
}

// refuseImpatient ends the acquisitions of an attempt that has lost a race, if they cannot
// wait this much longer. They get ErrHeld and not a timeout, so their managers go on waiting
// however large the crowd is. It reports whether any calls remain.
func (k *key) refuseImpatient(a *attempt, wait time.Duration) (more bool) {
	k.b.mu.Lock()
	defer k.b.mu.Unlock()
	var refused []*call
	for i, c := range a.calls {
		if c.patience == 0 || k.b.now()+wait <= c.made+c.patience {
			continue
		}
		if held := a.refusal(i); held != nil {
			refused = append(refused, c)
			c.deliver(result{err: held})
		}
	}
	k.remove(refused)
	return len(k.calls) > 0
}

// refusal returns what to tell the i-th call if the attempt's write is given up, or nil if
// the call must go on.
func (a *attempt) refusal(i int) *driver.HeldError {
	c, err := a.calls[i], a.results[i].err
	queued := a.view.hasTicket(c.owner)
	if held, ok := errors.AsType[*driver.HeldError](err); ok {
		if held.Ticket != 0 && !queued {
			// Position 1 would tell the manager that it is certain to be next.
			held.Ticket, held.Position = 0, held.Position+1
		}
		return held
	}
	if err == nil && c.enqueue && !queued && len(a.view.Grants) > 0 && !a.view.hasGrant(c.owner) {
		// It would have joined the other holders.
		return &driver.HeldError{Holder: a.view.Grants[0].Owner, Token: a.view.Grants[0].ID}
	}
	return nil
}

// install makes the result of a read the key's view, unless a later one arrived meanwhile.
func (k *key) install(v *view) {
	k.b.mu.Lock()
	defer k.b.mu.Unlock()
	k.installLocked(v)
}

func (k *key) installLocked(v *view) {
	if v.replaces(k.view) {
		k.setView(v)
		k.current = v.asked
	}
}

// cachedView returns the last view of a key, or nil.
func (b *Backend) cachedView(name string) *view {
	b.mu.Lock()
	defer b.mu.Unlock()
	if k := b.keys[name]; k != nil {
		return k.view
	}
	return nil
}
