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
}
