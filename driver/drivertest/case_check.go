package drivertest

import (
	"context"
	"errors"

	"github.com/go-dlm/dlm/driver"
)

var checkCases = []Case{{
	Name: "Backend/CheckTellsWhatToChange", Guarantee: "the contract of Checker",
	Why: "operators need findings that they can act on, from a check that does not disturb locks",
	run: checkTellsWhatToChange,
}}

func checkTellsWhatToChange(e *env) {
	cl := e.open()
	checker, ok := driver.As[driver.Checker](cl.backend)
	if !ok {
		return // the backend has no checks
	}
	held := cl.grant(driver.Request{Key: "k", Owner: "a", TTL: e.long})
	for range 2 {
		findings, err := checker.Check(e.within(e.patience))
		if err != nil {
			e.fatalf("Check: %w", err)
		}
		if len(findings) == 0 {
			e.fatalf("Check returned no findings; passed checks must be reported too")
		}
		for _, f := range findings {
			if f.Check == "" || f.Detail == "" || f.Severity > driver.SeverityCritical {
				e.fatalf("a finding lacks Check, Detail or a valid Severity: %+v", f)
			}
			if f.Severity >= driver.SeverityWarning && f.Fix == "" {
				e.fatalf("a warning or critical finding has no Fix: %+v", f)
			}
		}
	}
	cl.mustRelease(held)
	if in, ok := driver.As[driver.Inspector](cl.backend); ok {
		keys, err := in.List(e.within(e.patience), "", "", 0)
		if err != nil {
			e.fatalf("List: %w", err)
		}
		for _, info := range keys {
			e.fatalf("Check left a lock behind: %+v", info)
		}
	}
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	if _, err := checker.Check(ctx); !errors.Is(err, context.Canceled) {
		e.fatalf("Check with a context that has ended: %v, want context.Canceled to match", err)
	}
}
