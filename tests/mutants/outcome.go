package main

// outcomeMutants are bugs in the rule that says whether a request was applied.
var outcomeMutants = []mutant{
	{
		name: "outcome/closed-means-no-effect",
		file: "internal/backend/storeerr/outcome.go",
		old:  "errors.Is(err, driver.ErrNotApplied) || Rejected(err)",
		new:  "errors.Is(err, driver.ErrNotApplied) || Rejected(err) || errors.Is(err, driver.ErrClosed)",
		pkg:  ".", test: "^TestCallsAgreeOnUnknownOutcomes$",
	},
}
