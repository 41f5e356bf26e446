package verify

import (
	"fmt"
	"time"
)

// Status is the result of a check or of a whole run.
type Status string

// Only Pass is a success for a run. Skipped marks a check that does not apply.
const (
	Pass    Status = "pass"
	Fail    Status = "fail"
	Unknown Status = "unknown"
	Skipped Status = "skipped"
)

// worse returns other if it is a more serious result than s.
func (s Status) worse(other Status) Status {
	if other == Fail || other == Unknown && s != Fail {
		return other
	}
	return s
}

// The names of the checks.
const (
	CheckOverlap      = "mutual exclusion"
	CheckTokens       = "rising tokens"
	CheckFencing      = "fencing"
	CheckLinearizable = "linearizability"
	CheckLeftovers    = "cleanup"
	CheckRecovery     = "recovery"
	CheckProgress     = "progress"
)

const (
	maxDetails             = 5
	linearizabilityTimeout = time.Minute
)

// CheckResult is the result of one check.
type CheckResult struct {
	Name   string `json:"name"`
	Status Status `json:"status"`
	// Count is the number of violations. Details describes the first few.
	Count   int      `json:"violations"`
	Details []string `json:"details,omitempty"`

	culprits []*acquisition // highlighted in the report
}

func (c *CheckResult) report(status Status, format string, args ...any) {
	c.Status = c.Status.worse(status)
	if status == Fail {
		c.Count++
	}
	if len(c.Details) < maxDetails {
		c.Details = append(c.Details, fmt.Sprintf(format, args...))
	}
}

// Result is the verdict on a history, with its figures.
type Result struct {
	Store    string
	Verdict  Status
	Checks   []CheckResult
	Duration time.Duration

	// Operations counts acquisition attempts, releases and register writes.
	Operations      int
	Acquired        int
	UnknownOutcomes int
	Faults          int
	Overlaps        int
	// StaleWrites were accepted after a write of a later holder.
	StaleWrites int
	// RejectedWrites include those that the workload delays on purpose.
	RejectedWrites int
	// Lost counts locks that ended before their release. LostEarly counts those of
	// them that the store dropped before their deadline.
	Lost      int
	LostEarly int

	// Availability is the share of probes that were granted within ProbeDeadline.
	Availability  float64
	Probes        int
	FailedProbes  int
	ProbeDeadline time.Duration
	LatencyP50    time.Duration
	LatencyP99    time.Duration
	// LongestOutage is the longest time in which no probe of any client was granted.
	LongestOutage time.Duration
	// MaxRecovery and MaxProbeRecovery are the longest Took and ProbesTook.
	MaxRecovery, MaxProbeRecovery time.Duration
	Recoveries                    []Recovery

	timeline *timeline
}

// Status returns the status of the named check.
func (r *Result) Status(check string) Status {
	for _, c := range r.Checks {
		if c.Name == check {
			return c.Status
		}
	}
	return Unknown
}

// Check runs all checks on a history.
func Check(h History) *Result {
	t := newTimeline(h)
	overlap, fencing := t.checkOverlap(), t.checkFencing()
	recovery, recoveries := t.checkRecovery()
	r := &Result{
		Store: t.header.Store, Verdict: Pass, Duration: t.loadEnd, timeline: t,
		Overlaps: overlap.Count, StaleWrites: fencing.Count, Faults: len(recoveries), Recoveries: recoveries,
		Checks: []CheckResult{
			overlap, t.checkTokens(), fencing, t.checkLinearizable(linearizabilityTimeout),
			t.checkLeftovers(), recovery, t.checkProgress(),
		},
	}
	for _, c := range r.Checks {
		r.Verdict = r.Verdict.worse(c.Status)
	}
	for _, fault := range recoveries {
		r.MaxRecovery = max(r.MaxRecovery, fault.Took)
		r.MaxProbeRecovery = max(r.MaxProbeRecovery, fault.ProbesTook)
	}
	r.countOperations(h)
	r.measureProbes(t)
	return r
}
