// Package certstest issues certificates for tests.
package certstest

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"testing"
	"time"

	"github.com/go-dlm/dlm/internal/certs"
)

// Year is the default age and remaining life of a certificate.
const Year = 365 * 24 * time.Hour

// Cert is a certificate with its key.
type Cert struct {
	*x509.Certificate
	tb    testing.TB
	key   ed25519.PrivateKey
	chain []*x509.Certificate // without the root
}

// Option changes a certificate before it is signed.
type Option func(*x509.Certificate)

// Valid sets the dates, relative to now.
func Valid(from, until time.Duration) Option {
	return func(c *x509.Certificate) { c.NotBefore, c.NotAfter = time.Now().Add(from), time.Now().Add(until) }
}

// Usage restricts the extended key usage.
func Usage(usage x509.ExtKeyUsage) Option {
	return func(c *x509.Certificate) { c.ExtKeyUsage = []x509.ExtKeyUsage{usage} }
}

// AsCA makes a CA.
func AsCA(c *x509.Certificate) { c.IsCA = true }

// NewCA returns a root.
func NewCA(tb testing.TB, name string, options ...Option) *Cert {
	return (&Cert{tb: tb}).Issue(name, append(options, AsCA)...)
}

// Issue signs a certificate whose common name and DNS name are name.
func (c *Cert) Issue(name string, options ...Option) *Cert {
	template := &x509.Certificate{Subject: pkix.Name{CommonName: name}, DNSNames: []string{name}, BasicConstraintsValid: true}
	for _, option := range append([]Option{Valid(-Year, Year)}, options...) {
		option(template)
	}
	public, key, err := ed25519.GenerateKey(nil)
	c.must(err)
	parent, signer := c.Certificate, c.key
	if parent == nil {
		parent, signer = template, key
	}
	der, err := x509.CreateCertificate(rand.Reader, template, parent, public, signer)
	c.must(err)
	issued := &Cert{tb: c.tb, key: key}
	issued.Certificate, err = x509.ParseCertificate(der)
	c.must(err)
	if c.Certificate != nil {
		issued.chain = append([]*x509.Certificate{issued.Certificate}, c.chain...)
	}
	return issued
}

func (c *Cert) must(err error) {
	if err != nil {
		c.tb.Fatal(err)
	}
}

// PEM returns a root, or a certificate followed by its intermediates.
func (c *Cert) PEM() string {
	if c.chain == nil {
		return string(certs.Encode(c.Certificate))
	}
	return string(certs.Encode(c.chain...))
}

// KeyPEM returns the private key.
func (c *Cert) KeyPEM() string {
	der, err := x509.MarshalPKCS8PrivateKey(c.key)
	c.must(err)
	return string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der}))
}

// Pair returns the certificate for a TLS configuration.
func (c *Cert) Pair() *tls.Certificate {
	pair, err := certs.ParseKeyPair([]byte(c.PEM()), []byte(c.KeyPEM()))
	c.must(err)
	return pair
}
