package main

// connectionMutants are bugs that make a renewal wait for a connection, or for needless round trips.
var connectionMutants = []mutant{
	{
		name: "connections/consul-reserve-needs-a-new-connection",
		file: "backends/consullock/open_reserve.go",
		old:  "admitted := r.requests == 0",
		new:  "admitted := false",
		pkg:  "./tests/faulttable",
		test: "^TestFaultTable$/^connections$/^consul$/agent-limit",
	},
	{
		name: "connections/consul-429-counts-as-a-connection",
		file: "backends/consullock/open_reserve.go",
		old:  "status.Code != http.StatusTooManyRequests",
		new:  "status.Code != 0",
		pkg:  "./tests/faulttable",
		test: "^TestFaultTable$/^connections$/^consul$/own-client",
	},
	{
		name: "connections/consul-slow-reads-take-turns",
		file: "backends/consullock/request_overlap.go",
		old:  "AfterFunc(overlapDelay,",
		new:  "AfterFunc(time.Hour,",
		pkg:  "./backends/consullock",
		test: "^TestOverlapIfSlow$",
	},
	{
		name: "connections/postgres-connects-at-the-first-renewal",
		file: "backends/pglock/acquire.go",
		old:  "\tb.conns.openAhead()\n",
		new:  "",
		pkg:  "./tests/faulttable",
		test: "^TestFaultTable$/^connections$/^postgres/pool-and-server",
	},
	{
		name: "connections/postgres-pings-before-a-renewal",
		file: "backends/pglock/extend.go",
		old:  "!b.renewalUnanswered.Swap(true)",
		new:  "false",
		pkg:  "./tests/faulttable",
		test: "^TestFaultTable$/^modes$/^postgres$/delayed/election",
	},
	{
		name: "connections/redis-renewal-waits-for-the-pools",
		file: "internal/redisclient/patience.go",
		old:  "p.spare = true",
		new:  "p.spare = false",
		pkg:  "./tests/faulttable",
		test: "^TestFaultTable$/^connections$/^redis$/pools",
	},
	{
		name: "connections/http1-renewal-needs-a-new-connection",
		file: "backends/remotelock/session_http1.go",
		old:  "renews && p.stepsInFlight.Load() > 0",
		new:  "renews",
		pkg:  "./tests/faulttable",
		test: "^TestFaultTable$/^connections$/^daemon$/http1",
	},
}
