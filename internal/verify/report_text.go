package verify

import (
	"fmt"
	"io"
	"math"
	"strings"
	"time"
	"unicode"
)

// figure is one labelled line of a report.
type figure struct{ Name, Value string }

func (r *Result) figures() []figure {
	percent := math.Floor(r.Availability*1e4+1e-6) / 100 // never rounds up to a target
	figures := []figure{
		{"operations", fmt.Sprintf("%d in %v (grants: %d, unknown outcomes: %d)", r.Operations, rounded(r.Duration), r.Acquired, r.UnknownOutcomes)},
		{"overlaps", fmt.Sprint(r.Overlaps)},
		{"stale writes", fmt.Sprintf("%d accepted, %d rejected", r.StaleWrites, r.RejectedWrites)},
		{"lost locks", fmt.Sprintf("%d (%d before their deadline)", r.Lost, r.LostEarly)},
		{"availability", fmt.Sprintf("%.2f%% (%d of %d probes granted within %v)", percent, r.Probes-r.FailedProbes, r.Probes, r.ProbeDeadline)},
		{"probe latency", fmt.Sprintf("p50 %v, p99 %v", rounded(r.LatencyP50), rounded(r.LatencyP99))},
		{"longest gap", fmt.Sprintf("%v between granted probes", rounded(r.LongestOutage))},
	}
	if r.Faults > 0 {
		value := fmt.Sprintf("%d (slowest recovery: %v for free keys, %v for all)", r.Faults, rounded(r.MaxProbeRecovery), rounded(r.MaxRecovery))
		figures = append(figures, figure{"faults", value})
	}
	return figures
}

// WriteText writes the checks, the figures and the verdict for a terminal.
func (r *Result) WriteText(w io.Writer) error {
	_, err := io.WriteString(w, r.String())
	return err
}

func (r *Result) String() string {
	var b strings.Builder
	for _, c := range r.Checks {
		fmt.Fprintf(&b, "%-18s%s\n", c.Name, c.Status)
		for _, detail := range c.Details {
			fmt.Fprintf(&b, "  %s\n", singleLine(detail))
		}
		if more := c.Count - len(c.Details); more > 0 {
			fmt.Fprintf(&b, "  and %d more\n", more)
		}
	}
	b.WriteString("\n")
	for _, f := range r.figures() {
		fmt.Fprintf(&b, "%-18s%s\n", f.Name, f.Value)
	}
	fmt.Fprintf(&b, "\n%s: %s\n", strings.ToUpper(string(r.Verdict)), singleLine(r.Store))
	return b.String()
}

// singleLine replaces control characters, which a server or a saved history could supply.
func singleLine(text string) string {
	return strings.Map(func(r rune) rune {
		if unicode.IsPrint(r) {
			return r
		}
		return ' '
	}, text)
}

// rounded keeps three significant digits, and at least whole seconds.
func rounded(d time.Duration) time.Duration {
	unit := time.Nanosecond
	for d/unit >= 1000 && unit < time.Second {
		unit *= 10
	}
	return d.Round(unit)
}
