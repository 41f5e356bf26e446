package main

// outcomeMutants are bugs in the rule that says whether a request was applied, or a function ran.
var outcomeMutants = []mutant{
	{
		name: "outcome/closed-means-no-effect",
		file: "internal/backend/storeerr/outcome.go",
		old:  "errors.Is(err, driver.ErrNotApplied) || Rejected(err)",
		new:  "errors.Is(err, driver.ErrNotApplied) || Rejected(err) || errors.Is(err, driver.ErrClosed)",
		pkg:  ".", test: "^TestCallsAgreeOnUnknownOutcomes$",
	},
	{
		name: "outcome/failed-release-means-no-effect",
		file: "outcome.go",
		old:  "case ErrNotApplied, ErrInvalid, ErrHeld, context.DeadlineExceeded:",
		new:  "case ErrInvalid, ErrHeld, context.DeadlineExceeded:",
		pkg:  ".", test: "^TestOutcomeOf$",
	},
	{
		name: "outcome/inner-loss-counts",
		file: "outcome.go",
		old:  "if errors.Is(endErr, ErrLost) {",
		new:  "if errors.Is(result, ErrLost) {",
		pkg:  ".", test: "^TestOutcomeOf$",
	},
	{
		name: "outcome/cause-of-a-context-counts",
		file: "outcome.go",
		old:  "if OutcomeOf(err) == OutcomeNotRun {",
		new:  "if err != nil {",
		pkg:  ".", test: "^TestOutcomeOf$",
	},
}
