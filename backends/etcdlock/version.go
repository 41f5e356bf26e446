package etcdlock

import (
	"strings"

	"github.com/go-dlm/dlm/driver"
)

// serverBugs are the etcd bugs that affect locks, with the first fixed release of
// each affected series.
var serverBugs = []struct {
	effect string
	fixed  []string
}{
	{"a deposed leader can revoke live leases", []string{"3.4.31", "3.5.13"}},        // etcd-io/etcd#15247
	{"renewing a revoked lease can succeed", []string{"3.4.38", "3.5.23", "3.6.5"}},  // etcd-io/etcd#20590
	{"a paused member can serve stale reads", []string{"3.4.42", "3.5.28", "3.6.9"}}, // etcd-io/etcd#20418
}

// versionFinding rates a server version.
func versionFinding(endpoint, version string) driver.Finding {
	f := driver.Finding{Check: "version", Server: endpoint, Detail: "runs etcd " + version}
	if older(version, oldest) {
		f.Severity, f.Fix = driver.SeverityCritical, "upgrade to "+oldest+" or later"
		return f
	}
	for _, bug := range serverBugs {
		for _, fixed := range bug.fixed {
			series := fixed[:strings.LastIndexByte(fixed, '.')+1]
			if strings.HasPrefix(version, series) && older(version, fixed) {
				f.Detail += "; " + bug.effect
				f.Severity, f.Fix = driver.SeverityWarning, "upgrade to "+fixed+" or later"
			}
		}
	}
	return f
}
