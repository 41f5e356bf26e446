package remotelock

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	dlmv1 "github.com/go-dlm/dlm/api/dlm/v1"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/apiconv"
	"github.com/go-dlm/dlm/internal/certs"
)

// Check implements [driver.Checker]. It reports on each node and on the store.
func (b *Backend) Check(ctx context.Context) ([]driver.Finding, error) {
	if err := b.nodes.check(ctx); err != nil {
		return nil, err
	}
	probes := b.nodes.probeAll(ctx, b.nodes.patience(), b.nodes.patience())
	closeExcept(probes, nil)
	slices.SortFunc(probes, func(p, q probe) int { return cmp.Compare(p.addr, q.addr) })
	findings := apiconv.Map(withoutUnusedLoopback(probes), b.checkNode)
	if err := checkOneCluster(probes); err != nil {
		findings = append(findings, driver.Finding{
			Check: "cluster", Severity: driver.SeverityCritical, Detail: err.Error(), Fix: "List only the nodes of one cluster.",
		})
	}
	findings = slices.Concat(findings, b.checkCertificates(probes), b.checkStore(ctx))
	return findings, b.nodes.check(ctx)
}

// withoutUnusedLoopback ignores the IP version of localhost that a node does not listen on.
func withoutUnusedLoopback(probes []probe) []probe {
	return slices.DeleteFunc(slices.Clone(probes), func(p probe) bool {
		port, ok := strings.CutPrefix(p.addr, "[::1]:")
		return ok && p.err != nil && slices.ContainsFunc(probes, func(q probe) bool { return q.addr == "127.0.0.1:"+port })
	})
}

func (b *Backend) checkNode(p probe) driver.Finding {
	f := driver.Finding{Check: "daemon", Server: p.addr, Severity: driver.SeverityWarning}
	if p.err != nil {
		f.Detail, f.Fix = p.err.Error(), "Start the node, or remove it from the endpoints."
		if errors.As(p.err, new(*certs.DateError)) {
			f.Severity, f.Fix = driver.SeverityCritical, certs.RenewalAdvice
		}
		return f
	}
	addr, _ := netip.ParseAddrPort(p.addr)
	switch props := apiconv.DecodeProperties(p.node.info.Properties); {
	case !p.node.info.Available:
		f.Detail, f.Fix = "The node has no leader, refuses to grant locks or is shutting down.", "Run dlm cluster status."
	case props.LivenessWindow != b.props.LivenessWindow:
		f.Detail = fmt.Sprintf("The liveness window is %v here and %v on another node.", props.LivenessWindow, b.props.LivenessWindow)
		f.Fix = "Give all nodes the same liveness window."
	case b.nodes.opts.TLSSource == nil && !addr.Addr().IsLoopback():
		f.Detail, f.Fix = "The connection is not encrypted.", "Set tls-cert and tls-key on the server, and use dlms://."
	default:
		f.Severity, f.Detail = driver.SeverityOK, fmt.Sprintf("The node serves %s to client %q.", props.Name, p.node.info.Client)
	}
	return f
}

func (b *Backend) checkStore(ctx context.Context) []driver.Finding {
	res, err := read(ctx, b, func(n *node) (*dlmv1.CheckResponse, error) { return n.steps.Check(ctx, &dlmv1.CheckRequest{}) })
	switch {
	case errors.Is(err, ErrPermissionDenied), errors.Is(err, ErrRateLimited):
		return []driver.Finding{{Check: "store", Severity: driver.SeverityUnknown, Detail: err.Error()}}
	case err != nil:
		return []driver.Finding{{Check: "store", Severity: driver.SeverityCritical, Detail: err.Error(), Fix: "See the daemon's log."}}
	}
	return apiconv.Map(res.Findings, apiconv.DecodeFinding)
}
