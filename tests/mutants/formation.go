package main

// formationMutants are bugs in when a Raft cluster is created, and when it may grant.
var formationMutants = []mutant{
	{
		name: "formation/empty-cluster-grants-at-once",
		file: "backends/raftlock/internal/formation/record.go",
		old:  "pause = m.Limits.TTL",
		new:  "pause = 0",
		pkg:  "./backends/raftlock", test: "^TestPauseIfEmpty$/^one_founder",
	},
	{
		name: "formation/lone-node-taken-for-shrunk",
		file: "backends/raftlock/internal/formation/record.go",
		old:  "p.Unrecorded && p.CompactedAddr == m.Self.Addr",
		new:  "p.Unrecorded",
		pkg:  "./backends/raftlock", test: "^TestShrinkUnderAnOlderReleaseIsRecovered$/^ran_alone$",
	},
	{
		name: "formation/permit-never-expires",
		file: "internal/daemon/newcluster.go",
		old:  "!now.Before(p.until)",
		new:  "now.IsZero()",
		pkg:  "./internal/daemon", test: "^TestWhichEmptyStartsPause$/^nothing_remains$",
	},
	{
		name: "formation/permit-used-twice",
		file: "internal/daemon/newcluster.go",
		old:  "exists(own) {",
		new:  "!exists(dir) {",
		pkg:  "./internal/daemon", test: "^TestWhichEmptyStartsPause$/^only_the_settings_remain$",
	},
}
