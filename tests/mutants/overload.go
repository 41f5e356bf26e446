package main

// overloadMutants are bugs that discard a late response, or add load to a slow store.
var overloadMutants = []mutant{
	{
		name: "overload/late-renewal-is-discarded",
		file: "renewer.go",
		old:  "timeout = max(timeout, g.state.ValidUntil()-now)",
		new:  "timeout = max(timeout, g.state.RenewalPatience(now, 0))",
		pkg:  ".", test: "^TestGuaranteeSlowLateRenewalCounts$",
	},
	{
		name: "overload/dropped-renewal-is-not-repeated",
		file: "renewer.go",
		old:  "if b.patience < timeout {",
		new:  "if b.patience < 0 {",
		pkg:  ".", test: "^TestGuaranteeSlowDroppedRenewalIsRepeated$",
	},
	{
		name: "overload/whole-batch-is-repeated",
		file: "renewer_overdue.go",
		old:  "next, probes := lease.Never, b.probes",
		new:  "next, probes := lease.Never, len(b.grants)",
		pkg:  ".", test: "^TestGuaranteeSlowStallUnderLoad$",
	},
	{
		name: "overload/stuck-batch-keeps-its-results",
		file: "renewer_overdue.go",
		old:  "case len(b.grants) == 1 || r.lastAnswered < b.sent:",
		new:  "case len(b.grants) > 0:",
		pkg:  ".", test: "^TestGuaranteeSlowDroppedRenewalIsRepeated$",
	},
	{
		name: "overload/refresh-has-a-fixed-timeout",
		file: "call_timeout.go",
		old:  "max(m.policy.RefreshInterval(), 2*m.timeouts.slowest())",
		new:  "m.policy.RefreshInterval()",
		pkg:  ".", test: "^TestGuaranteeSlowAcquisitions$",
	},
	{
		name: "overload/pause-outlasts-ticket",
		file: "acquire.go",
		old:  "delay = min(delay, m.policy.RefreshInterval())",
		new:  "delay = max(delay, m.policy.RefreshInterval())",
		pkg:  ".", test: "^TestGuaranteeSlowPausesEndInTime$",
	},
	{
		name: "overload/managers-stay-in-step",
		file: "manager.go",
		old:  "rand.Float64(),",
		new:  "0,",
		pkg:  ".", test: "^TestManagersThatStartTogetherSpreadOut$",
	},
	{
		name: "overload/window-opens-on-a-slow-store",
		file: "driver/flow/batcher.go",
		old:  "b.trip = 2 * stall / stallTrips",
		new:  "b.trip = 0",
		pkg:  "./driver/flow", test: "^TestBatcher$",
	},
}
