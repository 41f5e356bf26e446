package raftlock

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/certs"
	"github.com/go-dlm/dlm/internal/reload"
)

// actionFindings asks a node for the findings about itself. It needs no leader.
const actionFindings action = "findings"

// certificateError is a connection that failed for the certificate of either end.
type certificateError struct {
	cause string
	err   error
	at    time.Time
}

func (e *certificateError) Error() string { return e.cause }

func (e *certificateError) Unwrap() error { return e.err }

// explainHandshake names the certificate that made a dial fail, if one did.
func (n *Node) explainHandshake(to endpoint, err error) error {
	op, _ := errors.AsType[*net.OpError](err)
	if err == nil || n.cfg.TLS == nil || op != nil && op.Op == "dial" {
		return err
	}
	failure := &certificateError{err: err, at: time.Now()}
	untrusted, _ := errors.AsType[*tls.CertificateVerificationError](err)
	if _, own := n.cfg.TLS.Verify(); own != nil {
		failure.cause = n.describeOwn(own)
	} else if dates := certs.DateErrorOf(err, n.cfg.TLS.roots()); dates != nil {
		failure.cause = fmt.Sprintf("peer %s: %v", to.Addr, dates)
	} else if untrusted != nil {
		failure.cause = fmt.Sprintf("peer %s: %s is not trusted: %v", to.Addr, certs.Describe(untrusted.UnverifiedCertificates[0]), untrusted.Err)
	} else if op != nil && op.Op == "remote error" && strings.Contains(op.Err.Error(), "certificate") { // a TLS alert
		failure.cause = fmt.Sprintf("peer %s refused the certificate of %s: %v", to.Addr, n.self.Name, op.Err)
	} else {
		return err
	}
	n.certificateErr.Store(failure)
	return failure
}

func (n *Node) describeOwn(err error) string {
	return fmt.Sprintf("node %s cannot authenticate to peers: %v", n.self.Name, err)
}

// certificateProblem returns what certificate keeps this node from its peers, or "".
func (n *Node) certificateProblem() string {
	if last := n.certificateErr.Load(); last != nil && time.Since(last.at) < n.cfg.electionWait() {
		return last.cause // a node without a leader keeps dialling
	}
	if n.cfg.TLS != nil {
		if _, err := n.cfg.TLS.Verify(); err != nil {
			return n.describeOwn(err)
		}
	}
	return ""
}

// closeUntrusted ends connections whose CA has been removed. Those of an expired
// certificate stay open: they may be all that keeps the cluster running.
func (n *Node) closeUntrusted() {
	for n.cfg.TLS != nil && n.cfg.TLS.CASource != nil && sleep(n.ctx, reload.Interval) {
		n.port.CloseUntrusted()
	}
}

// ownFindings reports what only this node can know about itself.
func (n *Node) ownFindings() (findings []driver.Finding) {
	if n.cfg.TLS != nil {
		const check = "peer certificate"
		if chain, err := n.cfg.TLS.Verify(); err != nil {
			findings = append(findings, driver.Finding{Check: check, Severity: driver.SeverityCritical, Detail: err.Error(), Fix: certs.RenewalAdvice})
		} else {
			findings = append(findings, certs.Finding(check, "", certs.RenewalAdvice, chain...))
		}
	}
	if n.cfg.Findings != nil {
		findings = append(findings, n.cfg.Findings()...)
	}
	for i := range findings {
		findings[i].Server = n.self.Name
	}
	return findings
}

// memberFindings collects the findings of this node and of all reachable members.
func (n *Node) memberFindings(ctx context.Context, members []probed) []driver.Finding {
	ctx, cancel := context.WithTimeout(ctx, n.cfg.probeTimeout())
	defer cancel()
	findings := make([][]driver.Finding, len(members))
	var requests sync.WaitGroup
	for i, m := range members {
		if m.err != nil || m.ID == n.self.ID || !m.info.HasFindings {
			continue
		}
		requests.Go(func() {
			info, err := n.control(ctx, m.Endpoint, controlRequest{Action: actionFindings})
			if findings[i] = info.Findings; err != nil {
				findings[i] = []driver.Finding{{Check: "certificates", Server: m.Name, Severity: driver.SeverityUnknown, Detail: err.Error()}}
			}
		})
	}
	requests.Wait()
	return append(n.ownFindings(), slices.Concat(findings...)...)
}

// blameCertificates corrects the advice for nodes that run but cannot authenticate.
// Their data is intact, so removing them or restoring a backup would only do harm.
func (n *Node) blameCertificates(findings []driver.Finding, members []probed) {
	refused := make(map[string]bool)
	for _, m := range members {
		if errors.As(m.err, new(*certificateError)) {
			refused[m.Name] = true
		}
	}
	anyRefused := len(refused) > 0 || n.certificateProblem() != ""
	for i, f := range findings {
		if f.Fix != "" && (f.Check == "member" && refused[f.Server] || (f.Check == "leader" || f.Check == "quorum") && anyRefused) {
			findings[i].Fix = certs.RenewalAdvice
		}
	}
}
