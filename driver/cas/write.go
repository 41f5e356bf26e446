package cas

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/intent"
	"github.com/go-dlm/dlm/internal/backend/storeerr"
	"github.com/go-dlm/dlm/internal/backend/task"
	"github.com/go-dlm/dlm/internal/pace"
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
	// unacknowledged counts the writes of earlier attempts that were applied without a response.
	unacknowledged int
	// unchecked is set from a conflict until a read has shown whether that write was applied.
	unchecked bool
}

// errOutdated ends an attempt whose callers have left, or that must let a holder's call go first.
var errOutdated = errors.New("outdated")

// serve is the writer. It makes attempts until the key has no calls left.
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
		case errors.Is(err, ErrConflict):
			failed = a
			if a.fresh {
				losses++
				k.backOff(a, losses)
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
	a = &attempt{calls: slices.Clone(k.calls), asked: make(map[string]time.Duration, len(k.waiters))}
	for owner, w := range k.waiters {
		a.asked[owner] = w.asked
	}
	a.urgent = slices.ContainsFunc(a.calls, k.isUrgent)
	purpose, _ := intent.Of(a.calls[0].ctx)
	purpose.Urgent, purpose.Deadline = a.urgent, lastDeadline(a.calls)
	ctx := intent.With(context.WithoutCancel(a.calls[0].ctx), purpose)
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

// explain returns the error for a call of an attempt whose last request failed with err.
// Backend.mu is held.
func (a *attempt) explain(c *call, err error) error {
	if errors.Is(err, context.Canceled) && errors.Is(context.Cause(a.ctx), driver.ErrClosed) {
		return driver.ErrClosed
	}
	// An invalid record explains the conflict, and every retry would meet it again.
	unchecked := a.unchecked && c.sent && !errors.Is(err, driver.ErrInvalid)
	mayBeApplied := a.unacknowledged > 0 || unchecked || c.writtenApart
	if mayBeApplied && storeerr.HadNoEffect(err) {
		return fmt.Errorf("a write was not acknowledged, and its repeat failed: %v", err)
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
		a.floor, a.unacknowledged = failed.floor, failed.unacknowledged
		a.unchecked = failed.writeID != ""
	}
	v := k.b.cachedView(k.name)
	if v == nil || failed != nil || k.b.likelyStale(v) {
		if v, err = k.refresh(a); err != nil {
			return err
		}
	}
	if failed != nil && v.includes(failed.writeID) && k.adoptResults(a, failed) {
		return nil
	}
	for err == nil {
		if !k.dropAbandoned(a) {
			return errOutdated
		}
		if err := k.checkExpiries(a, v); err != nil {
			return err
		}
		s := k.apply(a, v)
		write := s.changed || v.version != "" && v.version == k.doubt
		switch {
		case write && s.missingTokens() == 0:
			if !k.markSent(a) {
				continue
			}
			s.prolongTickets(a.asked)
			next := s.next()
			a.writeID = next.Write
			_, err = k.put(a, v, next, s.describe())
			return err
		case !a.fresh && (!write || !a.urgent):
			// Only a write proves that a cached view is the latest. A new acquisition also
			// reads before it reserves tokens, because the key may have been taken.
			v, err = k.refresh(a)
		case !write:
			return nil
		case k.narrow(a, func(c *call) bool { return !c.renewal }): // serve the renewals first: they need no tokens
		case v.version == "":
			// The record must exist before its tokens are reserved. Otherwise another one
			// could come and go in between, with higher tokens.
			v, err = k.put(a, v, state{header: newHeader(), Incarnation: newID()}, driver.KeyInfo{Key: k.name})
		default:
			k.spare, err = k.b.reserve(a.ctx, v, s.missingTokens(), &a.floor, k.overdue)
		}
	}
	return err
}

// includes reports whether a write is one of the last that led to the view.
func (v *view) includes(writeID string) bool {
	return writeID != "" && (writeID == v.Write || slices.Contains(v.Earlier, writeID))
}

// adoptResults follows a write that seemed to conflict, but that a read shows as applied: it
// was sent twice, and the second copy was answered. adoptResults takes over the results of its
// calls, since a repeated release would find nothing to release. It reports whether there are any.
//
// It leaves out grants and renewals. A read can show a write that no replica has, and that a
// failover would lose. Those calls are written again, until the store acknowledges them.
func (k *key) adoptResults(a, failed *attempt) bool {
	a.unacknowledged++
	var calls []*call
	var results []result
	for i, c := range failed.calls {
		if r := failed.results[i]; c.ttl == 0 || r.err != nil {
			calls = append(calls, c)
			results = append(results, r)
		}
	}
	if len(calls) == 0 {
		return false
	}
	k.setCalls(a, calls)
	a.at, a.results = failed.at, results
	return true
}

// likelyStale reports whether other clients may well have written since a view was
// seen. A read is then cheaper than a write that fails.
func (b *Backend) likelyStale(v *view) bool {
	age := b.now() - v.seen
	hasRenewed := func(e entry) bool { return e.Client != b.id && age > e.TTL/6 }
	return slices.ContainsFunc(v.Grants, hasRenewed) || slices.ContainsFunc(v.Tickets, func(e entry) bool {
		halfGap := e.Slack / 4 / time.Duration(len(v.Tickets)) // between two waiters' refreshes
		return e.Client != b.id && age > b.opts.PollInterval+halfGap
	})
}

// dropAbandoned removes the calls whose callers have left, and those that should renew apart
// in the light of the last response. It reports whether any remain.
func (k *key) dropAbandoned(a *attempt) bool {
	k.b.mu.Lock()
	defer k.b.mu.Unlock()
	if a.late {
		a.calls = slices.DeleteFunc(a.calls, func(c *call) bool { return !k.isPending(c) })
	}
	a.calls = slices.DeleteFunc(a.calls, k.divert)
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
	// Drop a reservation that others have overtaken. If the record were restored from a backup,
	// it would fit again, and its tokens would be too low.
	if !k.spare.fits(v) {
		k.spare = reservation{}
	}
	s := k.b.newStep(k.name, v, k.spare)
	a.view, a.at, a.results = v, s.now, make([]result, len(a.calls))
	for i, c := range a.calls {
		s.called, s.arrival = c.made, 0
		if c.enqueue {
			s.arrival = k.ticketNumber(c, s, a.fresh)
		}
		if a.results[i] = c.apply(s); c.enqueue {
			a.asked[c.owner] = s.now
		}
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
	reading := make(chan struct{})
	defer close(reading)
	k.b.mu.Lock()
	k.lastRead, k.reading = k.b.now(), reading
	k.b.mu.Unlock()
	v, err := send(a.ctx, k.b, repeater{overdue: k.overdue}, func(ctx context.Context) (*view, error) {
		return k.b.read(ctx, k.name, k.b.cachedView(k.name))
	})
	if err == nil {
		a.fresh, a.unchecked = true, false
		k.install(v)
	}
	return v, err
}

// put replaces the version of a view, and returns the new view.
func (k *key) put(a *attempt, from *view, next state, info driver.KeyInfo) (*view, error) {
	asked := k.b.now()
	when := repeater{overdue: k.overdue, patientConflicts: a.unacknowledged}
	w := Write{Key: k.name, Data: encodeState(next), ID: next.Write, Info: info}
	for _, e := range next.Grants {
		if e.Client == k.b.id {
			w.Holds = max(w.Holds, e.Left, e.TTL)
		}
	}
	rec, err := k.b.writeOrMakeRoom(a.ctx, when, from.version, w)
	if errors.Is(err, ErrConflict) {
		k.noteSuperseded(from)
		return nil, err
	}
	if storeerr.HadNoEffect(err) {
		return nil, err
	}
	k.spare = reservation{} // it may be in the record now, where any client can use it up
	if err != nil {
		k.doubt = from.version
		return nil, err
	}
	k.b.stamp(&next, rec.Written)
	v := &view{state: next, version: rec.Version, server: cmp.Or(rec.Server, from.server), asked: asked, seen: k.b.now()}
	for i := range v.Grants {
		// The owner of a new hand-over relies on nobody counting it from before the write arrived.
		if e := &v.Grants[i]; e.Unconfirmed && from.grantByID(v.idOf(e)) == nil {
			e.deadline = v.seen + e.Left
		}
	}
	k.b.mu.Lock()
	defer k.b.mu.Unlock()
	k.retireRenewals(from, v)
	k.installLocked(v)
	k.noteWrite(from, v, a.at)
	return v, nil
}

// backOff sleeps after an attempt has lost its race, for a random number of attempts' time.
// That number grows with the losses, but only as far as the key's clients explain them. Otherwise
// an unlucky client would sleep while the others take many turns. Holders sleep less than
// waiters, because everybody waits for their releases.
func (k *key) backOff(a *attempt, losses int) {
	b, v := k.b, a.view
	b.mu.Lock()
	k.conflicts++
	k.congestedUntil = b.now() + b.life
	b.mu.Unlock()
	rivals := 4 + otherClients(b.id, v.Grants, v.Tickets)
	if slices.ContainsFunc(a.calls, func(c *call) bool { return c.forced || v.hasGrant(c.owner) }) {
		rivals = otherClients(b.id, v.Grants) / 4
	}
	took := max(b.now()-a.began, time.Millisecond)
	longest := min(took*time.Duration(rivals), max(b.life/4, took))
	sleep := rand.N(min(pace.Backoff{First: 2 * took, Max: longest}.Ceiling(losses), longest) + 1)
	if k.refuseImpatient(a, sleep+took) {
		k.sleep(sleep)
	}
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
