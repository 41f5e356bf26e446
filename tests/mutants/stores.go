package main

// storeMutants are bugs in the backends and their scripts.
var storeMutants = []mutant{
	// Redis scripts
	{
		name: "redis/renewal-ignores-token",
		file: "backends/redislock/lua/extend.lua",
		old:  "if not g or g.token ~= tonumber(token) then",
		new:  "if not g then",
		pkg:  "./tests/redislock", test: "^TestExactLeasesSingle$",
	},
	{
		name: "redis/late-renewal-shortens-lease",
		file: "backends/redislock/lua/grants.lua",
		old:  "if now + ttl > g.expires then g.expires",
		new:  "if now + ttl > now then g.expires",
		pkg:  "./tests/redislock", test: "^TestExactLeasesSingle$",
	},
	{
		name: "redis/dead-waiter-gets-whole-ttl",
		file: "backends/redislock/lua/queue.lua",
		old:  "math.min(now + t.ttl, t.expires)",
		new:  "now + t.ttl",
		pkg:  "./tests/redislock", test: "^TestExactLeasesSingle$",
	},
	{
		name: "redis/token-ignores-high-water-mark",
		file: "backends/redislock/lua/mark.lua",
		old:  "math.max(last + 1, highest + 1, now)",
		new:  "math.max(last + 1, now)",
		pkg:  "./tests/redislock", test: "^TestTokensRiseWithoutRecord$",
	},
	{
		name: "redis/script-shared-behind-proxy",
		file: "backends/redislock/internal/server/topology.go",
		old:  "t.Layout == redisclient.Single",
		new:  "t.Layout != redisclient.Sharded",
		pkg:  "./tests/redislock", test: "^TestProxyWithOneServer$",
	},
	{
		name: "redis/shared-grant-not-read-back",
		file: "backends/redislock/internal/server/topology.go",
		old:  "holds = strings.HasSuffix(header, r.Owners[i]) || fields[1] != nil",
		new:  "holds = strings.HasSuffix(header, r.Owners[i]) || fields[1] == nil",
		pkg:  "./tests/redislock", test: "^TestShardsAfterSurvey$",
	},
	{
		name: "redis/new-primary-grants-in-old-term",
		file: "backends/redislock/lua/pause.lua",
		old:  "table.remove(ARGV) ~= term",
		new:  "table.remove(ARGV) == ''",
		pkg:  "./tests/redislock", test: "^TestSafeFailoverPauses$/^new_replication_ID",
	},
	{
		name: "redis/failover-pause-lacks-margin",
		file: "backends/redislock/options.go",
		old:  "Pause: o.MaxTTL + o.MaxTTL/50",
		new:  "Pause: o.MaxTTL",
		pkg:  "./tests/redislock", test: "^TestExactFailoverPause$",
	},
	{
		name: "redis/wait-ignores-majority",
		file: "backends/redislock/internal/server/pipeline.go",
		old:  "max(n, c.Replicas, r.MinAcks)",
		new:  "max(n, c.Replicas)",
		pkg:  "./tests/redislock", test: "^TestSafeFailoverMajority$",
	},

	// Redis quorum
	{
		name: "quorum/minority-wins",
		file: "backends/redislock/internal/quorum/backend.go",
		old:  "len(clients)/2 + 1",
		new:  "len(clients) / 2",
		pkg:  "./backends/redislock/internal/quorum", test: "^TestSecondVoteFails$",
	},
	{
		name: "quorum/forgetful-node-votes",
		file: "backends/redislock/internal/quorum/lua/acquire.lua",
		old:  "if wait > 0 then",
		new:  "if wait < 0 then",
		pkg:  "./tests/redislock", test: "^TestExactQuarantine$",
	},
	{
		name: "quorum/any-owner-renews",
		file: "backends/redislock/internal/quorum/lua/record.lua",
		old:  "return lock.owner == owner and (lock.token",
		new:  "return (lock.token",
		pkg:  "./tests/redislock", test: "^TestExactLeasesQuorum$",
	},

	// PostgreSQL
	{
		name: "pg/renewal-reads-clock-before-waiting",
		file: "backends/pglock/sql/table/extend.sql",
		old:  "clock_timestamp()",
		new:  "statement_timestamp()",
		pkg:  "./tests/pglock", test: "^TestLateCallSeesExpiry$",
	},
	{
		name: "pg/release-ignores-token",
		file: "backends/pglock/sql/table/release.sql",
		old:  "IF p_token <> 0 AND held IS DISTINCT FROM p_token THEN",
		new:  "IF p_token <> 0 AND held IS NULL THEN",
		pkg:  "./tests/pglock", test: "^TestExactLeases$",
	},
	{
		name: "pg/token-repeats",
		file: "backends/pglock/sql/table/keys.sql",
		old:  "greatest(last + 1, least",
		new:  "greatest(last, least",
		pkg:  "./tests/pglock", test: "^TestExactLeases$",
	},
	{
		name: "advisory/request-passes-queue",
		file: "backends/pglock/sql/advisory/acquire.sql",
		old:  "IF NOT blocked THEN",
		new:  "IF true THEN",
		pkg:  "./tests/pglock", test: "^TestAdvisoryHandOver$",
	},
	{
		name: "advisory/lease-counts-from-response",
		file: "backends/pglock/internal/advisory/pipeline.go",
		old:  "p.pending[1:], r.sent",
		new:  "p.pending[1:], time.Now()",
		pkg:  "./backends/pglock/internal/advisory", test: "^TestRenewalIsCappedByTheSession$",
	},

	// Stores with sessions
	{
		name: "etcd/release-ignores-revision",
		file: "backends/etcdlock/release.go",
		old:  "txn{conds: []clientv3.Cmp{createdAt(name, rev)}, then: remove",
		new:  "txn{then: remove",
		pkg:  "./tests/etcdlock", test: "^TestKeyOfTheSameName$",
	},
	{
		name: "etcd/move-shortens-lease",
		file: "backends/etcdlock/session_move.go",
		old:  "to.Remaining(now) < from.Remaining(now)",
		new:  "to.Remaining(now) < 0",
		pkg:  "./tests/etcdlock", test: "^TestMoveNeverShortensGrant$",
	},
	{
		name: "zk/write-counts-before-leader-knows",
		file: "backends/zklock/session_lifetime.go",
		old:  "l.lastWrite().Add(-l.timeout / 4)",
		new:  "l.lastWrite()",
		pkg:  "./backends/zklock", test: "^TestSessionExpiry$",
	},
	{
		name: "zk/grant-after-session-ended",
		file: "backends/zklock/acquire.go",
		old:  "if a.t.node == nil || a.s.ended() {",
		new:  "if a.t.node == nil {",
		pkg:  "./backends/zklock", test: "^TestNothingIsGrantedAfterTheSession$",
	},
	{
		name: "consul/lease-ignores-session-age",
		file: "backends/consullock/session.go",
		old:  "min(s.Remaining(start), limit)",
		new:  "min(s.TTL, limit)",
		pkg:  "./backends/consullock", test: "^TestSessionCountsFromTheRequest$",
	},
	{
		name: "consul/stored-deadline-ignored",
		file: "backends/consullock/session_deadline.go",
		old:  "err == nil && left > 0 &&",
		new:  "err == nil && left < 0 &&",
		pkg:  "./tests/consullock", test: "^TestServerForgetsLockDelay$",
	},
	{
		name: "sessionpool/renewal-counts-from-response",
		file: "internal/backend/sessionpool/renew.go",
		old:  "s.renewed = from",
		new:  "s.renewed = time.Now()",
		pkg:  "./internal/backend/sessionpool", test: "^TestRenewalTiming$",
	},
	{
		name: "tickets/one-permit-too-many",
		file: "internal/backend/tickets/tickets.go",
		old:  "n < first.Limit",
		new:  "n <= first.Limit",
		pkg:  "./internal/backend/tickets", test: "^TestHolders$",
	},

	// SQLite, and the rules that it shares with memory and Raft
	{
		name: "sqlite/late-renewal-shortens-lease",
		file: "backends/sqlitelock/table.go",
		old:  "expires = max(expires, ?3)",
		new:  "expires = ?3",
		pkg:  "./backends/sqlitelock", test: "^TestExpiry$",
	},
	{
		name: "sqlite/renewal-ignores-token",
		file: "backends/sqlitelock/table.go",
		old:  "AND token = ?6 AND",
		new:  "AND token <= ?6 AND",
		pkg:  "./backends/sqlitelock", test: "^TestExtendBatch$",
	},
	{
		name: "lockrules/request-passes-queue",
		file: "internal/backend/lockrules/acquire.go",
		old:  "case !q.waiting && q.holders.admit(&t):",
		new:  "case q.holders.admit(&t):",
		pkg:  "./backends/sqlitelock", test: "^TestTryDoesNotJump$",
	},
	{
		name: "lockrules/dead-waiter-gets-whole-ttl",
		file: "internal/backend/lockrules/queue.go",
		old:  "min(s.after(t.TTL), t.Expires)",
		new:  "s.after(t.TTL)",
		pkg:  "./backends/sqlitelock", test: "^TestDeadWaiters$",
	},
}
