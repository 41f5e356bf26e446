package main

// daemonMutants are bugs in the daemon's authentication and authorisation, and in
// the validity that it reports.
var daemonMutants = []mutant{
	{
		name: "daemon/data-dir-not-expanded",
		file: "internal/daemon/datadir.go",
		old:  "return filepath.Abs(dir)",
		new:  "return filepath.Abs(written)",
		pkg:  "./internal/daemon", test: "^TestRestartFindsItsDataOrRefuses$",
	},
	{
		name: "daemon/literal-tilde-abandoned",
		file: "internal/daemon/datadir.go",
		old:  "dir != written && holdsNode(written)",
		new:  "dir == written && holdsNode(written)",
		pkg:  "./internal/daemon", test: "^TestRestartFindsItsDataOrRefuses$",
	},
	{
		name: "daemon/moved-data-dir-accepted",
		file: "internal/daemon/datadir.go",
		old:  "earlier := c.location.earlier()",
		new:  "var earlier []string",
		pkg:  "./internal/daemon", test: "^TestRestartFindsItsDataOrRefuses$",
	},
	{
		name: "daemon/rebinding-through-a-proxy",
		file: "internal/daemon/server/origin.go",
		old:  `"://"); origin != ""`,
		new:  `"://"); origin == "*"`,
		pkg:  "./internal/daemon/server", test: "^TestWebPagesAreRefusedBehindAProxy$",
	},
	{
		name: "daemon/deadline-only-for-the-last-process",
		file: "backends/remotelock/session_clock.go",
		old:  "return instants[0], instants[1:]",
		new:  "return instants[0], nil",
		pkg:  "./backends/remotelock", test: "^TestDeadlineHoldsOnEveryKnownProcess$",
	},
	{
		name: "daemon/prefix-matches-anywhere",
		file: "internal/policy/policy.go",
		old:  "strings.HasPrefix(key, prefix)",
		new:  "strings.Contains(key, prefix)",
		pkg:  "./internal/policy", test: "^TestCheckPrefix$",
	},
	{
		name: "daemon/list-ignores-prefixes",
		file: "internal/daemon/access/client.go",
		old:  "strings.HasPrefix(prefix, own)",
		new:  "strings.Contains(prefix, own)",
		pkg:  "./internal/daemon/server", test: "^TestPrefixes$",
	},
	{
		name: "daemon/force-needs-only-acquire",
		file: "internal/daemon/server/store_inspect.go",
		old:  "client.Authorize(access.Force, key)",
		new:  "client.Authorize(access.Acquire, key)",
		pkg:  "./internal/daemon/server", test: "^TestPermissions$",
	},
	{
		name: "daemon/owner-not-bound-to-client",
		file: "internal/daemon/access/client.go",
		old:  `{ return name + "@" + c.Name }`,
		new:  "{ return name }",
		pkg:  "./internal/daemon/server", test: "^TestClientCannotActAsAnother$",
	},
	{
		name: "daemon/expired-certificate-accepted",
		file: "internal/certs/expiry.go",
		old:  "now.After(cert.NotAfter)",
		new:  "now.After(cert.NotAfter.Add(time.Second))",
		pkg:  "./internal/daemon/access", test: "^TestCertificateExpiresOnAnOpenConnection$",
	},
	{
		name: "daemon/validity-from-response",
		file: "internal/daemon/server/lock_service.go",
		old:  "a.attempted.Sub(arrived)",
		new:  "time.Since(arrived)",
		pkg:  "./internal/daemon/server", test: "^TestValidity",
	},
	{
		name: "daemon/history-ignores-prefixes",
		file: "internal/daemon/server/history_service.go",
		old:  "return q, client.Authorize(access.Read, q.Key)",
		new:  "return q, nil",
		pkg:  "./internal/daemon/server", test: "^TestHistoryIsScopedToTheClient$",
	},
	{
		name: "daemon/report-downgrades-the-lock",
		file: "backends/raftlock/internal/state/holds.go",
		old:  "Op{Kind: Downgrade, After: h.Token,",
		new:  "Op{Kind: Downgrade, Token: h.Token, After: h.Token,",
		pkg:  "./backends/raftlock/internal/state", test: "^TestRecordingChangesNoResult$",
	},
}
