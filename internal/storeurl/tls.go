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
	"slices"

	"github.com/go-dlm/dlm/internal/certs"
	"github.com/go-dlm/dlm/internal/reload"
	"github.com/go-dlm/dlm/internal/setting"
)

// TLSEnv names the environment variables that stand in for absent TLS
// parameters. No variable can turn certificate verification off.
type TLSEnv struct{ CA, CADir, Cert, Key, ServerName string }

// TLSSource returns the configuration for one new connection, from the current
// contents of the CA, certificate and key files. The caller may modify it. While a
// file is missing, half-written or invalid, or the certificate does not match the key, the last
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
		roots, err = caSource(u.ExpandPath(source, ca), withSystem)
		if err != nil {
			u.failFile(source, err)
		}
	}
	if cert != "" {
		pairs, err = keyPairSource(u.ExpandPath(certSource, cert), u.ExpandPath(keySource, key))
		if err != nil {
			u.failFile(certSource+" or "+keySource, err)
		}
	}
	return func() *tls.Config {
		current := config.Clone()
		current.RootCAs, current.Certificates = roots(), slices.Clone(pairs())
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

func keyPairSource(certPath, keyPath string) (func() []tls.Certificate, error) {
	spec := reload.PEM(certPath, keyPath)
	spec.Read = func(path string) ([]byte, error) {
		data, err := readFile(path, math.MaxInt64)
		if path == keyPath {
			err = setting.HideSecret(err)
		}
		return data, err
	}
	return reload.Source(spec, func(contents [][]byte) ([]tls.Certificate, error) {
		pair, err := certs.ParseKeyPair(contents[0], contents[1])
		return []tls.Certificate{*pair}, err
	})
}

func caSource(path string, withSystem bool) (func() *x509.CertPool, error) {
	spec := reload.PEM(path)
	spec.Read = readCAs
	return reload.Source(spec, func(contents [][]byte) (*x509.CertPool, error) {
		pool := x509.NewCertPool()
		if withSystem {
			if system, err := x509.SystemCertPool(); err == nil {
				pool = system
			}
		}
		if !pool.AppendCertsFromPEM(contents[0]) {
			return nil, fmt.Errorf("no certificate in %s", path)
		}
		return pool, nil
	})
}

// readCAs reads a PEM file, or all PEM files in a directory.
func readCAs(path string) ([]byte, error) {
	pem, err := readFile(path, math.MaxInt64)
	if err == nil {
		return pem, nil
	}
	entries, dirErr := os.ReadDir(path)
	if dirErr != nil {
		return nil, err
	}
	for _, entry := range entries {
		// Subdirectories and unreadable private keys are skipped.
		data, _ := os.ReadFile(filepath.Join(path, entry.Name()))
		pem = append(append(pem, data...), '\n')
	}
	return pem, nil
}
