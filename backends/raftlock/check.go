package raftlock

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"slices"
	"time"

	"github.com/go-dlm/dlm/backends/raftlock/internal/formation"
	"github.com/go-dlm/dlm/backends/raftlock/internal/link"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/certs"
)

// lagWarning is the number of entries by which a healthy member may trail.
const lagWarning = 1000

// Check implements [driver.Checker]. It reports on the leader, fault tolerance,
// each member, peer security and capacity.
func (b *Backend) Check(ctx context.Context) ([]driver.Finding, error) {
	if err := cmp.Or(context.Cause(b.open), ctx.Err()); err != nil {
		return nil, err
	}
	n := b.node
	findings := append(n.checkPeerList(ctx), n.checkLeader(ctx))
	members := n.probeAll(ctx, n.members())
	findings = append(findings, checkQuorum(members))
	for _, m := range members {
		findings = append(findings, n.checkMember(m, newestApplied(members)))
	}
	n.blameCertificates(findings, members)
	findings = append(findings, n.memberFindings(ctx, members)...)
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	return append(n.dropOutdated(findings), n.checkPeerSecurity(), n.checkCapacity()), nil
}

// checkPeerList reports a refusal, or else the listed peers of other clusters.
func (n *Node) checkPeerList(ctx context.Context) []driver.Finding {
	if r := n.awaitVerdict(ctx); r != nil {
		return []driver.Finding{refusalFinding(n.self.Name, r)}
	}
	responses := responsesOf(n.probeAll(ctx, atAddresses(n.cfg.Peers)))
	return consult(n, func(m formation.Moment) (findings []driver.Finding) {
		for _, p := range m.ForeignPeers(responses) {
			findings = append(findings, driver.Finding{
				Check: "membership", Server: n.self.Name, Severity: driver.SeverityWarning,
				Detail: m.DescribeForeign(p), Fix: m.AdviceOnForeign(p.Report),
			})
		}
		return findings
	})
}

func refusalFinding(node string, r *refusal) driver.Finding {
	return driver.Finding{Check: "membership", Server: node, Severity: driver.SeverityCritical, Detail: r.Problem(), Fix: r.Cause.Fix()}
}

// dropOutdated removes the findings about a membership from which the node is excluded.
func (n *Node) dropOutdated(findings []driver.Finding) []driver.Finding {
	r := n.currentRefusal()
	if !r.Excluded() {
		return findings
	}
	current := slices.DeleteFunc(findings, func(f driver.Finding) bool {
		return slices.Contains([]string{"membership", "leader", "quorum", "member"}, f.Check)
	})
	return append([]driver.Finding{refusalFinding(n.self.Name, r)}, current...)
}

func (n *Node) checkLeader(ctx context.Context) driver.Finding {
	ctx, cancel := context.WithTimeout(ctx, n.cfg.stallTimeout())
	defer cancel()
	if _, err := n.forward(ctx, link.Request{}); err != nil {
		return driver.Finding{
			Check: "leader", Severity: driver.SeverityCritical, Detail: err.Error(),
			Fix: "start a majority of the nodes, and check that they can reach each other's peer ports",
		}
	}
	leader, _ := n.leader()
	return driver.Finding{Check: "leader", Server: leader.Name, Detail: "the leader commits entries"}
}

func checkQuorum(members []probed) driver.Finding {
	reachable, voters := countVoters(members)
	f := driver.Finding{Check: "quorum", Detail: fmt.Sprintf("%d of %d voters are reachable", reachable, voters)}
	switch majority := voters/2 + 1; {
	case reachable < majority:
		f.Severity, f.Fix = driver.SeverityCritical, "start the missing nodes, or restore a backup into a new cluster"
	case reachable == majority:
		f.Detail += ", so one failure stops the cluster"
		f.Severity, f.Fix = driver.SeverityWarning, "keep three or five nodes running"
	}
	return f
}

func (n *Node) checkMember(m probed, newest uint64) driver.Finding {
	f := driver.Finding{Check: "member", Server: m.Name, Severity: driver.SeverityWarning}
	switch lag := newest - m.info.Applied; {
	case m.err != nil:
		f.Detail, f.Fix = "unreachable: "+m.err.Error(), "start the node, or remove it from the cluster"
		if _, known := n.leader(); !known {
			f.Fix = "start the node; removing it needs a leader"
		}
	case !m.Voter || lag > lagWarning:
		f.Detail, f.Fix = fmt.Sprintf("catching up, %d entries behind", lag), "if this lasts, check the node's disk and network"
	case m.info.Limits != n.cfg.limits():
		f.Detail = "its limits differ from those of " + n.self.Name
		f.Fix = "give all nodes the same maximum TTL, locks and waiters"
	default:
		f.Severity, f.Detail = driver.SeverityOK, "votes and is up to date"
	}
	return f
}

func (n *Node) checkPeerSecurity() driver.Finding {
	f := driver.Finding{Check: "peer security", Server: n.self.Name}
	if n.cfg.Listener == nil {
		f.Detail = "the node has no peer port"
		return f
	}
	switch host, _, _ := splitAddr(n.cfg.Listener.Addr().String()); {
	case n.cfg.TLS != nil:
		f.Detail = "peers use mutual TLS"
		if _, err := n.cfg.TLS.Verify(); err != nil {
			f.Severity, f.Detail, f.Fix = driver.SeverityCritical, err.Error(), certs.RenewalAdvice
		}
	case net.ParseIP(host).IsLoopback():
		f.Detail = "the peer port listens on loopback only"
	default:
		f.Severity, f.Fix = driver.SeverityWarning, "configure peer TLS"
		f.Detail = "whoever can connect to the peer port controls the cluster"
	}
	return f
}

func (n *Node) checkCapacity() driver.Finding {
	s := n.fsm.stats()
	f := driver.Finding{
		Check:  "capacity",
		Detail: fmt.Sprintf("%d of %d locks and %d of %d waiters are in use", s.Locks, n.cfg.MaxLocks, s.Waiters, n.cfg.MaxWaiters),
	}
	nearlyFull := func(used, limit int) bool { return used >= limit-limit/10 }
	switch {
	case s.Paused > 0:
		f.Detail = fmt.Sprintf("grants are paused for another %v, while an earlier cluster's leases run out", s.Paused.Round(time.Second))
		f.Severity, f.Fix = driver.SeverityCritical, "wait; "+endPauseAdvice
	case nearlyFull(s.Locks, n.cfg.MaxLocks) || nearlyFull(s.Waiters, n.cfg.MaxWaiters):
		f.Severity, f.Fix = driver.SeverityWarning, "raise the limits on all nodes, or find the client that uses them up"
	}
	return f
}
