package cas

import (
	"cmp"
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/intent"
	"github.com/go-dlm/dlm/internal/backend/storeerr"
	"github.com/go-dlm/dlm/internal/backend/task"
)

// lingerTime is how long a request stays open for a retry after its last caller has left.
const lingerTime = 5 * time.Second

// attempt is one try to serve a key's calls with a single write.
type attempt struct {
	ctx    context.Context
	cancel context.CancelCauseFunc
	calls  []*call                  // changed only under Backend.mu
	asked  map[string]time.Duration // when each local waiter last asked
	urgent bool                     // a lock or a ticket depends on it

	// Backend.mu guards these fields; see markLate.
	late   bool
	linger *time.Timer

	began   time.Duration // when it passed the gate
	fresh   bool          // the view was read after the calls were made
	view    *view         // to which the calls were last applied
	at      time.Duration
	results []result
	writeID string
	floor   floorReading // of a reservation that lost a race, in this attempt or the one before
	// rivals is how many other clients have grants if a holder waits, and otherwise -1.
	rivals int
	pause  time.Duration
}

var (
	// errPaused ends an attempt that must give way to an overdue renewal.
	errPaused = errors.New("paused")
	// errOutdated ends an attempt whose calls are no longer those to serve next.
	errOutdated = errors.New("outdated")
)

// serve is the writer.
func (k *key) serve() {
	var failed *attempt
	for losses := 0; ; {
		a, end := k.begin()
		if a == nil {
			return
		}
		err := k.try(a, failed)
		end()
		switch {
		case errors.Is(err, errOutdated):
			if a.fresh {
				failed = nil
			}
		case errors.Is(err, errPaused):
			failed = a
			k.wait(a, a.pause+rand.N(a.pause/4+1))
		case errors.Is(err, ErrConflict):
			if failed = a; a.fresh {
				losses++
				k.wait(a, k.backoff(a, losses, k.b.now()-a.began))
			}
		default:
			failed, losses = nil, 0
			k.finish(a, err)
			if err == nil {
				k.awaitCancellations(k.b.now() - a.began)
			}
		}
	}
}

// begin starts an attempt with all calls that wait. Without any, it ends the writer.
func (k *key) begin() (a *attempt, end func()) {
	b := k.b
	b.mu.Lock()
	defer b.mu.Unlock()
	if k.used = b.now(); len(k.calls) == 0 || b.tasks.Stopped() {
		k.writing, k.conflicts = false, 0
		return nil, nil
	}
	k.clearHurry()
	a = &attempt{calls: slices.Clone(k.calls), asked: make(map[string]time.Duration, len(k.waiters)), rivals: -1}
	for owner, w := range k.waiters {
		a.asked[owner] = w.asked
	}
	a.urgent = slices.ContainsFunc(a.calls, k.isUrgent)
	ctx := intent.With(context.WithoutCancel(a.calls[0].ctx), intent.Intent{Urgent: a.urgent, Deadline: lastDeadline(a.calls)})
	a.ctx, a.cancel = context.WithCancelCause(ctx)
	stop := context.AfterFunc(b.tasks.Context(), func() {
		a.cancel(driver.ErrClosed)
		task.Signal(k.hurry)
	})
	k.attempt = a
	return a, func() {
		b.mu.Lock()
		defer b.mu.Unlock()
		k.attempt = nil
		if a.linger != nil {
			a.linger.Stop()
		}
		stop()
		a.cancel(nil)
	}
}

// lastDeadline returns when the last of the calls ends, or zero if one has no deadline.
func lastDeadline(calls []*call) (last time.Time) {
	for _, c := range calls {
		deadline, ok := c.ctx.Deadline()
		if !ok {
			return time.Time{}
		}
		if deadline.After(last) {
			last = deadline
		}
	}
	return last
}

// explain replaces the error of an attempt that Close has cancelled.
func (a *attempt) explain(err error) error {
	if errors.Is(err, context.Canceled) && errors.Is(context.Cause(a.ctx), driver.ErrClosed) {
		return driver.ErrClosed
	}
	return err
}

// try applies the calls to the cached view, or to a fresh one if an attempt has failed.
// It sets a.results.
func (k *key) try(a, failed *attempt) (err error) {
	defer k.b.name.Recover(&err)
	if !a.urgent {
		if !k.b.gate.Enter(k.hurry) {
			return errOutdated
		}
		defer k.b.gate.Leave()
	}
	k.awaitPoll(a)
	a.began = k.b.now()
	if failed != nil {
		a.floor = failed.floor
	}
	v := k.b.cachedView(k.name)
	if v == nil || failed != nil || k.b.likelyStale(v) {
		if v, err = k.refresh(a); err != nil {
			return err
		}
	}
	if failed != nil && failed.writeID != "" && (failed.writeID == v.Write || slices.Contains(v.Earlier, failed.writeID)) {
		// A proxy or client repeated the write, and reported the second result.
		k.setCalls(a, failed.calls)
		a.at, a.results = failed.at, failed.results
		return nil
	}
	for err == nil {
		if !k.dropAbandoned(a) {
			return errOutdated
		}
		s := k.apply(a, v)
		write := s.changed || v.version != "" && v.version == k.doubt
		switch {
		case write && s.pause() == 0 && s.missingTokens() == 0:
			if !k.markSent(a) {
				continue
			}
			s.prolongTickets(a.asked)
			next := s.next()
			a.writeID = next.Write
			_, err = k.put(a.ctx, v, next, s.describe())
			return err
		case !a.fresh: // only a write proves that a cached view is the latest
			v, err = k.refresh(a)
		case !write:
			return nil
		case s.pause() > 0:
			if k.narrow(a, v.yields) {
				continue
			}
			a.pause = s.pause()
			return errPaused
		case k.narrow(a, func(c *call) bool { return !c.renewal }): // renewals wait for no tokens
		case v.version == "":
			// The record must exist before its tokens are reserved. Otherwise another one
			// could come and go in between, with higher tokens.
			v, err = k.put(a.ctx, v, state{header: newHeader(), Incarnation: newID()}, driver.KeyInfo{Key: k.name})
		default:
			k.spare, err = k.b.reserve(a.ctx, v, s.missingTokens(), &a.floor, k.overdue)
		}
	}
	return err
}

