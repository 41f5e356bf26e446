package raftlock

import (
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/go-dlm/dlm/backends/raftlock/internal/peer"
	"github.com/go-dlm/dlm/driver"
)

// issue returns a certificate for a DNS name, or a CA if ca is nil.
func issue(t *testing.T, ca *tls.Certificate, name string, validFor time.Duration) *tls.Certificate {
	public, private, err := ed25519.GenerateKey(nil)
	must(t, err)
	template := &x509.Certificate{
		Subject: pkix.Name{CommonName: name}, DNSNames: []string{name}, IsCA: ca == nil, BasicConstraintsValid: true,
		NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(validFor),
	}
	if ca == nil {
		ca = &tls.Certificate{Leaf: template, PrivateKey: private}
	}
	der, err := x509.CreateCertificate(rand.Reader, template, ca.Leaf, public, ca.PrivateKey)
	must(t, err)
	leaf, err := x509.ParseCertificate(der)
	must(t, err)
	return &tls.Certificate{Certificate: [][]byte{der}, PrivateKey: private, Leaf: leaf}
}

func loadFromFiles(t *testing.T, dir string, ca, cert *tls.Certificate) *PeerTLS {
	write := func(name, kind string, der []byte) string {
		path := filepath.Join(dir, name)
		must(t, os.WriteFile(path, pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der}), 0o600))
		return path
	}
	key, err := x509.MarshalPKCS8PrivateKey(cert.PrivateKey)
	must(t, err)
	loaded, err := LoadPeerTLS(
		write("crt", "CERTIFICATE", cert.Leaf.Raw), write("key", "PRIVATE KEY", key), write("ca", "CERTIFICATE", ca.Leaf.Raw))
	must(t, err)
	return loaded
}

// handshake connects to a node as a peer would.
func handshake(n *Node, conf *tls.Config) error {
	port := peer.NewPort(peer.Config{ID: "test", Dial: n.cfg.Dial, TLS: func() *tls.Config { return conf }, Timeout: time.Minute})
	defer port.Close()
	_, err := port.Dial(context.Background(), n.Addr(), peer.Hello{Service: peer.Control})
	return err
}

func TestClusterOverMutualTLS(t *testing.T) {
	t.Parallel()
	ca := issue(t, nil, "ca", time.Hour)
	var configs [3]Config
	var peers []string
	for i := range configs {
		l, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
		must(t, err)
		peers = append(peers, l.Addr().String())
		configs[i] = Config{Dir: t.TempDir(), Listener: l, TLS: loadFromFiles(t, t.TempDir(), ca, issue(t, ca, DefaultPeerName, time.Hour))}
	}
	var backends []*Backend
	for _, cfg := range configs {
		cfg.Peers = peers
		backends = append(backends, backendOn(t, startOnDisk(t, cfg)))
	}
	first := grant(t, backends[0], "k", "a")
	for _, b := range backends {
		if again := grant(t, b, "k", "a"); again != first {
			t.Errorf("the nodes have the grants %+v and %+v", first, again)
		}
	}
}

func TestPeerPortRefusesOtherCertificates(t *testing.T) {
	t.Parallel()
	ca, certDir := issue(t, nil, "ca", time.Hour), t.TempDir()
	own := loadFromFiles(t, certDir, ca, issue(t, ca, DefaultPeerName, time.Hour))
	n := startOnDisk(t, Config{Dir: t.TempDir(), Listen: "127.0.0.1:0", TLS: own, HeartbeatTimeout: time.Minute})
	valid := loadFromFiles(t, t.TempDir(), ca, issue(t, ca, DefaultPeerName, time.Hour)).config()
	must(t, handshake(n, valid))
	wantError(t, handshake(n, nil), nil, "handshake")
	expired := issue(t, ca, DefaultPeerName, -time.Minute)
	for problem, cert := range map[string]*tls.Certificate{
		"lacks the DNS name": issue(t, ca, "api-client", time.Hour),
		"unknown authority":  issue(t, issue(t, nil, "other", time.Hour), DefaultPeerName, time.Hour),
		"expired":            expired,
		"is empty":           {},
	} {
		bad := &PeerTLS{CAs: own.CAs, Certificate: func() (*tls.Certificate, error) { return cert, nil }}
		wantError(t, handshake(n, bad.config()), nil, "handshake")
		_, err := Start(Config{Dir: t.TempDir(), TLS: bad})
		wantError(t, err, driver.ErrInvalid, problem)
	}
	loadFromFiles(t, certDir, ca, expired) // takes effect without a restart
	wantError(t, handshake(n, valid), nil, "expired")
	if f := n.checkPeerSecurity(); f.Severity != driver.SeverityCritical {
		t.Errorf("finding %+v", f)
	}
}

func TestPeerPortRefusesHTTP(t *testing.T) {
	t.Parallel()
	n := startOnDisk(t, Config{Dir: t.TempDir(), Listen: "127.0.0.1:0", HeartbeatTimeout: time.Minute})
	req, err := http.NewRequestWithContext(t.Context(), http.MethodPost, "http://"+n.Addr(), strings.NewReader(`{"version":1}`))
	must(t, err)
	_, err = new(http.Transport).RoundTrip(req)
	if err == nil || strings.Contains(err.Error(), "malformed") {
		t.Errorf("the peer port responded: %v", err)
	}
	must(t, handshake(n, nil))
}

func TestSilentConnectionsDoNotDelayPeers(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1)
		c.direct = true
		n, start := c.start(0), time.Now()
		for range 600 {
			_, err := c.dial(t.Context(), addrOf(1), n.Addr())
			must(t, err)
		}
		if must(t, handshake(n, nil)); time.Since(start) > 0 {
			t.Errorf("the peer waited %v for other handshakes to time out", time.Since(start))
		}
	})
}
