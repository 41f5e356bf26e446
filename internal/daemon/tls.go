package daemon

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/go-dlm/dlm/backends/raftlock"
	"github.com/go-dlm/dlm/internal/certs"
	"github.com/go-dlm/dlm/internal/reload"
)

// apiTLS is the API's TLS configuration. A reload affects new connections.
type apiTLS struct {
	pair      atomic.Pointer[tls.Certificate]
	clientCAs atomic.Pointer[x509.CertPool] // nil without tls-client-ca
}

func (t *apiTLS) serverConfig() *tls.Config {
	return &tls.Config{GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) {
		config := &tls.Config{MinVersion: tls.VersionTLS12, NextProtos: []string{"h2", "http/1.1"}, Certificates: []tls.Certificate{*t.pair.Load()}}
		if config.ClientCAs = t.clientCAs.Load(); config.ClientCAs != nil {
			config.ClientAuth = tls.VerifyClientCertIfGiven // probes and clients with a token have no certificate
		}
		return config, nil
	}}
}

// watchPEM loads files and adds them to those that are reloaded. The same function
// validates them for --check, at start and on each change.
func (c *Config) watchPEM(setting, label string, apply func(contents [][]byte) error, paths ...string) error {
	spec := reload.PEM(paths...)
	spec.Apply = apply
	files, err := reload.Load(spec)
	if err != nil {
		return fmt.Errorf("%s: %w", label, err)
	}
	c.credentials.files = append(c.credentials.files, watchedFiles{setting, files})
	return nil
}

func (c *Config) loadAPITLS() error {
	c.tls = new(apiTLS)
	err := c.watchPEM("tls-cert", "tls-cert or tls-key", c.applyServerPair, c.tlsCert, c.tlsKey)
	if c.clientCA != "" {
		err = errors.Join(err, c.watchPEM("tls-client-ca", "tls-client-ca", c.applyClientCAs, c.clientCA))
	}
	return err
}

// checkForClients finds why clients that verify a server's chain would refuse it.
func checkForClients(chain []*x509.Certificate) error {
	return cmp.Or(certs.CheckDates(chain...), checkHostNames(chain[0]))
}

func checkHostNames(cert *x509.Certificate) error {
	if len(cert.DNSNames)+len(cert.IPAddresses) == 0 {
		return fmt.Errorf("%s has no host among its subject alternative names, so clients cannot verify it", certs.Describe(cert))
	}
	return nil
}

// applyServerPair refuses a chain that fails checkForClients only in place of one that
// passes. Some clients have another path than an expired intermediate, or check no name.
func (c *Config) applyServerPair(contents [][]byte) error {
	pair, err := certs.ParseKeyPair(contents[0], contents[1])
	if err != nil {
		return fmt.Errorf("%s and %s: %w", c.tlsCert, c.tlsKey, err)
	}
	chain, err := certs.Chain(pair)
	if err = cmp.Or(err, certs.CheckDates(pair.Leaf), certs.CheckUsage(pair.Leaf, x509.ExtKeyUsageServerAuth)); err != nil {
		return fmt.Errorf("%s: %w", c.tlsCert, err)
	}
	if previous := c.credentials.inUse()["tls-cert"]; previous != nil && checkForClients(previous) == nil {
		if err := checkForClients(chain); err != nil {
			return fmt.Errorf("%s: %w", c.tlsCert, err)
		}
	}
	c.tls.pair.Store(pair)
	c.credentials.use("tls-cert", chain)
	return nil
}

func (c *Config) applyClientCAs(contents [][]byte) error {
	cas, err := certs.ParseBundle(contents[0])
	if err != nil {
		return fmt.Errorf("%s %w", c.clientCA, err)
	}
	if c.auth != nil { // or Load fails
		c.auth.SetCAs(cas)
	}
	c.tls.clientCAs.Store(certs.Pool(cas...))
	c.credentials.use("tls-client-ca", relevantCAs(cas))
	return nil
}

// relevantCAs leaves out the CAs of a bundle that have been renewed under the same
// name, and those that are not valid beside one that is.
func relevantCAs(cas []*x509.Certificate) []*x509.Certificate {
	valid := slices.DeleteFunc(slices.Clone(cas), func(ca *x509.Certificate) bool {
		return time.Now().After(ca.NotAfter) || time.Now().Before(ca.NotBefore) || slices.ContainsFunc(cas, func(other *x509.Certificate) bool {
			return slices.Equal(other.RawSubject, ca.RawSubject) && other.NotAfter.After(ca.NotAfter) && certs.CheckDates(other) == nil
		})
	})
	if len(valid) == 0 {
		return cas
	}
	return valid
}

// loadPeerTLS treats the three files as one: a certificate is valid only with its CA.
func (c *Config) loadPeerTLS() error {
	files := []string{c.peerCert, c.peerKey, c.peerCA}
	if cmp.Or(files...) == "" {
		return nil
	}
	if slices.Contains(files, "") {
		return errors.New("peer-cert, peer-key and peer-ca must be set together")
	}
	var current atomic.Pointer[raftlock.PeerTLS]
	c.raft.TLS = &raftlock.PeerTLS{
		Name:        c.peerName,
		Certificate: func() (*tls.Certificate, error) { return current.Load().Certificate() },
		CASource:    func() *x509.CertPool { return current.Load().CAs },
	}
	return c.watchPEM("peer-cert", "peer-cert, peer-key or peer-ca", func(contents [][]byte) error {
		pair, err := certs.ParseKeyPair(contents[0], contents[1])
		if err != nil {
			return fmt.Errorf("%s and %s: %w", c.peerCert, c.peerKey, err)
		}
		cas, err := certs.ParseBundle(contents[2])
		if err != nil {
			return fmt.Errorf("%s %w", c.peerCA, err)
		}
		next := &raftlock.PeerTLS{Name: c.peerName, CAs: certs.Pool(cas...), Certificate: func() (*tls.Certificate, error) { return pair, nil }}
		chain, err := next.Verify()
		if err != nil {
			return fmt.Errorf("%s has a certificate that peers would refuse: %w", c.peerCert, err)
		}
		current.Store(next)
		c.credentials.use("peer-cert", chain[:max(1, len(chain)-1)])
		c.credentials.use("peer-ca", chain[len(chain)-1:])
		return nil
	}, files...)
}
