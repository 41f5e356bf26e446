package access

import (
	"context"
	"crypto/x509"
	"net/url"
	"slices"
	"time"

	"github.com/go-dlm/dlm/internal/apiconv"
	"github.com/go-dlm/dlm/internal/certs"
)

// authority is a CA that verifies clients.
type authority struct {
	trusted context.Context // ends when the CA is removed
	remove  context.CancelFunc
}

// authorityID is the same for a CA and its renewal with the same key.
func authorityID(ca *x509.Certificate) string {
	return string(ca.RawSubject) + string(ca.RawSubjectPublicKeyInfo)
}

// SetCAs revokes the certificates of all other CAs, also on open connections. Until
// it is called, every chain that TLS has verified is accepted.
func (a *Authenticator) SetCAs(cas []*x509.Certificate) {
	a.mu.Lock()
	defer a.mu.Unlock()
	previous := a.authorities
	a.authorities = make(map[string]*authority)
	for _, ca := range cas {
		id := authorityID(ca)
		if a.authorities[id] = previous[id]; previous[id] == nil {
			trusted, remove := context.WithCancel(context.Background())
			a.authorities[id] = &authority{trusted, remove}
		}
	}
	for id, ca := range previous {
		if a.authorities[id] == nil {
			ca.remove()
		}
	}
}

// fromCertificate checks the chains again, because a connection can outlive both
// the certificate that opened it and the trust in its CA.
func (a *Authenticator) fromCertificate(chains [][]*x509.Certificate) (*Client, error) {
	leaf := chains[0][0]
	issuer := func(chain []*x509.Certificate) *authority { return a.authorities[authorityID(chain[len(chain)-1])] }
	if a.authorities != nil {
		chains = slices.DeleteFunc(slices.Clone(chains), func(chain []*x509.Certificate) bool { return issuer(chain) == nil })
	}
	if len(chains) == 0 {
		return nil, apiconv.Refusef(apiconv.ErrUnauthenticated, "the CA of the client's %s is no longer trusted", certs.Describe(leaf))
	}
	chain := certs.Longest(chains)
	if err := certs.CheckDates(chain...); err != nil {
		return nil, apiconv.Refusef(apiconv.ErrUnauthenticated, "the client's %v", err)
	}
	names := slices.Concat(apiconv.Map(leaf.URIs, (*url.URL).String), leaf.DNSNames, []string{leaf.Subject.CommonName})
	for _, name := range names {
		if c := a.byCertificate[name]; c != nil {
			caller := *c
			caller.issuer, caller.notAfter = issuer(chain), certs.NotAfter(chain...)
			return &caller, nil
		}
	}
	return nil, apiconv.Refusef(apiconv.ErrUnauthenticated, "no client has any of the certificate names %q", names)
}

// afterCertificateEnds arranges to call f when the client's certificate, if it has one,
// expires or loses its CA.
func (c *Client) afterCertificateEnds(f func()) (stops []func() bool) {
	if c.issuer != nil {
		stops = append(stops, context.AfterFunc(c.issuer.trusted, f))
	}
	if !c.notAfter.IsZero() {
		stops = append(stops, time.AfterFunc(time.Until(c.notAfter.Add(time.Nanosecond)), f).Stop)
	}
	return stops
}
