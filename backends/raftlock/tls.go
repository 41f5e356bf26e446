package raftlock

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"os"
	"slices"
)

// DefaultPeerName is the default of [PeerTLS.Name].
const DefaultPeerName = "dlm-peer"

// PeerTLS configures mutual TLS between nodes.
type PeerTLS struct {
	// Certificate returns this node's certificate, which must be valid for both
	// server and client authentication. It is called for each handshake.
	Certificate func() (*tls.Certificate, error)
	// CAs verify the certificates of other nodes.
	CAs *x509.CertPool
	// Name is the DNS name that every node's certificate must list, without a
	// wildcard. It tells nodes from other users of the same CA, such as API
	// clients. It defaults to [DefaultPeerName].
	Name string
}

// LoadPeerTLS reads PEM files. The certificate and key are read again for each
// handshake, so they can be replaced while the node runs.
func LoadPeerTLS(certFile, keyFile, caFile string) (*PeerTLS, error) {
	t := &PeerTLS{CAs: x509.NewCertPool(), Certificate: func() (*tls.Certificate, error) {
		cert, err := tls.LoadX509KeyPair(certFile, keyFile)
		return &cert, err
	}}
	if _, err := t.Certificate(); err != nil {
		return nil, fmt.Errorf("raftlock: peer certificate %q: %w", certFile, err)
	}
	pem, err := os.ReadFile(caFile)
	if err != nil {
		return nil, fmt.Errorf("raftlock: peer CA: %w", err)
	}
	if !t.CAs.AppendCertsFromPEM(pem) {
		return nil, fmt.Errorf("raftlock: peer CA: %q holds no PEM certificate", caFile)
	}
	return t, nil
}

func (t *PeerTLS) name() string { return cmp.Or(t.Name, DefaultPeerName) }

// config returns the settings for both ends of a connection, or nil without TLS.
func (t *PeerTLS) config() *tls.Config {
	if t == nil {
		return nil
	}
	return &tls.Config{
		MinVersion:             tls.VersionTLS13,
		ServerName:             t.name(),
		RootCAs:                t.CAs,
		ClientCAs:              t.CAs,
		ClientAuth:             tls.RequireAndVerifyClientCert,
		SessionTicketsDisabled: true,
		GetCertificate:         func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return t.Certificate() },
		GetClientCertificate:   func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return t.Certificate() },
		VerifyConnection:       func(s tls.ConnectionState) error { return t.verifyName(s.PeerCertificates[0]) },
	}
}

func (t *PeerTLS) verifyName(cert *x509.Certificate) error {
	if !slices.Contains(cert.DNSNames, t.name()) {
		return fmt.Errorf("certificate %q lacks the DNS name %q", cert.Subject.CommonName, t.name())
	}
	return nil
}

// verifyOwnCertificate applies the checks that other nodes will.
func (t *PeerTLS) verifyOwnCertificate() error {
	cert, err := t.Certificate()
	if err != nil {
		return err
	}
	chain, err := x509.ParseCertificates(slices.Concat(cert.Certificate...))
	if err != nil || len(chain) == 0 {
		return cmp.Or(err, errors.New("the certificate is empty"))
	}
	opts := x509.VerifyOptions{Roots: t.CAs, Intermediates: x509.NewCertPool()}
	for _, c := range chain[1:] {
		opts.Intermediates.AddCert(c)
	}
	for _, usage := range []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth} {
		opts.KeyUsages = []x509.ExtKeyUsage{usage}
		if _, err := chain[0].Verify(opts); err != nil {
			return err
		}
	}
	return t.verifyName(chain[0])
}
