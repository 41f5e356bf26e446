package remotelock

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/certs"
)

// ownChain returns the client's certificate and its intermediates, or nil if it has
// none or chooses among several.
func ownChain(config *tls.Config) []*x509.Certificate {
	if config == nil || len(config.Certificates) != 1 {
		return nil
	}
	chain, _ := certs.Chain(&config.Certificates[0]) // the handshake reports a malformed one
	return chain
}

// explainDial names a certificate of the server's chain that is not valid now.
func explainDial(err error, config *tls.Config) error {
	if config == nil {
		return err
	}
	if dates := certs.DateErrorOf(err, config.RootCAs); dates != nil {
		return &serverDateError{dates, err}
	}
	return err
}

type serverDateError struct {
	dates     *certs.DateError
	handshake error
}

func (e *serverDateError) Error() string { return fmt.Sprintf("the server's %v", e.dates) }

func (e *serverDateError) Unwrap() []error { return []error{e.dates, e.handshake} }

// checkCertificates reports on the client's certificate, and on the chains of the
// servers that need attention. Only a client knows their CAs, or a proxy's certificate.
func (b *Backend) checkCertificates(probes []probe) (findings []driver.Finding) {
	if b.nodes.opts.TLSSource == nil {
		return nil
	}
	if chain := ownChain(b.nodes.opts.TLSSource()); chain != nil {
		findings = append(findings, certs.Finding("client certificate", "", "replace the client's certificate and key; no restart is needed", chain...))
	}
	for _, p := range probes {
		if p.err != nil || p.node.chain.Load() == nil {
			continue
		}
		if f := certs.Finding("server certificate", p.addr, certs.RenewalAdvice, *p.node.chain.Load()...); f.Severity != driver.SeverityOK {
			findings = append(findings, f)
		}
	}
	return findings
}

// noteChain records the server's verified chain, once.
func (n *node) noteChain(state *tls.ConnectionState) {
	if state != nil && len(state.VerifiedChains) > 0 && n.chain.Load() == nil {
		n.chain.Store(new(certs.Longest(state.VerifiedChains)))
	}
}
