package main

// formationMutants are bugs in when a Raft cluster is created, and when it may grant.
var formationMutants = []mutant{
	{
		name: "formation/empty-cluster-grants-at-once",
		file: "backends/raftlock/internal/formation/record.go",
		old:  "pause = m.Limits.TTL",
		new:  "pause = 0",
		pkg:  "./backends/raftlock/internal/formation", test: "^TestRightSettingsNeverGiveTwoHolders$/^1$",
	},
	{
		name: "formation/larger-cluster-stops-for-one-node",
		file: "backends/raftlock/internal/formation/verdict.go",
		old:  "m.alone() || works(p.Report, responses) && slices",
		new:  "m.alone() || slices",
		pkg:  "./backends/raftlock", test: "^TestSplitClusterGrantsNothing$/^a_member_lists_a_lone_node$",
	},
	{
		name: "formation/lone-node-forgets-its-rival",
		file: "backends/raftlock/internal/formation/rivals.go",
		old:  "max(origin.GrantDelay, r.remaining(m.now, m.now))",
		new:  "min(origin.GrantDelay, r.remaining(m.now, m.now))",
		pkg:  "./backends/raftlock/internal/formation", test: "^TestEveryOrderOfMistakes$/^2$",
	},
	{
		name: "formation/lone-node-taken-for-shrunk",
		file: "backends/raftlock/internal/formation/record.go",
		old:  "p.Unrecorded && p.CompactedAddr == m.Self.Addr",
		new:  "p.Unrecorded",
		pkg:  "./backends/raftlock", test: "^TestShrinkUnderAnOlderReleaseIsRecovered$/^ran_alone$",
	},
	{
		name: "formation/joining-node-bypasses-its-leader",
		file: "backends/raftlock/internal/formation/verdict.go",
		old:  "len(m.voters()) > 1",
		new:  "len(m.voters()) > 0",
		pkg:  "./backends/raftlock", test: "^TestSplitClusterGrantsNothing$/^a_node_is_added_to_a_lone_one",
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
