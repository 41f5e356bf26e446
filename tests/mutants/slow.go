package main

// slowMutants are bugs that let one slow party hurt the others.
var slowMutants = []mutant{
	{
		name: "slow/leader-stays",
		file: "backends/raftlock/internal/engine/disk.go",
		old:  "l.slowSum += l.last",
		new:  "l.slowSum = l.last",
		pkg:  "./backends/raftlock", test: "^TestSlowLeaderIsReplaced$/^3s",
	},
	{
		name: "slow/unsent-entries-count-as-stored",
		file: "backends/raftlock/internal/engine/replication.go",
		old:  "req.Entries = req.Entries[:sent]",
		new:  "resp.LastLog = 0",
		pkg:  "./backends/raftlock/internal/engine", test: "^TestOnlyStoredPiecesAreAcknowledged$",
	},
	{
		name: "slow/silent-peer-is-excused",
		file: "backends/raftlock/internal/engine/patience.go",
		old:  "inTransit && time.Since(last) < timing.Heartbeat {\n\t\treturn last, true",
		new:  "inTransit && !last.IsZero() {\n\t\treturn time.Now(), true",
		pkg:  "./backends/raftlock/internal/engine", test: "^TestSilentPeerFailsALargeRequestInTime$",
	},
	{
		name: "slow/revived-ticket-hides-deadlock",
		file: "internal/backend/memtable/graph.go",
		old:  "first().bound > r.ID {",
		new:  "first().bound == math.MaxInt64 {",
		pkg:  "./internal/backend/memtable", test: "^TestGraphAgreesWithScans$",
	},
	{
		name: "slow/stuck-renewals-keep-their-slots",
		file: "internal/daemon/server/budget.go",
		old:  "holding: newPool(0)",
		new:  "holding: newPool(stallGrace)",
		pkg:  "./internal/daemon/server", test: "^TestStuckCallerCostsNoLock$/^unsent_Batch$",
	},
	{
		name: "slow/renewals-of-many-connections-are-refused",
		file: "internal/daemon/server/guard.go",
		old:  "limit += int(s.connections.Load())",
		new:  "",
		pkg:  "./internal/daemon/server", test: "^TestEachConnectionMayWaitForARenewal$",
	},
	{
		name: "slow/waiter-sleeps-through-its-turn",
		file: "wait.go",
		old:  "if a.notified {",
		new:  "if true {",
		pkg:  ".", test: "^TestNotificationEndsAWaitersBackoff$",
	},
	{
		name: "slow/kubernetes-listings-pile-up",
		file: "backends/kubelock/list.go",
		old:  "time.AfterFunc(listOverrun,",
		new:  "time.AfterFunc(0*listOverrun,",
		pkg:  "./backends/kubelock", test: "^TestSlowListingsDoNotPileUp$",
	},
	{
		name: "slow/short-session-is-renewed-late",
		file: "internal/lease/renewal.go",
		old:  "return left / 6",
		new:  "return left / 3",
		pkg:  ".", test: "^TestShortSessionSurvivesAStallAtAnyMoment$",
	},
	{
		name: "slow/release-ignores-slow-renewals",
		file: "renewer_overdue.go",
		old:  "r.m.timeouts.recordRenewal(b.sent, now)",
		new:  "",
		pkg:  ".", test: "^TestSlowRenewalsLengthenOtherCalls$",
	},
	{
		name: "slow/etcd-withdrawals-read-at-once",
		file: "backends/etcdlock/release.go",
		old:  `b.purges.Take(ctx, "reads")`,
		new:  `b.purges.Take(ctx, key)`,
		pkg:  "./tests/etcdlock", test: "^TestWithdrawalsTakeTurns$",
	},
	{
		name: "slow/etcd-retries-poll",
		file: "backends/etcdlock/acquire_create.go",
		old:  "if a.rev != list[i].rev {",
		new:  "if true {",
		pkg:  "./tests/etcdlock", test: "^TestRetryAfterLostResponseDoesNotPoll$",
	},
}
