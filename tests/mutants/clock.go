package main

// clockMutants are bugs that end a lease early if a server's clock is set forward or a script stops halfway.
var clockMutants = []mutant{
	{
		name: "clock/latest-is-not-sent",
		file: "internal/backend/serverclock/bound.go",
		old:  "if !b.known {",
		new:  "if !b.stepped {",
		pkg:  "./internal/backend/serverclock", test: "^TestLeaseEndsOnTime$",
	},
	{
		name: "clock/step-is-forgotten",
		file: "internal/backend/serverclock/clock.go",
		old:  "\t\tc.noteStep(now)\n",
		new:  "",
		pkg:  "./internal/backend/serverclock", test: "^TestLeaseEndsOnTime$",
	},
	{
		name: "clock/second-step-replaces-the-first",
		file: "internal/backend/serverclock/clock.go",
		old:  "!c.hasStepped || c.low < c.before",
		new:  "true",
		pkg:  "./internal/backend/serverclock", test: "^TestLeaseEndsOnTime$",
	},
	{
		name: "clock/overtaken-response-counts",
		file: "internal/backend/serverclock/clock.go",
		old:  "c.known && sent < c.replaced && high < c.low",
		new:  "false",
		pkg:  "./internal/backend/serverclock", test: "^TestOvertakenResponse$",
	},
	{
		name: "clock/cas-ignores-steps",
		file: "driver/cas/view.go",
		old:  "!timed && left > 0",
		new:  "!timed && left < 0",
		pkg:  "./driver/cas", test: "^TestStepOfTheStoreClockEndsNoLeaseEarly$",
	},
	{
		name: "clock/redis-ignores-latest",
		file: "backends/redislock/internal/server/lua/clock.lua",
		old:  "math.min(latest, nowDespiteSteps(ttl))",
		new:  "nowDespiteSteps(ttl)",
		pkg:  "./tests/allstores", test: "^TestClockSetForward$/^redis$/^Rivals$",
	},
	{
		name: "clock/redis-ignores-steps",
		file: "backends/redislock/internal/server/lua/clock.lua",
		old:  "return math.min(now, before)",
		new:  "return now",
		pkg:  "./tests/allstores", test: "^TestClockSetForward$/^redis$/^Rivals$",
	},
	{
		name: "clock/redis-record-has-no-margin",
		file: "backends/redislock/lua/record.lua",
		old:  "ttl = ttl + stepMargin",
		new:  "ttl = ttl + 0",
		pkg:  "./tests/allstores", test: "^TestClockSetForward$/^redis$/^ManyKeys$",
	},
	{
		name: "clock/redis-late-renewal-revives",
		file: "backends/redislock/lua/extend.lua",
		old:  "if g.expires <= nowDespiteSteps(g.ttl) then",
		new:  "if false then",
		pkg:  "./tests/redislock", test: "^TestLateRenewalRevivesNothing$",
	},
	{
		name: "clock/redis-trusts-a-denied-expiry",
		file: "backends/redislock/lua/record.lua",
		old:  "  call('HSET', key, 'h', pack(last, expires, keptUntil, parts, ...))\n  error(err, 0)",
		new:  "  error(err, 0)",
		pkg:  "./tests/redislock", test: "^TestRevokedCommandGrantsNothingUnstored$",
	},
	{
		name: "clock/postgres-ignores-the-bound",
		file: "backends/pglock/sql/table/keys.sql",
		old:  "IF k.expires <= least(t, c[1], CASE WHEN k.ttl > c[3] THEN c[2] END) THEN",
		new:  "IF k.expires <= t THEN",
		pkg:  "./tests/allstores", test: "^TestClockSetForward$/^postgres$/^Rivals$",
	},
	{
		name: "clock/postgres-sweeps-held-keys",
		file: "backends/pglock/sql/table/keys.sql",
		old:  "(k.owner IS NULL OR k.expires",
		new:  "(true OR k.expires",
		pkg:  "./tests/allstores", test: "^TestClockSetForward$/^postgres$/^ManyKeys$",
	},
}
