package main

// historyMutants are bugs that would make the history claim more than it knows.
var historyMutants = []mutant{
	{
		name: "history/dropped-hold-leaves-no-gap",
		file: "history/buffer.go",
		old:  "b.gaps.extend(GapDropped, from, to, 1)",
		new:  "",
		pkg:  "./history",
		test: "^TestFullBuffer$",
	},
	{
		name: "history/replay-counts-twice",
		file: "history/replay.go",
		old:  "return l.stored.includes(pos)",
		new:  "return false",
		pkg:  "./history",
		test: "^TestReplay$",
	},
	{
		name: "history/detached-lock-is-released",
		file: "history/observer.go",
		old:  "if e.Kept > 0 {",
		new:  "if false {",
		pkg:  "./history",
		test: "^TestObserver$/^detach",
	},
	{
		name: "history/downtime-leaves-no-gap",
		file: "history/service.go",
		old:  "started.Sub(lastSign) > maxSilence",
		new:  "started.Sub(lastSign) > time.Hour",
		pkg:  "./history", test: "^TestDowntimeOfAService$",
	},
	{
		name: "history/outage-leaves-no-gap",
		file: "backends/raftlock/journal.go",
		old:  "(held || started) &&",
		new:  "(held && started) &&",
		pkg:  "./backends/raftlock", test: "^TestJournalLearnsOfAnOutage$",
	},
	{
		name: "history/any-computed-ttl-hides-a-loss",
		file: "internal/daemon/server/min_hold.go",
		old:  "(rest - ttl).Abs() <= min(maxRestError, ttl/2)",
		new:  "rest > 0",
		pkg:  "./internal/daemon/server", test: "^TestMinHoldIsRecognized$",
	},
}
