package raftlock

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"slices"

	"github.com/go-dlm/dlm/internal/certs"
	"github.com/go-dlm/dlm/internal/reload"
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
	// CASource replaces CAs. It is called for each handshake and once a second, and
	// must not return nil. Connections that a removed CA verified are closed.
	CASource func() *x509.CertPool

	loadedCAs *x509.CertPool // a copy of what LoadPeerTLS put into CAs
}

// LoadPeerTLS reads PEM files. They are read again for each handshake, so they can be
// replaced while the node runs. While a file is missing or incomplete, or the
// certificate does not match the key, the previous contents stay in use.
//
// If the caller changes CAs, the CA file is not read again.
func LoadPeerTLS(certFile, keyFile, caFile string) (*PeerTLS, error) {
	pair, err := reload.Source(reload.PEM(certFile, keyFile), func(contents [][]byte) (*tls.Certificate, error) {
		return certs.ParseKeyPair(contents[0], contents[1])
	})
	if err != nil {
		return nil, fmt.Errorf("raftlock: peer certificate %q: %w", certFile, err)
	}
	cas, err := reload.Source(reload.PEM(caFile), func(contents [][]byte) (*x509.CertPool, error) {
		bundle, err := certs.ParseBundle(contents[0])
		if err != nil {
			return nil, fmt.Errorf("%q holds no PEM certificate", caFile)
		}
		return certs.Pool(bundle...), nil
	})
	if err != nil {
		return nil, fmt.Errorf("raftlock: peer CA: %w", err)
	}
	loaded := cas()
	return &PeerTLS{
		Certificate: func() (*tls.Certificate, error) { return pair(), nil },
		CAs:         loaded.Clone(), CASource: cas, loadedCAs: loaded,
	}, nil
}

func (t *PeerTLS) name() string { return cmp.Or(t.Name, DefaultPeerName) }

func (t *PeerTLS) roots() *x509.CertPool {
	if t.CASource == nil || t.loadedCAs != nil && !t.loadedCAs.Equal(t.CAs) {
		return t.CAs
	}
	return t.CASource()
}

// config returns the settings for either end of a new connection, or nil without TLS.
func (t *PeerTLS) config() *tls.Config {
	if t == nil {
		return nil
	}
	roots := cmp.Or(t.roots(), x509.NewCertPool()) // nil would trust the system's CAs
	return &tls.Config{
		MinVersion:             tls.VersionTLS13,
		ServerName:             t.name(),
		RootCAs:                roots,
		ClientCAs:              roots,
		ClientAuth:             tls.RequireAndVerifyClientCert,
		SessionTicketsDisabled: true,
		GetCertificate:         func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return t.Certificate() },
		GetClientCertificate:   func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return t.Certificate() },
		VerifyConnection:       func(s tls.ConnectionState) error { return t.verifyName(s.PeerCertificates[0]) },
	}
}

func (t *PeerTLS) verifyName(cert *x509.Certificate) error {
	if !slices.Contains(cert.DNSNames, t.name()) {
		return fmt.Errorf("%s lacks the DNS name %q", certs.Describe(cert), t.name())
	}
	return nil
}

// Verify applies the checks that other nodes will to this node's certificate, as
// [Start] does. It returns the chain from the certificate to its CA. After an error
// that chain may be incomplete or empty.
func (t *PeerTLS) Verify() ([]*x509.Certificate, error) {
	pair, err := t.Certificate()
	if err != nil {
		return nil, err
	}
	presented, err := certs.Chain(pair)
	if err != nil {
		return nil, err
	}
	roots := t.config().RootCAs
	chain, serverErr := certs.Verify(presented, roots, x509.ExtKeyUsageServerAuth)
	_, clientErr := certs.Verify(presented, roots, x509.ExtKeyUsageClientAuth)
	return chain, cmp.Or(serverErr, clientErr, t.verifyName(presented[0]))
}
