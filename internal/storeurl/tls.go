package storeurl

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"math"
	"net"
	"os"
	"path/filepath"

	"github.com/go-dlm/dlm/internal/certs"
	"github.com/go-dlm/dlm/internal/setting"
)

// TLSEnv names the environment variables that stand in for absent TLS
// parameters. No variable can turn certificate verification off.
type TLSEnv struct{ CA, CADir, Cert, Key, ServerName string }

// TLSSource returns the configuration for one new connection, from the current
// contents of the CA, certificate and key files. The caller may modify it. While a
// file is missing or invalid, or the certificate does not match the key, the last
// valid contents stay in use.
type TLSSource func() *tls.Config

// For returns the configuration for a new connection to addr, which is a host with
// or without a port.
func (s TLSSource) For(addr string) *tls.Config {
	config := s()
	if host, _, err := net.SplitHostPort(addr); err == nil {
		addr = host
	}
	config.ServerName = cmp.Or(config.ServerName, addr)
	return config
}

// TLSSource takes the parameters ca, cert, key, server_name and insecure, and loads
// the files. Unless secure is set, it returns nil and rejects those parameters
// with a pointer to secureScheme.
func (u *URL) TLSSource(secure bool, secureScheme string, env TLSEnv) TLSSource {
	if !secure {
		for _, name := range []string{"ca", "cert", "key", "server_name", "insecure"} {
			if value, _ := u.Take(name); value != "" {
				u.Failf("parameter %s needs TLS; use %s://", name, secureScheme)
			}
		}
		return nil
	}
	config := &tls.Config{MinVersion: tls.VersionTLS12, InsecureSkipVerify: u.Bool("insecure")}
	if config.InsecureSkipVerify && u.Params.Get("ca") != "" {
		u.Failf("parameters insecure and ca cannot be combined")
	}
	config.ServerName, _ = u.setting("server_name", env.ServerName)
	cert, certSource := u.setting("cert", env.Cert)
	key, keySource := u.setting("key", env.Key)
	if (cert == "") != (key == "") {
		u.Failf("%s and %s must be given together", certSource, keySource)
	}
	// A variable must not take the system's CAs away from a URL that names its hosts.
	withSystem := !u.Params.Has("ca") && !u.hostsFromEnv
	roots, pairs := fixed[*x509.CertPool](nil), fixed[[]tls.Certificate](nil)
	var err error
	if ca, source := u.setting("ca", env.CA, env.CADir); ca != "" {
		roots, err = reloading(func(paths []string) (*x509.CertPool, error) { return loadCAs(paths[0], withSystem) }, u.ExpandPath(source, ca))
		if err != nil {
			u.failFile(source, err)
		}
	}
	if cert != "" {
		pairs, err = reloading(func(paths []string) ([]tls.Certificate, error) {
			pair, err := loadKeyPair(paths[0], paths[1])
			return []tls.Certificate{pair}, err
		}, u.ExpandPath(certSource, cert), u.ExpandPath(keySource, key))
		if err != nil {
			u.failFile(certSource+" or "+keySource, err)
		}
	}
	return func() *tls.Config {
		current := config.Clone()
		current.RootCAs, current.Certificates = roots(), pairs()
		return current
	}
}

// setting returns a parameter or the first variable that is set, and its name.
func (u *URL) setting(param string, variables ...string) (value, source string) {
	value, given := u.Take(param)
	for _, name := range variables {
		if !given && name != "" && u.Getenv(name) != "" {
			return u.Getenv(name), name
		}
	}
	return value, "parameter " + param
}

func loadKeyPair(certPath, keyPath string) (tls.Certificate, error) {
	cert, err := readFile(certPath, math.MaxInt64)
	if err != nil {
		return tls.Certificate{}, err
	}
	key, err := readFile(keyPath, math.MaxInt64)
	if err != nil {
		return tls.Certificate{}, setting.HideSecret(err)
	}
	pair, err := certs.ParseKeyPair(cert, key)
	return *pair, err
}

// loadCAs reads a PEM file, or all PEM files in a directory.
func loadCAs(path string, withSystem bool) (*x509.CertPool, error) {
	pem, err := readFile(path, math.MaxInt64)
	if err != nil {
		entries, dirErr := os.ReadDir(path)
		if dirErr != nil {
			return nil, err
		}
		for _, entry := range entries {
			// Subdirectories and unreadable private keys are skipped.
			data, _ := os.ReadFile(filepath.Join(path, entry.Name()))
			pem = append(append(pem, data...), '\n')
		}
	}
	pool := x509.NewCertPool()
	if withSystem {
		if system, err := x509.SystemCertPool(); err == nil {
			pool = system
		}
	}
	if !pool.AppendCertsFromPEM(pem) {
		return nil, fmt.Errorf("no certificate in %s", path)
	}
	return pool, nil
}
