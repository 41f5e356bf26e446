package main

// credentialMutants are bugs in the validation, reloading and issuing of credentials.
var credentialMutants = []mutant{
	{
		name: "credentials/reload-never-narrows-permissions",
		file: "internal/daemon/access/authenticator.go",
		old:  "!reflect.DeepEqual(c.profile, p)",
		new:  "!reflect.DeepEqual(c.tokenHashes, p.tokenHashes)",
		pkg:  "./internal/daemon/access", test: "^TestReloadAppliesEveryChange$",
	},
	{
		name: "credentials/reload-leaves-calls-open",
		file: "internal/daemon/access/authenticator.go",
		old:  "if a.byName[name] != c {",
		new:  "if a.byName[name] == nil {",
		pkg:  "./internal/daemon/access", test: "^TestReloadAppliesEveryChange$",
	},
	{
		name: "credentials/half-written-file-applied",
		file: "internal/reload/reload.go",
		old:  "f.unsettledPolls < maxUnsettled",
		new:  "f.unsettledPolls < 0",
		pkg:  "./internal/reload", test: "^TestFileThatIsBeingWrittenIsNotApplied$",
	},
	{
		name: "credentials/half-written-bundle-used",
		file: "internal/reload/reload.go",
		old:  "Spec{Paths: paths, Complete: certs.CheckComplete}",
		new:  "Spec{Paths: paths, Complete: func(data []byte) error { return certs.CheckReplacement(data, data) }}",
		pkg:  "./internal/storeurl", test: "^TestTLSFilesAreReadAgain$",
	},
	{
		name: "credentials/removed-client-ca-trusted",
		file: "internal/daemon/access/certificate.go",
		old:  "if a.authorities != nil {",
		new:  "if a.authorities == nil && len(chains) == 0 {",
		pkg:  "./internal/daemon/access", test: "^TestRevokedCertificateEndsOpenConnections$",
	},
	{
		name: "credentials/removed-peer-ca-trusted",
		file: "backends/raftlock/certificates.go",
		old:  "n.port.CloseUntrusted()",
		new:  "continue",
		pkg:  "./backends/raftlock", test: "^TestRemovedCAEndsPeerConnections$",
	},
	{
		name: "credentials/peer-certificate-unchecked",
		file: "internal/daemon/tls.go",
		old:  "chain, err := next.Verify()\n\t\tif err != nil {",
		new:  "chain, err := next.Verify()\n\t\tif chain == nil {",
		pkg:  "./internal/daemon", test: "^TestLoadAndReloadRefuseTheSameFiles$",
	},
	{
		name: "credentials/file-overwritten",
		file: "internal/daemon/clusterdir/commit.go",
		old:  "err == nil && change.mustBeNew",
		new:  "err == nil && false",
		pkg:  "./internal/daemon/clusterdir", test: "^TestRefusedOperationChangesNothing$",
	},
}
