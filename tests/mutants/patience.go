package main

// patienceMutants are bugs that make the command, or a backend of conditional writes, give
// up on a store that is only slow.
var patienceMutants = []mutant{
	{
		name: "command/grace-ignores-a-short-session",
		file: "cmd/dlm/internal/stop/planner.go",
		old:  "p.policy.Within(deadline.Sub(now)).before(deadline)",
		new:  "p.policy.before(deadline)",
		pkg:  "./cmd/dlm/internal/stop",
		test: "^TestScheduleFitsTheTimeLeft$",
	},
	{
		name: "command/renews-too-late-for-a-stall",
		file: "cmd/dlm/internal/stop/policy.go",
		old:  "max(untilTerm-p.ttl/10*3, left/16)",
		new:  "max(untilTerm, left/16)",
		pkg:  "./cmd/dlm/internal/stop",
		test: "^TestScheduleFitsTheTimeLeft$",
	},
}
