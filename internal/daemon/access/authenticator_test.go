package access

import (
	"crypto/tls"
	"crypto/x509"
	"net/http"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
	"testing/synctest"
)

// entry sets every field of a client. The changes below each replace one line.
var entry = "app:\n  token-sha256: [" + HashToken("t") + ", " + HashToken("old") + `]
  certificate-names: [app.example, old.example]
  permissions: [acquire, force]
  prefixes: [a/, b/]
  min-ttl: 1s
  max-ttl: 1h
  rate: 10
  burst: 10
  max-locks: 10
  max-waiters: 10
  max-streams: 10
`

func byToken(a *Authenticator, token string) (*Client, error) {
	return a.Authenticate(&http.Request{Header: http.Header{"Authorization": {"Bearer " + token}}})
}

func TestReloadAppliesEveryChange(t *testing.T) {
	const other = "other:\n  certificate-names: [other.example]\n"
	for name, tt := range map[string]struct {
		old, new string
		refused  func(a *Authenticator, c *Client) error // nil if the comparison of profiles suffices
	}{
		"nothing": {},
		"token": {", " + HashToken("old"), "", func(a *Authenticator, _ *Client) error {
			_, err := byToken(a, "old")
			return err
		}},
		"certificate": {", old.example", "", func(a *Authenticator, _ *Client) error {
			chain := []*x509.Certificate{{DNSNames: []string{"old.example"}}}
			_, err := a.Authenticate(&http.Request{TLS: &tls.ConnectionState{VerifiedChains: [][]*x509.Certificate{chain}}})
			return err
		}},
		"permissions": {", force", "", func(_ *Authenticator, c *Client) error { return c.Require(Force) }},
		"prefixes":    {", b/", "", func(_ *Authenticator, c *Client) error { return c.Authorize(Acquire, "b/k") }},
		"min-ttl":     {old: "min-ttl: 1s", new: "min-ttl: 2s"},
		"max-ttl":     {old: "max-ttl: 1h", new: "max-ttl: 1m"},
		"rate":        {old: "rate: 10", new: "rate: 1"},
		"burst":       {old: "burst: 10", new: "burst: 1"},
		"max-locks":   {old: "max-locks: 10", new: "max-locks: 1"},
		"max-waiters": {old: "max-waiters: 10", new: "max-waiters: 1"},
		"max-streams": {old: "max-streams: 10", new: "max-streams: 1"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				path := filepath.Join(t.TempDir(), "clients.yaml")
				must(t, os.WriteFile(path, []byte(entry), 0o600))
				a, err := NewAuthenticator(path, DefaultLimits())
				must(t, err)
				before, err := byToken(a, "t")
				must(t, err)
				revoked := make(chan struct{}, 1)
				defer before.AfterRevoke(func() { revoked <- struct{}{} })()

				must(t, os.WriteFile(path, []byte(strings.Replace(entry, tt.old, tt.new, 1)+other), 0o600))
				must(t, a.Reload())
				after, err := byToken(a, "t")
				must(t, err)
				restarted, err := NewAuthenticator(path, DefaultLimits())
				must(t, err)
				if want := restarted.byName["app"].profile; !reflect.DeepEqual(after.profile, want) {
					t.Errorf("a reload gives %+v, and a restart %+v", after.profile, want)
				}
				if tt.refused != nil && tt.refused(a, after) == nil {
					t.Error("what the file no longer allows is not refused")
				}
				synctest.Wait()
				if ended, want := len(revoked) > 0, tt.old != ""; ended != want {
					t.Errorf("the client's open calls ended: %v, want %v", ended, want)
				}
			})
		})
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
