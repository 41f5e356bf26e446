package verify

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"slices"
	"time"
)

// never is the time of something that did not happen.
const never = time.Duration(math.MaxInt64)

// acquisition combines the events of one call and of the lock that it returned.
type acquisition struct {
	client, key      string
	kind             Kind
	called, returned time.Duration
	canceled         bool
	failure          Outcome // of a call without a grant
	token            int64
	// used says that the lock was valid when the call returned. Its validity window
	// is then from returned to validTo.
	used     bool
	validTo  time.Duration
	deadline time.Duration // the last one recorded
	ended    bool
	loss     Outcome
}

func (a *acquisition) String() string {
	text := fmt.Sprintf("client %s (%s, token %d, %.4fs", a.client, a.kind, a.token, a.returned.Seconds())
	if a.used {
		text += fmt.Sprintf(" to %.4fs", a.validTo.Seconds())
	}
	return text + ")"
}

func (a *acquisition) apply(e *Event) {
	switch e.Type {
	case eventFail:
		a.returned, a.canceled, a.failure = e.At, e.Canceled, e.Outcome
	case eventGrant:
		a.returned, a.token, a.used = e.At, e.Token, e.Outcome == outcomeOK
		a.validTo, a.deadline = e.At, e.Until
	case eventValid:
		a.validTo, a.deadline = e.At, e.Until
	case eventEnd:
		a.ended, a.loss = true, e.Outcome
		switch {
		case e.Outcome == outcomeOK:
			a.validTo = e.At
		case e.Outcome == outcomeDropped && a.used: // an early signal does not withdraw the promised deadline
			a.validTo = max(a.validTo, e.Until)
		default: // a paused holder notices the loss long after its deadline
			a.validTo = max(a.validTo, min(e.At, e.Until))
		}
	}
}

// timeline is a history arranged for the checks.
type timeline struct {
	history  History
	header   Header
	features Features
	loadEnd  time.Duration // when the workload was told to stop
	calls    map[callID]*acquisition
	probes   []*acquisition
	grants   map[string][]*acquisition // by key, in the order of their return
	keys     []string                  // of grants, sorted
}

func newTimeline(h History) *timeline {
	t := &timeline{history: h, loadEnd: never, calls: map[callID]*acquisition{}, grants: map[string][]*acquisition{}}
	var last time.Duration
	for i := range h {
		t.add(&h[i])
		last = max(last, h[i].At)
	}
	t.loadEnd = min(t.loadEnd, last)
	t.keys = slices.Sorted(maps.Keys(t.grants))
	for _, grants := range t.grants {
		slices.SortStableFunc(grants, func(a, b *acquisition) int { return cmp.Compare(a.returned, b.returned) })
		for _, a := range grants {
			// The lease of a killed holder must last until its deadline. A session may
			// end with the process, so there only confirmed validity counts.
			if !a.ended && !t.features.Sessions {
				a.validTo = max(a.validTo, a.deadline)
			}
		}
	}
	return t
}

func (t *timeline) add(e *Event) {
	switch a := t.calls[e.callID()]; {
	case e.Header != nil:
		t.header = *e.Header
	case e.Features != nil:
		t.features = *e.Features
	case e.Type == eventStopLoad:
		t.loadEnd = e.At
	case e.Type == eventCall:
		a = &acquisition{client: e.Client, key: e.Key, kind: e.Kind, called: e.At, returned: never}
		t.calls[e.callID()] = a
		if a.kind == KindProbe {
			t.probes = append(t.probes, a)
		}
	case a != nil:
		a.apply(e)
		if e.Type == eventGrant {
			t.grants[a.key] = append(t.grants[a.key], a)
		}
	}
}

// events returns the events of one type.
func (t *timeline) events(of EventType) []*Event {
	var events []*Event
	for i := range t.history {
		if t.history[i].Type == of {
			events = append(events, &t.history[i])
		}
	}
	return events
}
