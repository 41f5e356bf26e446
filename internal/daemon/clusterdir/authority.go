package clusterdir

import (
	"cmp"
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"net"
	"path/filepath"
	"slices"
	"time"

	"github.com/go-dlm/dlm/backends/raftlock"
	"github.com/go-dlm/dlm/internal/certs"
)

// backdate allows for machines whose clocks are behind.
const backdate = time.Hour

// The CAs, as paths without an extension. Only a rotation has more than the current one.
var (
	currentCA  = filepath.Join(caDir, "current")
	nextCA     = filepath.Join(caDir, "next")
	previousCA = filepath.Join(caDir, "previous")
)

// keyPair is a certificate with its key.
type keyPair struct {
	cert   *x509.Certificate
	key    crypto.PrivateKey
	keyPEM []byte
}

func newCA(lifetime time.Duration) (*keyPair, error) {
	return sign(nil, &x509.Certificate{
		Subject: pkix.Name{CommonName: "dlm CA " + rand.Text()[:8]}, NotAfter: time.Now().Add(lifetime),
		IsCA: true, MaxPathLenZero: true, KeyUsage: x509.KeyUsageCertSign,
	})
}

// sign makes a key and a certificate for it. Without a CA it signs itself. The key is
// P-256, which browsers accept.
func sign(ca *keyPair, template *x509.Certificate) (*keyPair, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, err
	}
	template.NotBefore, template.BasicConstraintsValid = time.Now().Add(-backdate), true
	ca = cmp.Or(ca, &keyPair{cert: template, key: key})
	certDER, certErr := x509.CreateCertificate(rand.Reader, template, ca.cert, key.Public(), ca.key)
	keyDER, keyErr := x509.MarshalPKCS8PrivateKey(key)
	if err := cmp.Or(certErr, keyErr); err != nil {
		return nil, err
	}
	cert, err := x509.ParseCertificate(certDER)
	return &keyPair{cert, key, pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: keyDER})}, err
}

func (a *keyPair) write(write writer, base string) {
	write(base+".key", a.keyPEM)
	write(base+".crt", certs.Encode(a.cert))
}

// readCA reads a CA that can sign now.
func (e *edit) readCA(base string) (*keyPair, error) {
	cert, certErr := e.read(base + ".crt")
	key, keyErr := e.read(base + ".key")
	if err := cmp.Or(certErr, keyErr); err != nil {
		return nil, err
	}
	pair, err := certs.ParseKeyPair(cert, key)
	if err != nil {
		return nil, invalidf("%s.crt and its key: %w", e.dir.path(base), err)
	}
	if err := certs.CheckDates(pair.Leaf); err != nil {
		return nil, invalidf("%w; check the clock, or replace the CA with dlm cluster rotate-ca", err)
	}
	return &keyPair{pair.Leaf, pair.PrivateKey, key}, nil
}

func (e *edit) signer() (*keyPair, error) { return e.readCA(currentCA) }

func (e *edit) issueBoth(write writer, ca *keyPair, n Node, lifetimes Lifetimes) error {
	peer := &x509.Certificate{
		DNSNames: []string{raftlock.DefaultPeerName}, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
	}
	return cmp.Or(e.issue(write, ca, n, "peer", peer, lifetimes), e.issueServer(write, ca, n, lifetimes))
}

// issueServer includes loopback, for probes and commands on the node's own machine.
func (e *edit) issueServer(write writer, ca *keyPair, n Node, lifetimes Lifetimes) error {
	server := &x509.Certificate{ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth}}
	hosts := slices.Concat([]string{n.Host, "localhost", "127.0.0.1", "::1"}, e.ServerNames)
	for _, host := range slices.Compact(slices.Sorted(slices.Values(hosts))) {
		if ip := net.ParseIP(host); ip != nil {
			server.IPAddresses = append(server.IPAddresses, ip)
		} else {
			server.DNSNames = append(server.DNSNames, host)
		}
	}
	return e.issue(write, ca, n, "server", server, lifetimes)
}

func (e *edit) issue(write writer, ca *keyPair, n Node, role string, template *x509.Certificate, lifetimes Lifetimes) error {
	template.Subject, template.KeyUsage = pkix.Name{CommonName: n.Name + " " + role}, x509.KeyUsageDigitalSignature
	if template.NotAfter = time.Now().Add(lifetimes.node()); template.NotAfter.After(ca.cert.NotAfter) {
		template.NotAfter = ca.cert.NotAfter
		e.warnings = append(e.warnings, fmt.Sprintf("the certificates end with their CA, at %s; replace it with dlm cluster rotate-ca",
			ca.cert.NotAfter.Format(time.RFC3339)))
	}
	issued, err := sign(ca, template)
	if err == nil {
		issued.write(write, filepath.Join(n.Name, role))
		e.expiry = issued.cert.NotAfter
	}
	return err
}
