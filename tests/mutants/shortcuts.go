package main

// shortcutMutants are bugs in the rules that save a system call or a request.
var shortcutMutants = []mutant{
	{
		name: "shortcuts/cached-reading-misses-suspend",
		file: "internal/suspend/cache.go",
		old:  " && (now.wall-c.before.wall).Abs() < freshness",
		new:  "",
		pkg:  "./internal/suspend", test: "^TestCacheNoticesSuspend$",
	},
	{
		name: "shortcuts/loser-takes-tokens-below-its-reading",
		file: "driver/cas/tokens.go",
		old:  "f.Last-r.count < max(r.read.above, r.above)",
		new:  "f.Last <= max(r.read.above, r.above)",
		pkg:  "./driver/cas", test: "^TestTokensRiseAfterLostRaceForTheFloor$",
	},
	{
		name: "shortcuts/reading-outlives-its-record",
		file: "driver/cas/tokens.go",
		old:  "r.incarnation != v.Incarnation || ",
		new:  "",
		pkg:  "./driver/cas", test: "^TestTokensRiseAfterLostRaceForTheFloor$",
	},
	{
		name: "shortcuts/recorder-without-log-writes-late",
		file: "history/sender.go",
		old:  "s.busy = r.writer.Durable && position.Index > 0 && ",
		new:  "s.busy = ",
		pkg:  "./history", test: "^TestBusyRecorderOfLogWritesLessOften$",
	},
}
