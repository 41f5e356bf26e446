package etcdlock

import (
	"context"
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/doctor"
)

// oldest is the oldest supported version of etcd.
const oldest = "3.4"

// checkVersion refuses a server that is too old. It asks until it has accepted one.
func (b *Backend) checkVersion(ctx context.Context) error {
	if b.version.Load() != nil {
		return nil
	}
	b.transport.reconnect(ctx)
	resp, err := stub{conn: b.transport}.Status(ctx, &pb.StatusRequest{})
	switch err = b.classifyFirst(ctx, err); {
	case hasProblem(err, ProblemPermission):
		return nil // some versions reserve Status for the root role
	case err != nil:
		return err
	case doctor.Older(resp.Version, oldest):
		return problem(ProblemTooOld, nil, "etcd %s, must be %s or later", resp.Version, oldest)
	}
	b.version.Store(&resp.Version)
	return nil
}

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
	if doctor.Older(version, oldest) {
		f.Severity, f.Fix = driver.SeverityCritical, "upgrade to "+oldest+" or later"
		return f
	}
	for _, bug := range serverBugs {
		for _, fixed := range bug.fixed {
			series := fixed[:strings.LastIndexByte(fixed, '.')+1]
			if strings.HasPrefix(version, series) && doctor.Older(version, fixed) {
				f.Detail += "; " + bug.effect
				f.Severity, f.Fix = driver.SeverityWarning, "upgrade to "+fixed+" or later"
			}
		}
	}
	return f
}
