package daemon

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"os"
	"sync/atomic"
	"time"
)

// reloadableTLS is the API's TLS configuration. A reload affects new connections.
type reloadableTLS struct {
	certFile, keyFile, clientCAFile string
	current                         atomic.Pointer[tls.Config]
}

// reload keeps the previous configuration after an error.
func (r *reloadableTLS) reload() error {
	cert, certErr := r.loadCertificate()
	clientCAs, caErr := r.loadClientCAs()
	if err := errors.Join(certErr, caErr); err != nil {
		return err
	}
	config := &tls.Config{MinVersion: tls.VersionTLS12, NextProtos: []string{"h2", "http/1.1"}, Certificates: []tls.Certificate{cert}}
	if clientCAs != nil {
		// Probes and clients with a token have no certificate.
		config.ClientCAs, config.ClientAuth = clientCAs, tls.VerifyClientCertIfGiven
	}
	r.current.Store(config)
	return nil
}

func (r *reloadableTLS) loadCertificate() (tls.Certificate, error) {
	cert, err := tls.LoadX509KeyPair(r.certFile, r.keyFile)
	if err != nil {
		return cert, fmt.Errorf("tls-cert or tls-key: %w", err)
	}
	if time.Now().After(cert.Leaf.NotAfter) {
		return cert, fmt.Errorf("tls-cert: %s expired at %s", r.certFile, cert.Leaf.NotAfter.Format(time.RFC3339))
	}
	return cert, nil
}

func (r *reloadableTLS) loadClientCAs() (*x509.CertPool, error) {
	if r.clientCAFile == "" {
		return nil, nil
	}
	data, err := os.ReadFile(r.clientCAFile)
	if err != nil {
		return nil, fmt.Errorf("tls-client-ca: %w", err)
	}
	pool := x509.NewCertPool()
	if !pool.AppendCertsFromPEM(data) {
		return nil, fmt.Errorf("tls-client-ca: %s has no PEM certificate", r.clientCAFile)
	}
	return pool, nil
}

func (r *reloadableTLS) serverConfig() *tls.Config {
	return &tls.Config{GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) { return r.current.Load(), nil }}
}
