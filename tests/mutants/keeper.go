package main

// keeperMutants are bugs in dlm acquire --renew and dlm check.
var keeperMutants = []mutant{
	{
		name: "keeper/releases-under-a-running-command",
		file: "cmd/dlm/internal/keeper/server.go",
		old:  "s.stopCommands(s.hold(ctx))",
		new:  "s.ending, s.revoked = s.hold(ctx), true\n\ts.broadcast(\"\")",
		pkg:  "./cmd/dlm/internal/keeper",
		test: "^TestReleaseWaitsForTheDeadlineOfASilentClient$",
	},
	{
		name: "keeper/command-starts-while-the-lock-ends",
		file: "cmd/dlm/internal/keeper/server.go",
		old:  "if s.ending == nil {",
		new:  "if !s.revoked {",
		pkg:  "./cmd/dlm/internal/keeper",
		test: "^TestReleaseWaitsForAttachedClients$",
	},
	{
		name: "keeper/deadline-counts-from-the-report",
		file: "cmd/dlm/internal/keeper/client.go",
		old:  "c.began.Add(r.Deadline)",
		new:  "time.Now().Add(r.Deadline)",
		pkg:  "./cmd/dlm/internal/keeper",
		test: "^TestClientDeadlineIsNeverLate$",
	},
	{
		name: "keeper/check-does-not-ask-the-store",
		file: "cmd/dlm/internal/keeper/server.go",
		old:  "s.Lock.Extend(s.over, s.TTL) != nil",
		new:  "s.Lock.Err() != nil",
		pkg:  "./cmd/dlm/internal/keeper",
		test: "^TestRenewOutlastsAnOutage$",
	},
	{
		name: "keeper/check-accepts-another-holder",
		file: "cmd/dlm/handle.go",
		old:  "h.Owner == lock.Value && h.Token == lock.Token",
		new:  "true",
		pkg:  "./cmd/dlm",
		test: "^TestCheckOfPlainHandle$",
	},
	{
		name: "keeper/cancelled-step-gets-a-second-signal",
		file: "cmd/dlm/internal/runner/handle_attach.go",
		old:  "if j.interrupted {",
		new:  "if false {",
		pkg:  "./cmd/dlm",
		test: "^TestCheckLetsACancelledToolFinish$",
	},
}
