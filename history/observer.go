package history

import (
	"cmp"
	"errors"
	"strings"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/internal/backend/forcedby"
)

var _ dlm.LeaseObserver = (*Recorder)(nil)

// Observe records the holds of the manager whose LockConfig.Observer the recorder is.
// Nested locks, and both sides of a downgrade, are one hold.
func (r *Recorder) Observe(e dlm.Event) { r.observe(&e, false) }

// ObserveLease implements [dlm.LeaseObserver].
func (r *Recorder) ObserveLease(e dlm.Event) { r.observe(&e, true) }

func (r *Recorder) observe(e *dlm.Event, lease bool) {
	if e.Value == "" || e.Nested && !e.Downgraded {
		return
	}
	h := Hold{Key: e.Key, Token: e.Token, Owner: e.Value, Label: e.Value, Mode: e.Mode, Permits: e.Permits, TTL: e.TTL, Start: e.Since}
	if i := strings.LastIndexByte(e.Value, '/'); i >= 0 {
		h.Label = e.Value[:i]
	}
	if e.Kind == dlm.EventForced {
		if h.ForcedBy = r.opts.Identity; h.ForcedBy == "" {
			h.ForcedBy = forcedby.Local()
		}
	}
	if !r.lock() {
		return
	}
	defer r.unlock()
	switch b := &r.buf; {
	case e.Downgraded:
		h.Reason = "downgraded to shared after " + e.Time.Sub(e.Since).Round(time.Millisecond).String()
		b.amend(&h)
	case e.Kind == dlm.EventAcquired:
		if e.Waited {
			h.Waited = e.Duration
		}
		b.start(&h, false)
	case e.Kind == dlm.EventExtended && lease:
		h.TTL, h.Expires = 0, e.Time.Add(e.Kept)
		b.amend(&h)
	case e.Kind == dlm.EventExtended:
		b.extendTTL(&h)
	case e.Kind == dlm.EventForced:
		h.Outcome, h.End = Forced, e.Time
		b.end(&h)
	case e.Kind == dlm.EventReleased || e.Kind == dlm.EventLost:
		b.observeEnd(e, &h, lease)
	}
}

func (b *buffer) observeEnd(e *dlm.Event, h *Hold, lease bool) {
	if e.Kind == dlm.EventLost {
		b.expectLateStart(h.id())
	}
	h.Reason = reasonOf(e)
	if e.Kept > 0 {
		h.Expires, h.Planned = e.Time.Add(e.Kept), e.Planned
		b.start(h, true)
		return
	}
	switch h.End = e.Time; {
	case e.Kind == dlm.EventReleased:
		h.Outcome = Released
	case e.Reason == dlm.ReasonExpired:
		h.Outcome = Expired
	default:
		h.Outcome = Lost
	}
	if lease { // the lock's own event may still follow, so the hold must not be counted
		b.forget(h)
	}
	b.end(h)
}

var lossReasons = map[dlm.LostReason]string{
	dlm.ReasonExpired: "not renewed in time",
	dlm.ReasonGone:    "the store no longer had the lock",
	dlm.ReasonTaken:   "another owner had taken the key",
	dlm.ReasonSession: "the store ended the session",
	dlm.ReasonMaxHold: "reached its maximum hold time",
	dlm.ReasonClosed:  "the manager was closed",
}

func reasonOf(e *dlm.Event) string {
	switch loss, _ := errors.AsType[*dlm.LostError](e.Err); {
	case e.Reason == dlm.ReasonExpired && loss != nil && loss.Cause != nil:
		return lossReasons[e.Reason] + ": " + loss.Cause.Error()
	case e.Reason != "":
		return cmp.Or(lossReasons[e.Reason], string(e.Reason))
	case e.Kept > 0 && e.Err != nil:
		return "the release failed: " + e.Err.Error()
	case e.Planned:
		return "kept for its minimum time"
	case e.Kept > 0:
		return "kept by a handle"
	case e.Err != nil:
		return "the downgrade failed"
	}
	return ""
}
