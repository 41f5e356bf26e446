package main

// recoveryMutants are bugs in backups, restores and the data directory.
var recoveryMutants = []mutant{
	{
		name: "recovery/counter-ahead-accepted",
		file: "backends/raftlock/restore.go",
		old:  "case b.TokenFloor > s.LastToken:",
		new:  "case b.TokenFloor >= s.LastToken:",
		pkg:  "./backends/raftlock", test: "^TestRestoreNeedsAFloorUnlessTheClockCoversIt$",
	},
	{
		name: "recovery/second-restore-repeats-tokens",
		file: "backends/raftlock/restore.go",
		old:  "s.Taken.UnixMicro())+elapsed,",
		new:  "s.Taken.UnixMicro()+elapsed),",
		pkg:  "./backends/raftlock", test: "^TestSecondRestoreWithTheSameFloor$",
	},
	{
		name: "recovery/max-ttl-of-silent-member-forgotten",
		file: "backends/raftlock/maxttl.go",
		old:  "seen.Complete && m.err == nil",
		new:  "seen.Complete",
		pkg:  "./backends/raftlock", test: "^TestPauseIsTheLongestLeaseThatCanStillRun$/^LoweredWhileOneIsDown$",
	},
	{
		name: "recovery/max-ttl-lowered-while-behind",
		file: "backends/raftlock/maxttl.go",
		old:  "n.raft.AppliedIndex() >= lastIndex",
		new:  "lastIndex > 0",
		pkg:  "./backends/raftlock", test: "^TestLaggingSurvivorKeepsTheHigherTTL$",
	},
	{
		name: "recovery/new-entry-sent-to-old-member",
		file: "backends/raftlock/restore.go",
		old:  "case m.info.EntryVersion < version:",
		new:  "case m.info.EntryVersion > version:",
		pkg:  "./backends/raftlock", test: "^TestShortenPauseWaitsForTheUpgrade$",
	},
	{
		name: "recovery/pause-ignores-running-leases",
		file: "backends/raftlock/internal/state/backup.go",
		old:  "s.leaderTTL, s.longestRemaining())",
		new:  "s.leaderTTL)",
		pkg:  "./backends/raftlock/internal/state", test: "^TestBackupCoversEveryLease$",
	},
	{
		name: "recovery/damaged-header-loses-vote",
		file: "backends/raftlock/internal/storage/bolt.go",
		old:  "return sum.Sum64() == native.Uint64(page[boltSumOffset:])",
		new:  "return sum.Sum64() != 0",
		pkg:  "./backends/raftlock/internal/storage", test: "^TestDamageIsRefusedOrHarmless$",
	},
}
