package main

// casMutants are bugs in the engine for stores with a conditional write.
var casMutants = []mutant{
	{
		name: "cas/waiter-needs-two-connections",
		file: "driver/cas/watch.go",
		old:  "if polling != nil && ",
		new:  "if false && ",
		pkg:  "./driver/cas", test: "^TestProcessWithOneKeyNeedsOneConnection$",
	},
	{
		name: "cas/tokens-leave-their-block",
		file: "driver/cas/blocks.go",
		old:  "s.LastToken > s.block.Last || ",
		new:  "",
		pkg:  "./driver/cas", test: "^TestTokensStayWithinTheirBlocks$",
	},
	{
		name: "cas/block-outlives-its-record",
		file: "driver/cas/blocks.go",
		old:  "r.incarnation == v.Incarnation && ",
		new:  "",
		pkg:  "./driver/cas", test: "^TestTokensRiseAfterRecreation$",
	},
	{
		name: "cas/block-outlives-a-failover",
		file: "driver/cas/blocks.go",
		old:  " || s.block.Server != s.from.server",
		new:  "",
		pkg:  "./driver/cas", test: "^TestTokensRiseAfter(Damage|Restore)$",
	},
	{
		name: "cas/renewal-keeps-its-serial",
		file: "driver/cas/step.go",
		old:  "		s.restart(lease.Owner, s.entries[lease.Owner].cover)",
		new:  "		s.changed = true",
		pkg:  "./driver/cas", test: "^TestClientsWithDifferentDeadlines$",
	},
	{
		name: "cas/clock-resolution-ignored",
		file: "driver/cas/view.go",
		old:  "written.Add(b.opts.ClockResolution + t.Left)",
		new:  "written.Add(t.Left)",
		pkg:  "./driver/cas", test: "^TestNewProcessSeesExpiry$",
	},
	{
		name: "cas/waiter-trusts-clock-step",
		file: "driver/cas/view.go",
		old:  "byStore = max(byStore, previous.asked+t.Left)",
		new:  "_ = previous.asked",
		pkg:  "./driver/cas", test: "^TestStepOfTheStoreClockEndsNoLeaseEarly$",
	},
	{
		name: "cas/delayed-write-survives-withdrawal",
		file: "driver/cas/write.go",
		old:  "k.doubt = from.version",
		new:  `k.doubt = ""`,
		pkg:  "./driver/cas", test: "^TestWithdrawalVoidsDelayedWrite$",
	},
	{
		name: "cas/sweep-trusts-client-clock",
		file: "driver/cas/cleanup.go",
		old:  "asOf = rec.Now",
		new:  "_ = rec.Now",
		pkg:  "./driver/cas", test: "^TestClockOfAClientSweepsNoLock$",
	},
	{
		name: "cas/held-record-makes-room",
		file: "driver/cas/room.go",
		old:  " && v.vacant(b.now()) && !b.awaitsFirstGrant(v, rec) && !b.mayBeRenewed(ctx, rec.Key, v)",
		new:  " && !b.awaitsFirstGrant(v, rec)",
		pkg:  "./driver/cas", test: "^TestStoreThatStaysFull$",
	},
	{
		name: "cas/sweep-trusts-clock-step",
		file: "driver/cas/tokens.go",
		old:  "b.sweep(time.UnixMicro(lastSweep))",
		new:  "b.sweep(time.UnixMicro(now))",
		pkg:  "./driver/cas", test: "^TestStepOfTheStoreClockSweepsNoLock$",
	},
}
