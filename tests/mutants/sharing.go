package main

// sharingMutants are bugs in takeover and pools.
var sharingMutants = []mutant{
	{
		name: "takeover/once-hold-is-taken-over",
		file: "internal/sharing/role.go",
		old:  "return Claimed",
		new:  "return Running",
		pkg:  ".",
		test: "^TestTakeoverBesideOnce$",
	},
	{
		name: "takeover/lost-mark-is-not-repeated",
		file: "takeover.go",
		old:  "failures := 1; err != nil &&",
		new:  "failures := 1; false &&",
		pkg:  ".",
		test: "^TestTakeoverOutcomes$",
	},
	{
		name: "takeover/shutdown-finishes-the-tick",
		file: "takeover.go",
		old:  "t.cfg.RetryFailed || ctx.Err() != nil",
		new:  "t.cfg.RetryFailed",
		pkg:  ".",
		test: "^TestTakeoverOutcomes$",
	},
	{
		name: "takeover/runs-although-it-cannot-be-marked",
		file: "takeover.go",
		old:  "key+ttlCheckSuffix, t.window)",
		new:  "key+ttlCheckSuffix, t.cfg.TTL)",
		pkg:  ".",
		test: "^TestTakeoverWindowAboveTheStoresLimit$",
	},
	{
		name: "takeover/paused-standby-runs-after-the-window",
		file: "takeover_standby.go",
		old:  "err == nil && lock.AcquiredAt.After(cutoff)",
		new:  "false",
		pkg:  ".",
		test: "^TestTakeoverAfterPause$",
	},
	{
		name: "pool/owner-gets-one-item-twice",
		file: "pool.go",
		old:  `limitWait(WithOwner(ctx, ""))`,
		new:  "limitWait(ctx)",
		pkg:  ".",
		test: "^TestPoolServesInOrder$",
	},
	{
		name: "pool/spare-item-is-kept",
		file: "pool.go",
		old:  "releaseEach(spares,",
		new:  "releaseEach(spares[:0],",
		pkg:  ".",
		test: "^TestPoolReleasesSpareItems$",
	},
}
