package main

// raftMutants are bugs in the Raft cluster.
var raftMutants = []mutant{
	{
		name: "raft/log-time-jumps-per-leader",
		file: "backends/raftlock/fsm.go",
		old:  "NewClock(term, time.Now())",
		new:  "NewClock(term, time.Now().Add(-500*time.Millisecond))",
		pkg:  "./backends/raftlock", test: "^TestLeaseAcrossFailovers$",
	},
	{
		name: "raft/snapshot-has-later-changes",
		file: "internal/backend/memtable/copy.go",
		old:  "c.saved[r] = c.original(r)",
		new:  "_ = c",
		pkg:  "./backends/raftlock/internal/state", test: "^TestSnapshotIgnoresLaterEntries$",
	},
	{
		name: "raft/snapshot-has-later-limit",
		file: "internal/backend/memtable/table.go",
		old:  "t.preserveLimit(key, from)",
		new:  "",
		pkg:  "./backends/raftlock/internal/state", test: "^TestSnapshotIgnoresLaterEntries$",
	},
	{
		name: "raft/log-time-runs-fast",
		file: "backends/raftlock/internal/state/clock.go",
		old:  "c.base + now.Sub(c.started)",
		new:  "c.base + now.Sub(c.started)*51/50",
		pkg:  "./backends/raftlock/internal/state", test: "^TestClockContinuesFromTheLastEntry$",
	},
	{
		name: "raft/log-time-goes-back",
		file: "backends/raftlock/internal/state/machine.go",
		old:  "m.now = max(m.now, e.Time)",
		new:  "m.now = e.Time",
		pkg:  "./backends/raftlock/internal/state", test: "^TestLogTimeNeverGoesBack$",
	},
	{
		name: "raft/clock-of-earlier-term-used",
		file: "backends/raftlock/internal/state/machine.go",
		old:  "if e.Term != term {",
		new:  "if e.Term > term {",
		pkg:  "./backends/raftlock/internal/state", test: "^TestEntryOfAnEarlierTermHasNoEffect$",
	},
	{
		name: "raft/restore-pause-from-zero",
		file: "backends/raftlock/internal/state/ops.go",
		old:  "m.now+op.TTL)",
		new:  "op.TTL)",
		pkg:  "./backends/raftlock/internal/state", test: "^TestRestorePausesGrantsForItsDelay$",
	},
}
