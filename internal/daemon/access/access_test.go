package access

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm/internal/apiconv"
)

var sample = "billing:\n  token-sha256: " + HashToken("t") + "\n  prefixes:\n    - b/\n    - 'x,y'\n  rate: 5\n"

func TestFileEncodings(t *testing.T) {
	for _, text := range []string{sample, "\uFEFF" + strings.ReplaceAll(sample, "\n", "\r\n"), "---\n" + sample + "---\n"} {
		got, errs := parseClients([]byte(text), DefaultLimits())
		if len(errs) > 0 || got[0].Name != "billing" || got[0].Rate != 5 || !slices.Equal(got[0].prefixes, []string{"b/", "x,y"}) {
			t.Errorf("%q: got %+v, %v", text, got, errs)
		}
	}
}

func TestFileErrors(t *testing.T) {
	for _, c := range [][2]string{
		{"", "no clients"},
		{"a:\n\trate: 1", "line 2 is indented with a tab"},
		{"```yaml\n" + sample, "line 1 is a Markdown fence"},
		{"a:\u00a0b\nc: d", "line 1 has a non-breaking space"},
		{"- a", "name: value"},
		{"a: {}", "set token-sha256"},
		{"a@b: {}", "the name must"},
		{"a: {token-sha256: s3cret}", "64 hexadecimal"},
		{"a: {token-sha256: " + HashToken("") + "}", "non-empty token"},
		{"a: {certificate-names: ['']}", "non-empty values"},
		{"a:\n  prefixes:\n", "line 2: prefixes: the value is missing"},
		{"a: {prefix: x}", `unknown setting "prefix"`},
		{"a: {permissions: [write]}", `unknown permission "write"`},
		{"a: {max-ttl: 25h}", "the server's max-ttl"},
		{"a: {rate: NaN}", "rate and burst"},
		{"a: {max-locks: 0}", "at least 1"},
		{sample + sample, "already set on line 1"},
		{sample + "other-" + sample, `with client "billing"`},
		{sample + "---\n" + sample, "more than one"},
	} {
		_, errs := parseClients([]byte(c[0]), DefaultLimits())
		if got := fmt.Sprint(errs); !strings.Contains(got, c[1]) || strings.Contains(got, "s3cret") {
			t.Errorf("%q: got %s, want %q", c[0], got, c[1])
		}
	}
}

func TestCertificateExpiresOnAnOpenConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var a Authenticator
		a.replace([]profile{{Name: "a", certificateNames: []string{"spiffe://test/a"}}})
		cert := &x509.Certificate{URIs: []*url.URL{{Scheme: "spiffe", Host: "test", Path: "/a"}}, NotAfter: time.Now().Add(time.Minute)}
		req := &http.Request{TLS: &tls.ConnectionState{VerifiedChains: [][]*x509.Certificate{{cert}}}}
		unverified := &http.Request{TLS: &tls.ConnectionState{PeerCertificates: []*x509.Certificate{cert}}}
		if _, err := a.Authenticate(unverified); !errors.Is(err, apiconv.ErrUnauthenticated) {
			t.Errorf("got %v for a certificate that was not verified", err)
		}
		time.Sleep(time.Minute)
		if _, err := a.Authenticate(req); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Nanosecond)
		if _, err := a.Authenticate(req); !errors.Is(err, apiconv.ErrUnauthenticated) {
			t.Errorf("got %v after the expiry", err)
		}
	})
}

func FuzzClientsFile(f *testing.F) {
	f.Add(sample)
	f.Add("a: &x {certificate-names: [*x, c], burst: 1}\nb: *x")
	f.Fuzz(func(t *testing.T, text string) {
		profiles, errs := parseClients([]byte(text), DefaultLimits())
		for _, p := range profiles {
			if len(errs) == 0 && (strings.ContainsAny(p.Name, "@/ ") || p.MaxTTL > DefaultLimits().MaxTTL) {
				t.Errorf("accepted %+v", p)
			}
		}
	})
}
