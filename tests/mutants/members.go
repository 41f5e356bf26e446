package main

// memberMutants are bugs in how Raft nodes find, admit and distrust each other.
var memberMutants = []mutant{
	{
		name: "members/lone-node-ignores-foreign-peer",
		file: "backends/raftlock/split.go",
		old:  "peers := n.listedPeers(responses)",
		new:  "peers := n.listedPeers(nil)",
		pkg:  "./backends/raftlock", test: "^TestSplitClusterGrantsNothing$/^all_ran_alone$",
	},
	{
		name: "members/silent-peer-trusted",
		file: "backends/raftlock/split.go",
		old:  "isMember || n.history.wasPeer(p.Addr)",
		new:  "isMember || p.err != nil",
		pkg:  "./backends/raftlock", test: "^TestSplitClusterGrantsNothing$/^the_peers_are_down$",
	},
	{
		name: "members/grows-out-of-a-split",
		file: "backends/raftlock/split.go",
		old:  "r != nil && !r.mayGrow",
		new:  "r != nil && r.conflict",
		pkg:  "./backends/raftlock", test: "^TestSplitClusterGrantsNothing$/^a_new_node_comes_before",
	},
	{
		name: "members/wiped-member-starts-a-cluster",
		file: "backends/raftlock/split.go",
		old:  "n.cfg.standalone() && time.Since(n.startedAt) < n.cfg.stallTimeout()",
		new:  "n.cfg.standalone() && time.Since(n.startedAt) < 0",
		pkg:  "./backends/raftlock", test: "^TestWipedMemberCreatesNoCluster$",
	},
	{
		name: "members/merge-forgets-leases",
		file: "backends/raftlock/merge.go",
		old:  "time.Now().Add(r.Lease)",
		new:  "time.Now().Add(r.Lease / 2)",
		pkg:  "./backends/raftlock", test: "^TestMergeKeepsLeasesAndTokens$/^without_waiting",
	},
	{
		name: "members/merge-forgets-tokens",
		file: "backends/raftlock/merge.go",
		old:  "h.Token = max(h.Token, r.Token)",
		new:  "h.Token = min(h.Token, r.Token)",
		pkg:  "./backends/raftlock", test: "^TestMergeKeepsLeasesAndTokens$/^with_tokens_ahead",
	},
	{
		name: "members/move-suspends-needed-follower",
		file: "backends/raftlock/readdress.go",
		old:  "if _, err := n.forward(ctx, link.Request{}); err != nil {",
		new:  "if _, err := (link.Request{}), ctx.Err(); err != nil {",
		pkg:  "./backends/raftlock", test: "^TestMovedFollowerIsNeededForTheMajority$",
	},
	{
		name: "members/copy-votes",
		file: "backends/raftlock/discovery.go",
		old:  "n.isCopy.Store(true)",
		new:  "n.isCopy.Store(false)",
		pkg:  "./backends/raftlock", test: "^TestCopyOfADataDirectoryStaysOut$/^at_its_own",
	},
	{
		name: "members/removed-node-raises-term",
		file: "backends/raftlock/inbound.go",
		old:  "!behind && len(voters) > 0",
		new:  "behind || len(voters) > 0",
		pkg:  "./backends/raftlock", test: "^TestRemovedNodeCannotRaiseTheTerm$",
	},
}
