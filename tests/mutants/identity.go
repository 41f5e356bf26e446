package main

// identityMutants are bugs in the checks of which server, database or file a request reaches.
var identityMutants = []mutant{
	{
		name: "stores/different-clusters-pass",
		file: "internal/backend/onestore/onestore.go",
		old:  "case ids[i] != ids[first]:",
		new:  "case ids[i] != ids[i]:",
		pkg:  "./internal/backend/onestore", test: "^TestCheck$",
	},
	{
		name: "etcd/cluster-is-checked-only-once",
		file: "backends/etcdlock/transport_members.go",
		old:  "if id == t.clusterID.Load() || len(",
		new:  "if t.clusterID.Load() != 0 || len(",
		pkg:  "./tests/etcdlock", test: "^TestEndpointThatAppearsLater$/^other_cluster$",
	},
	{
		name: "etcd/silent-endpoint-passes-the-comparison",
		file: "backends/etcdlock/transport_members.go",
		old:  "append(t.client.Endpoints(), responder)",
		new:  "t.client.Endpoints()",
		pkg:  "./tests/etcdlock", test: "^TestEndpointThatAppearsLater$/^silent_at_the_comparison$",
	},
	{
		name: "redis/select-goes-unnoticed",
		file: "internal/redisclient/database.go",
		old:  "if db != own {",
		new:  "if db == own {",
		pkg:  "./tests/redislock", test: "^TestSelectOnTheSharedClient$/^pipeline$/^later$",
	},
	{
		name: "redis/select-before-the-manager-goes-unnoticed",
		file: "internal/redisclient/database.go",
		old:  "w.Late = Connections(client) > 0",
		new:  "w.Late = false",
		pkg:  "./tests/redislock", test: "^TestSelectOnTheSharedClient$/^pipeline$/^before_the_manager$",
	},
	{
		name: "redis/reply-from-another-database-counts",
		file: "backends/redislock/internal/server/database.go",
		old:  "return errStrayed",
		new:  "return nil",
		pkg:  "./tests/redislock", test: "^TestFirstSelectOvertakesARequest$",
	},
	{
		name: "quorum/later-subscription-starts-no-quarantine",
		file: "backends/redislock/internal/quorum/watch.go",
		old:  "if isRetry || listenedBefore {",
		new:  "if isRetry && listenedBefore {",
		pkg:  "./tests/redislock", test: "^TestQuorumQuarantineStartsWithASubscription$",
	},
	{
		name: "quorum/one-server-counts-twice",
		file: "backends/redislock/internal/quorum/round_instances.go",
		old:  "first != n.index {",
		new:  "first == nil {",
		pkg:  "./tests/redislock", test: "^TestQuorumCountsEachServerOnce$",
	},
	{
		name: "postgres/grant-commits-asynchronously",
		file: "backends/pglock/statements_session.go",
		old:  "WHEN 'off' THEN",
		new:  "WHEN 'never' THEN",
		pkg:  "./tests/pglock", test: "^TestGrantIsDurableInALaxSession$",
	},
	{
		name: "sqlite/restore-repeats-tokens",
		file: "backends/sqlitelock/tokens.go",
		old:  "max(t.counter+1, clockToken())",
		new:  "t.counter + 1",
		pkg:  "./backends/sqlitelock", test: "^TestTokensRiseAfterARestore$",
	},
	{
		name: "sqlite/file-is-mounted-without-its-log",
		file: "internal/sqlitefile/file.go",
		old:  "case isMountPoint(path):",
		new:  "case isMountPoint(path) && false:",
		pkg:  "./backends/sqlitelock", test: "^TestOtherPathsToOneFile$",
	},
}
