package verify

import (
	"context"
	"time"
)

// writeInterval is the longest time between a holder's validity check and its write.
const writeInterval = 400 * time.Millisecond

// holder records the life of one granted lock.
type holder struct {
	agent *agent
	id    int64
	key   string
	kind  Kind
	lock  Lock
	used  bool // the lock was still valid when the acquisition returned
}

// acquire records an acquisition. It returns nil if there was no grant.
func (a *agent) acquire(ctx context.Context, req Request) *holder {
	if req.Kind == KindItem {
		return a.acquireItem(ctx, req)
	}
	h, _ := a.call(req)
	lock, err := a.client.Acquire(ctx, a.qualify(req))
	return h.returned(ctx, lock, err)
}

// call records the start of an acquisition.
func (a *agent) call(req Request) (*holder, Event) {
	h := &holder{agent: a, id: a.lastID.Add(1), key: req.Key, kind: req.Kind}
	call := Event{At: a.now(), Type: eventCall, ID: h.id, Key: req.Key, Kind: req.Kind, NoWait: req.NoWait}
	a.emit(call)
	return h, call
}

// qualify adds the run's prefix and TTL to a request.
func (a *agent) qualify(req Request) Request {
	req.Key, req.TTL = a.Header.Prefix+req.Key, a.Header.TTL
	return req
}

// returned records the result of an acquisition. It returns nil after an error.
func (h *holder) returned(ctx context.Context, lock Lock, err error) *holder {
	a := h.agent
	if err != nil {
		canceled := ctx.Err() == context.Canceled
		a.emit(Event{At: a.now(), Type: eventFail, ID: h.id, Canceled: canceled, Outcome: outcomeOf(err), Text: a.describe(err)})
		return nil
	}
	h.lock = lock
	grant := h.observe(eventGrant)
	grant.Kind, grant.Token = h.kind, h.lock.Token()
	h.used = grant.Outcome == outcomeOK
	a.emit(grant)
	return h
}

// observe describes the lock's state. It reads the clock first, so that a pause
// between its steps can only shorten the recorded validity.
func (h *holder) observe(t EventType) Event {
	e := Event{At: h.agent.now(), Type: t, ID: h.id, Key: h.key}
	if deadline := h.lock.Deadline(); !deadline.IsZero() {
		e.Until = e.At + time.Until(deadline)
	}
	if held := h.lock.Context(); held.Err() != nil {
		cause := context.Cause(held)
		e.Outcome, e.Text = outcomeLost, h.agent.describe(cause)
		if outcomeOf(cause) == outcomeDropped {
			e.Outcome = outcomeDropped
		}
	}
	return e
}

// use repeats what a careful application does: check the lock, work, write. A
// process that is paused during the work writes after it has lost the lock.
func (h *holder) use(ctx context.Context, d time.Duration) {
	if !h.used {
		return
	}
	for end := time.Now().Add(d); ; {
		due := time.Now().Add(min(writeInterval, time.Until(end)))
		select {
		case <-after(time.Until(due)):
		case <-h.lock.Context().Done():
		case <-ctx.Done():
		}
		if time.Now().Before(due) {
			return // interrupted in time
		}
		h.write()
		state := h.observe(eventValid)
		if state.Outcome != outcomeOK || !time.Now().Before(end) {
			return
		}
		h.agent.emit(state)
	}
}

// write writes to the key's register. Only exclusive holders have comparable tokens.
func (h *holder) write() {
	if h.kind.exclusive() {
		h.agent.emit(Event{At: h.agent.now(), Type: eventWrite, ID: h.id, Key: h.key, Token: h.lock.Token()})
	}
}

// release reports whether the store confirmed the release.
func (h *holder) release() bool {
	a := h.agent
	a.emit(h.observe(eventEnd))
	ctx, cancel := context.WithTimeout(context.Background(), releaseTimeout)
	defer cancel()
	err := h.lock.Release(ctx)
	a.emit(Event{At: a.now(), Type: eventRelease, ID: h.id, Outcome: outcomeOf(err), Text: a.describe(err)})
	return err == nil
}
