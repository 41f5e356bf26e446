package main

// heirMutants are bugs in how dlm run waits for a tool whose shell has died of a signal.
var heirMutants = []mutant{
	{
		name: "heirs/tool-is-a-leftover",
		file: "cmd/dlm/internal/supervise/shim.go",
		old:  "s.exited && !s.heirs.remain(&s.tree)",
		new:  "s.exited",
		pkg:  "./cmd/dlm",
		test: "^TestCancelledToolFinishesUnderTheLock$/^list$",
	},
	{
		name: "heirs/tool-outlives-the-lock",
		file: "cmd/dlm/internal/supervise/shim.go",
		old:  "if s.pid == 0 || s.over || s.exited &&",
		new:  "if s.pid == 0 || s.over || s.exited && !s.ended || s.exited &&",
		pkg:  "./cmd/dlm",
		test: "^TestCancelledToolIsStillStopped$/^no_renewals$",
	},
}
