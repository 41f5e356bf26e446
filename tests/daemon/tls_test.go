package daemon_test

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"os"
	"syscall"
	"testing"
	"time"

	"github.com/go-dlm/dlm/internal/daemon/daemontest"
)

// authority issues certificates as files.
type authority struct {
	t    *testing.T
	cert *x509.Certificate
	key  ed25519.PrivateKey
	file string
}

func newAuthority(t *testing.T) *authority {
	_, key, _ := ed25519.GenerateKey(nil)
	a := &authority{t: t, key: key, cert: &x509.Certificate{
		Subject: pkix.Name{CommonName: "test CA"}, NotAfter: time.Now().Add(time.Hour), IsCA: true, BasicConstraintsValid: true,
	}}
	a.file = a.sign(a.cert, key)
	return a
}

func (a *authority) sign(cert *x509.Certificate, key ed25519.PrivateKey) string {
	cert.NotBefore = time.Now().Add(-24 * time.Hour)
	der, err := x509.CreateCertificate(rand.Reader, cert, a.cert, key.Public(), a.key)
	must(a.t, err)
	return a.write("CERTIFICATE", der)
}

func (a *authority) write(kind string, der []byte) string {
	return daemontest.File(a.t, string(pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der})))
}

func (a *authority) issue(name string, validFor time.Duration) (certFile, keyFile string) {
	_, key, _ := ed25519.GenerateKey(nil)
	der, err := x509.MarshalPKCS8PrivateKey(key)
	must(a.t, err)
	return a.sign(&x509.Certificate{DNSNames: []string{name}, NotAfter: time.Now().Add(validFor)}, key), a.write("PRIVATE KEY", der)
}

func (a *authority) urlOf(n *node) string {
	return "dlms://" + n.addr + "?timeout=10s&server_name=locks.test&ca=" + a.file
}

func TestTLSAuthentication(t *testing.T) {
	t.Parallel()
	ca := newAuthority(t)
	cert, key := ca.issue("locks.test", time.Hour)
	clients := daemontest.File(t, daemontest.Client("billing", "certificate-names: [billing.test]", "prefixes: [b/]"))
	n := serve(t, "--tls-cert", cert, "--tls-key", key, "--tls-client-ca", ca.file, "--clients-file", clients)
	base := ca.urlOf(n)
	withCert := func(cert, key string) string { return base + "&cert=" + cert + "&key=" + key }
	for _, c := range []struct {
		url  string
		code int
		want string
	}{
		{withCert(ca.issue("billing.test", time.Hour)), 0, "hello"},
		{base + "&token_file=" + daemontest.File(t, "\uFEFFbilling\r\n"), 0, "hello"},
		{base, 69, "send a bearer token"},
		{base + "&token=wrong", 69, "unknown bearer token"},
		{withCert(ca.issue("billing.test", -time.Hour)), 69, "expired"},
		{withCert(ca.issue("other.test", time.Hour)), 69, "other.test"},
		{withCert(newAuthority(t).issue("billing.test", time.Hour)), 69, "certificate"},
		{newAuthority(t).urlOf(n), 69, "certificate"},
		{urlOf(n), 69, "TLS"},
	} {
		cli(t, c.url)("run", "b/k", "--", "echo", "hello").wait(c.code, c.want)
	}
	cli(t, base, "DLM_AUTH_TOKEN=billing")("run", "k", "--", "true").wait(69, `must begin with "b/"`)
}

func TestReloadOnSIGHUP(t *testing.T) {
	t.Parallel()
	oldCA, newCA := newAuthority(t), newAuthority(t)
	cert, key := oldCA.issue("locks.test", time.Hour)
	clients := daemontest.File(t, daemontest.Client("first"))
	n := serve(t, "--tls-cert", cert, "--tls-key", key, "--clients-file", clients)
	replace := func(validFor time.Duration, text string) {
		newCert, newKey := newCA.issue("locks.test", validFor)
		must(t, errors.Join(os.Rename(newCert, cert), os.Rename(newKey, key), os.Rename(daemontest.File(t, text), clients)))
		n.signal(syscall.SIGHUP)
	}

	replace(-time.Hour, "")
	n.stderr.Await(t, "reload failed.*no clients.*expired")
	cli(t, oldCA.urlOf(n)+"&token=first")("acquire", "--ttl=1h", "k").wait(0)

	replace(time.Hour, daemontest.Client("second"))
	n.stderr.Await(t, "reloaded")
	cli(t, newCA.urlOf(n)+"&token=first")("ls").wait(69, "unknown bearer token")
	cli(t, newCA.urlOf(n)+"&token=second")("ls").wait(0, "@first")
}