// dropAbandoned removes the calls whose callers have left, and reports whether any remain.
func (k *key) dropAbandoned(a *attempt) bool {
	k.b.mu.Lock()
	defer k.b.mu.Unlock()
	if a.late {
		a.calls = slices.DeleteFunc(a.calls, func(c *call) bool { return !k.isPending(c) })
	}
	return len(a.calls) > 0
}

// markSent notes that the calls are about to be written. It reports false if a caller has
// just left, and was told that its call had no effect.
func (k *key) markSent(a *attempt) bool {
	k.b.mu.Lock()
	defer k.b.mu.Unlock()
	if a.late && slices.ContainsFunc(a.calls, func(c *call) bool { return !k.isPending(c) }) {
		return false
	}
	for _, c := range a.calls {
		c.sent = true
	}
	return true
}

func (k *key) apply(a *attempt, v *view) *step {
	if !k.spare.fits(v) { // it would fit again after a restore
		k.spare = reservation{}
	}
	s := k.b.newStep(k.name, v, k.spare)
	a.view, a.at, a.results = v, s.now, make([]result, len(a.calls))
	for i, c := range a.calls {
		s.called, s.yields = c.made, s.yields || v.yields(c)
		if a.results[i] = c.apply(s); c.enqueue {
			a.asked[c.owner] = s.now
		}
	}
	if slices.ContainsFunc(a.calls, func(c *call) bool { return c.forced || v.hasGrant(c.owner) }) {
		a.rivals = v.otherHolders(k.b.id)
	}
	return s
}

// narrow leaves some calls for a later attempt, unless that is all or none of them.
func (k *key) narrow(a *attempt, later func(*call) bool) bool {
	rest := slices.DeleteFunc(slices.Clone(a.calls), later)
	if len(rest) == 0 || len(rest) == len(a.calls) {
		return false
	}
	k.setCalls(a, rest)
	return true
}

func (k *key) setCalls(a *attempt, calls []*call) {
	k.b.mu.Lock()
	defer k.b.mu.Unlock()
	a.calls = calls
}

func (k *key) refresh(a *attempt) (*view, error) {
	v, err := send(a.ctx, k.b, k.overdue, func(ctx context.Context) (*view, error) {
		return k.b.read(ctx, k.name, k.b.cachedView(k.name))
	})
	if err == nil {
		a.fresh = true
		k.install(v)
	}
	return v, err
}

// put replaces the version of a view, and returns the new view.
func (k *key) put(ctx context.Context, from *view, next state, info driver.KeyInfo) (*view, error) {
	asked := k.b.now()
	rec, err := k.b.writeOrMakeRoom(ctx, k.overdue, from.version, Write{Key: k.name, Data: encode(&next), ID: next.Write, Info: info})
	if errors.Is(err, ErrConflict) || storeerr.HadNoEffect(err) {
		return nil, err
	}
	k.spare = reservation{} // it may be in the record now, where any client can use it up
	if err != nil {
		k.doubt = from.version
		return nil, err
	}
	k.b.stamp(&next, rec.Written)
	v := &view{state: next, version: rec.Version, server: cmp.Or(rec.Server, from.server), asked: asked, seen: k.b.now()}
	k.install(v)
	return v, nil
}

// backoff returns the sleep after an attempt that took this long lost to another write.
// A holder gives way only to a crowd of other holders. It must not sleep through a pause.
func (k *key) backoff(a *attempt, losses int, took time.Duration) time.Duration {
	k.b.mu.Lock()
	k.conflicts++
	k.b.mu.Unlock()
	took, rounds := max(took, time.Millisecond), 1<<min(losses, 12)
	if a.rivals >= 0 {
		rounds = min(rounds, a.rivals/4)
	}
	return rand.N(min(took*time.Duration(rounds), max(k.b.life/4, 2*took)) + 1)
}

// wait sleeps between two attempts, unless no call is left to wait.
func (k *key) wait(a *attempt, d time.Duration) {
	if !k.refuseImpatient(a, d) {
		return
	}
	k.sleep(d)
}

// awaitCancellations follows a successful attempt that took this long. If only repeated
// renewals remain, their manager is about to cancel them. A write for them would be wasted,
// and would delay the next renewal.
func (k *key) awaitCancellations(took time.Duration) {
	k.b.mu.Lock()
	onlyRepeats := len(k.calls) > 0 && !slices.ContainsFunc(k.calls, func(c *call) bool { return !c.repeat })
	k.clearHurry()
	k.b.mu.Unlock()
	if onlyRepeats {
		k.sleep(took / 16)
	}
}

func (k *key) clearHurry() {
	select {
	case <-k.hurry:
	default:
	}
}

// sleep waits for d, or until a holder calls.
func (k *key) sleep(d time.Duration) {
	select {
	case <-time.After(d):
	case <-k.hurry:
	case <-k.b.tasks.Context().Done():
	}
}
