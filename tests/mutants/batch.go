package main

// batchMutants are bugs in the path of a whole batch through the daemon and the Raft node.
var batchMutants = []mutant{
	{
		name: "batch/acquisition-unchecked",
		file: "internal/daemon/server/store_batch.go",
		old:  "if g.store.checkRequest(g.client, req) != nil {",
		new:  "if false {",
		pkg:  "./internal/daemon/server", test: "^TestBatchOverEachKindOfStore$",
	},
	{
		name: "batch/liveness-window-unchecked",
		file: "internal/daemon/server/driver_steps.go",
		old:  "s.checkWindow(claim, req.LivenessWindow.AsDuration()) == nil",
		new:  "s.checkWindow(claim, 0) == nil",
		pkg:  "./internal/daemon/server", test: "^TestBatchOverEachKindOfStore$",
	},
	{
		name: "batch/result-of-another-step",
		file: "backends/raftlock/batch.go",
		old:  "ops[repeats], pending[repeats] = ops[j], i",
		new:  "ops[repeats] = ops[j]",
		pkg:  "./backends/raftlock", test: "^TestRunSteps$",
	},
}
