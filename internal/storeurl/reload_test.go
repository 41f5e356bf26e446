package storeurl_test

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"math/big"
	"os"
	"testing"

	"github.com/go-dlm/dlm/internal/storeurl"
	"github.com/go-dlm/dlm/internal/storeurl/urltest"
)

func writeFile(t *testing.T, path, content string) {
	t.Helper()
	if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
		t.Fatal(err)
	}
}

func TestSecretFileIsReadAgain(t *testing.T) {
	for _, line := range []string{"x://h?password_file=secret", "x://h P_FILE=secret"} {
		dir := t.TempDir()
		t.Chdir(dir)
		writeFile(t, "secret", "first\n")
		secret := urltest.Parse(t, line).SecretSource("password", "P")
		t.Chdir(t.TempDir())
		for _, step := range []struct{ content, want string }{
			{"second\n", "second"}, {"", "second"}, {"two\nlines", "second"}, {"third", "third"},
		} {
			writeFile(t, dir+"/secret", step.content)
			if got := secret(); got != step.want {
				t.Errorf("%s: after writing %q, the secret is %q, want %q", line, step.content, got, step.want)
			}
		}
		if err := os.Remove(dir + "/secret"); err != nil || secret() != "third" {
			t.Errorf("%s: after removing the file (%v), the secret is %q, want the last one", line, err, secret())
		}
	}
}

// A descriptor's number can be reused, so another file's contents could be sent as the secret.
func TestDescriptorIsReadOnce(t *testing.T) {
	path := t.TempDir() + "/secret"
	writeFile(t, path, "first")
	f, err := os.Open(path)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	secret, err := storeurl.SecretFile(fmt.Sprintf("/dev/fd/%d", f.Fd()))
	writeFile(t, path, "other")
	if err != nil || secret() != "first" {
		t.Errorf("the secret is %q (%v), want the first one", secret(), err)
	}
}

func selfSigned(t *testing.T, serial int64) (cert, key string) {
	t.Helper()
	public, private, _ := ed25519.GenerateKey(rand.Reader)
	template := &x509.Certificate{SerialNumber: big.NewInt(serial)}
	certDER, err := x509.CreateCertificate(rand.Reader, template, template, public, private)
	if err != nil {
		t.Fatal(err)
	}
	keyDER, _ := x509.MarshalPKCS8PrivateKey(private)
	return string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: certDER})),
		string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: keyDER}))
}

func TestTLSFilesAreReadAgain(t *testing.T) {
	t.Chdir(t.TempDir())
	cert1, key1 := selfSigned(t, 1)
	cert2, key2 := selfSigned(t, 2)
	writeFile(t, "ca", cert1)
	writeFile(t, "cert", cert1)
	writeFile(t, "key", key1)
	source := urltest.Parse(t, "xs://h?ca=ca&cert=cert&key=key").TLSSource(true, "xs", storeurl.TLSEnv{})
	for _, step := range []struct {
		file, content string
		wantSerial    int64
		wantCA        string
	}{
		{"cert", cert2, 1, cert1}, // it does not match the key yet
		{"key", key2, 2, cert1},
		{"ca", "", 2, cert1},
		{"ca", cert2 + cert1[:100], 2, cert1},
		{"ca", cert2, 2, cert2},
	} {
		writeFile(t, step.file, step.content)
		config, roots := source.For("[::1]:443"), x509.NewCertPool()
		roots.AppendCertsFromPEM([]byte(step.wantCA))
		serial := config.Certificates[0].Leaf.SerialNumber.Int64()
		if serial != step.wantSerial || !config.RootCAs.Equal(roots) || config.ServerName != "::1" {
			t.Errorf("after writing %s: certificate %d for %q, right CA %t; want certificate %d",
				step.file, serial, config.ServerName, config.RootCAs.Equal(roots), step.wantSerial)
		}
	}
}
