package cas

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/storeerr"
)

// attempt is one try to serve a key's calls with a single write.
type attempt struct {
	ctx    context.Context
	cancel context.CancelCauseFunc
	calls  []*call                  // changed only under Backend.mu
	asked  map[string]time.Duration // when each local waiter last asked

	fresh   bool  // the view was read after the calls were made
	view    *view // to which the calls were last applied
	at      time.Duration
	results []result
	writeID string
	// rivals is how many other clients have grants if a holder waits, and otherwise -1.
	rivals int
	pause  time.Duration
}

// errPaused ends an attempt that must give way to an overdue renewal.
var errPaused = errors.New("paused")

// serve is the writer.
func (k *key) serve() {
	var failed *attempt
	for losses := 0; ; {
		a, end := k.begin()
		if a == nil {
			return
		}
		started := k.b.now()
		err := k.try(a, failed)
		end()
		switch {
		case errors.Is(err, errPaused):
			failed = a
			k.wait(a, a.pause+rand.N(a.pause/4+1))
		case errors.Is(err, ErrConflict):
			if failed = a; a.fresh {
				losses++
				k.wait(a, k.backoff(a, losses, k.b.now()-started))
			}
		default:
			failed, losses = nil, 0
			k.finish(a, err)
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
	select {
	case <-k.hurry:
	default:
	}
	a = &attempt{calls: slices.Clone(k.calls), asked: make(map[string]time.Duration, len(k.waiters)), rivals: -1}
	for owner, w := range k.waiters {
		a.asked[owner] = w.asked
	}
	ctx, cancel := withLastDeadline(a.calls)
	a.ctx, a.cancel = context.WithCancelCause(ctx)
	stop := context.AfterFunc(b.tasks.Context(), func() { a.cancel(driver.ErrClosed) })
	k.attempt = a
	return a, func() {
		b.mu.Lock()
		defer b.mu.Unlock()
		k.attempt = nil
		stop()
		cancel()
	}
}

// withLastDeadline returns a context with the values of the first call, which lasts as
// long as that of any call can.
func withLastDeadline(calls []*call) (context.Context, context.CancelFunc) {
	ctx := context.WithoutCancel(calls[0].ctx)
	var last time.Time
	for _, c := range calls {
		deadline, ok := c.ctx.Deadline()
		if !ok {
			return context.WithCancel(ctx)
		}
		if deadline.After(last) {
			last = deadline
		}
	}
	return context.WithDeadline(ctx, last)
}

// errorFor returns what a failed attempt means for one of its calls.
func (a *attempt) errorFor(c *call, err error) error {
	if !errors.Is(err, context.Canceled) || c.ctx.Err() != nil && errors.Is(err, c.ctx.Err()) {
		return err
	}
	if errors.Is(context.Cause(a.ctx), driver.ErrClosed) {
		return driver.ErrClosed
	}
	// The caller has canceled nothing.
	return fmt.Errorf("no response to a request for several calls: %w", context.DeadlineExceeded)
}

// try applies the calls to the cached view, or to a fresh one if an attempt has failed.
// It sets a.results.
func (k *key) try(a, failed *attempt) (err error) {
	defer k.b.name.Recover(&err)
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
		s := k.apply(a, v)
		write := s.changed || v.version != "" && v.version == k.doubt
		switch {
		case write && s.pause() == 0 && s.missingTokens() == 0:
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
			k.spare, err = k.b.reserve(a.ctx, v, s.missingTokens())
		}
	}
	return err
}

func (k *key) apply(a *attempt, v *view) *step {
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
	v, err := k.b.read(a.ctx, k.name, k.b.cachedView(k.name))
	if err == nil {
		a.fresh = true
		k.install(v)
	}
	return v, err
}

// put replaces the version of a view, and returns the new view.
func (k *key) put(ctx context.Context, from *view, next state, info driver.KeyInfo) (*view, error) {
	asked := k.b.now()
	rec, err := k.b.store.Put(ctx, from.version, Write{Key: k.name, Data: encode(&next), ID: next.Write, Info: info})
	if err != nil {
		if !errors.Is(err, ErrConflict) && !storeerr.HadNoEffect(err) {
			k.doubt = from.version
		}
		return nil, err
	}
	k.b.stamp(&next, rec.Written)
	v := &view{state: next, version: rec.Version, server: from.server, asked: asked, seen: k.b.now()}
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
	select {
	case <-time.After(d):
	case <-k.hurry:
	case <-k.b.tasks.Context().Done():
	}
}
