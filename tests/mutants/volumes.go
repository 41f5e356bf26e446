package main

// volumeMutants are bugs that show when the volumes of a Raft cluster are put back or rebuilt.
var volumeMutants = []mutant{
	{
		name: "volumes/counter-stays-at-the-snapshot",
		file: "backends/raftlock/tokens.go",
		old:  "link != nil {",
		new:  "link == nil {",
		pkg:  "./backends/raftlock", test: "^TestTokensRiseAfterVolumesArePutBack$/^one",
	},
	{
		name: "volumes/silent-nodes-do-not-count",
		file: "backends/remotelock/session_cluster.go",
		old:  "if !inUnusedFamily(p, probes) {",
		new:  "if p.node != nil {",
		pkg:  "./backends/remotelock", test: "^TestConflictIsSettledByAMajorityOfAllAddresses$",
	},
}
