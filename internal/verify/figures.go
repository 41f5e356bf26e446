package verify

import (
	"slices"
	"time"
)

func (r *Result) countOperations(h History) {
	r.Operations += len(r.timeline.calls) // a call for a pool has two events
	for i := range h {
		e := &h[i]
		switch e.Type {
		case eventEnd, eventWrite:
			r.Operations++
		case eventGrant:
			r.Acquired++
		}
		switch {
		case e.Outcome == outcomeUnknown:
			r.UnknownOutcomes++
		case e.Outcome == outcomeRejected:
			r.RejectedWrites++
		case e.Type == eventEnd && e.Outcome != outcomeOK:
			r.Lost++
			// After a pause, the store's notice can overtake the holder's own timer.
			if e.Outcome == outcomeDropped && e.At < e.Until {
				r.LostEarly++
			}
		}
	}
	for _, a := range r.timeline.calls {
		if a.returned == never { // its client was killed
			r.UnknownOutcomes++
		}
	}
}

func (r *Result) measureProbes(t *timeline) {
	probes := t.countedProbes()
	r.Probes, r.ProbeDeadline = len(probes), t.header.ProbeDeadline
	if len(probes) == 0 {
		return
	}
	var latencies []time.Duration
	marks := []time.Duration{probes[0].called, t.loadEnd}
	for _, p := range probes {
		r.countForFault(p.returned, t.succeeded(p))
		if t.succeeded(p) {
			latencies, marks = append(latencies, p.latency()), append(marks, p.returned)
		}
	}
	r.FailedProbes = len(probes) - len(latencies)
	r.Availability = float64(len(latencies)) / float64(len(probes))
	slices.Sort(marks)
	for i := range marks[1:] {
		r.LongestOutage = max(r.LongestOutage, marks[i+1]-marks[i])
	}
	if n := len(latencies); n > 0 {
		slices.Sort(latencies)
		r.LatencyP50, r.LatencyP99 = latencies[n/2], latencies[n*99/100]
	}
}

// countForFault adds a probe to the last fault that started before it returned.
func (r *Result) countForFault(returned time.Duration, succeeded bool) {
	for i, fault := range slices.Backward(r.Recoveries) {
		if fault.Start <= returned {
			r.Recoveries[i].Probes++
			if !succeeded {
				r.Recoveries[i].FailedProbes++
			}
			return
		}
	}
}

func (a *acquisition) latency() time.Duration { return a.returned - a.called }

func (t *timeline) succeeded(probe *acquisition) bool {
	return probe.used && probe.latency() <= t.header.ProbeDeadline
}

// countedProbes leaves out the probes that were cut short because their own client
// was paused or stopped. They say nothing about the store.
func (t *timeline) countedProbes() []*acquisition {
	interruptions := slices.Concat(t.events(eventPause), t.events(eventResume))
	return slices.DeleteFunc(slices.Clone(t.probes), func(p *acquisition) bool {
		return p.returned == never || p.canceled || slices.ContainsFunc(interruptions, func(e *Event) bool {
			return e.Client == p.client && p.called <= e.At && e.At <= p.returned
		})
	})
}
