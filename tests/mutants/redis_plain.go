package main

const (
	acquirePlainFile = "backends/redislock/lua/acquire_plain.lua"
	releasePlainFile = "backends/redislock/lua/release_plain.lua"
)

// redisPlainMutants are bugs in the scripts that serve a batch of Redis locks, and in direct calls.
var redisPlainMutants = []mutant{
	{
		name: "redis/plain-grants-twice-in-a-batch",
		file: "backends/redislock/lua/plain.lua",
		old:  "seen[KEYS[i]] = true",
		new:  "",
		pkg:  "./tests/redislock", test: "^TestPlainScriptsAgree$",
	},
	{
		name: "redis/plain-ignores-readers-and-queue",
		file: acquirePlainFile,
		old:  "if parts then return declined end",
		new:  "",
		pkg:  "./tests/redislock", test: "^TestPlainScriptsAgree$",
	},
	{
		name: "redis/plain-token-falls-with-clock",
		file: acquirePlainFile,
		old:  "highest < now and ",
		new:  "",
		pkg:  "./tests/redislock", test: "^TestPlainScriptsAgree$",
	},
	{
		name: "redis/plain-releases-another-token",
		file: releasePlainFile,
		old:  " or token ~= args[3 + 2 * i]",
		new:  "",
		pkg:  "./tests/redislock", test: "^TestPlainScriptsAgree$",
	},
	{
		name: "redis/plain-runs-cancelled-request",
		file: acquirePlainFile,
		old:  "if cancelledSets > 0 and",
		new:  "if false and",
		pkg:  "./tests/redislock", test: "^TestPlainLateRequests$",
	},
	{
		name: "redis/plain-grants-in-pause",
		file: acquirePlainFile,
		old:  "if paused or ",
		new:  "if ",
		pkg:  "./tests/redislock", test: "^TestPlainInReplicatedGroup$",
	},
	{
		name: "redis/direct-locks-in-another-database",
		file: "backends/redislock/internal/server/direct_conn.go",
		old:  "DB: o.DB, ",
		new:  "",
		pkg:  "./tests/redislock", test: "^TestDirectCalls$",
	},
	{
		name: "redis/direct-request-is-not-cancelled",
		file: "backends/redislock/internal/server/direct.go",
		old:  "r.claimed.Store(true)",
		new:  "",
		pkg:  "./tests/redislock", test: "^TestDirectLateRequest$",
	},
	{
		name: "redis/aborted-grant-of-a-free-key-stays",
		file: "backends/redislock/lua/acquire_free.lua",
		old:  "abortGrant(err, KEYS[1], last, keptUntil)",
		new:  "error(err, 0)",
		pkg:  "./tests/redislock", test: "^TestRevokedCommandLeavesNothingBehind$",
	},
	{
		name: "redis/aborted-permit-stays",
		file: "backends/redislock/lua/acquire.lua",
		old:  "undoGrant(lock, owner)",
		new:  "",
		pkg:  "./tests/redislock", test: "^TestRevokedCommandLeavesNothingBehind$",
	},
	{
		name: "redis/aborted-plain-grant-stays",
		file: "backends/redislock/lua/acquire_plain.lua",
		old:  "abortGrant(err, record, last, keptUntil)",
		new:  "error(err, 0)",
		pkg:  "./tests/redislock", test: "^TestRevokedExpiryLeavesNoConcurrentGrant$",
	},
	{
		name: "redis/aborted-call-removes-an-earlier-grant",
		file: "backends/redislock/lua/acquire_all.lua",
		old:  "renew(lock, lock.sole, ttl)",
		new:  "newOwners[i] = owner",
		pkg:  "./tests/redislock", test: "^TestRevokedExpiryLeavesNoneOfSeveralKeys$",
	},
}
