package peer

import (
	"crypto/tls"
	"crypto/x509"
	"maps"
	"net"

	"github.com/go-dlm/dlm/internal/certs"
)

// secure adds TLS to a new connection, unless the port has none.
func (p *Port) secure(c *conn, side func(net.Conn, *tls.Config) *tls.Conn) {
	if p.cfg.TLS == nil {
		return
	}
	config := p.cfg.TLS()
	if config == nil {
		return
	}
	config = config.Clone()
	verify := config.VerifyConnection
	config.VerifyConnection = func(s tls.ConnectionState) error {
		p.noteChains(c, s.VerifiedChains)
		if verify == nil {
			return nil
		}
		return verify(s)
	}
	c.Conn = side(c.raw, config)
}

func (p *Port) noteChains(c *conn, chains [][]*x509.Certificate) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if _, open := p.conns[c.raw]; open {
		p.conns[c.raw] = chains
	}
}

// CloseUntrusted closes the connections that the current CAs would not verify. The
// port must use TLS.
func (p *Port) CloseUntrusted() {
	p.mu.Lock()
	conns := maps.Clone(p.conns)
	p.mu.Unlock()
	roots := p.cfg.TLS().RootCAs // no older than those of any handshake above
	for raw, chains := range conns {
		if len(chains) > 0 && !certs.Anchored(chains, roots) {
			raw.Close()
		}
	}
}
