package raftlock

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/certs"
	"github.com/go-dlm/dlm/internal/certs/certstest"
	"github.com/go-dlm/dlm/internal/longtest"
	"github.com/go-dlm/dlm/internal/reload"
)

// tlsCluster is three nodes whose certificates and CAs can be replaced.
type tlsCluster struct {
	*testCluster
	pairs [3]atomic.Pointer[tls.Certificate]
	roots [3]atomic.Pointer[x509.CertPool]
}

func (c *tlsCluster) issue(i int, ca *certstest.Cert, options ...certstest.Option) {
	named := func(cert *x509.Certificate) { cert.DNSNames = []string{DefaultPeerName} }
	c.pairs[i].Store(ca.Issue(fmt.Sprint("cert", i), append(options, named)...).Pair())
}

func startTLSCluster(t *testing.T, ca *certstest.Cert) *tlsCluster {
	c := &tlsCluster{testCluster: newCluster(t, 3)}
	for i := range 3 {
		c.issue(i, ca)
		c.roots[i].Store(certs.Pool(ca.Certificate))
		c.start(i, func(cfg *Config) {
			cfg.TLS = &PeerTLS{Certificate: func() (*tls.Certificate, error) { return c.pairs[i].Load(), nil }, CASource: c.roots[i].Load}
		})
	}
	c.waitAllReady()
	return c
}

func (c *tlsCluster) findings(i int) string {
	findings, err := c.backend(i).Check(c.tb.Context())
	must(c.tb, err)
	return fmt.Sprint(slices.DeleteFunc(findings, func(f driver.Finding) bool { return f.Severity == driver.SeverityOK }))
}

// reconnect ends all peer connections, by trusting nobody for one sweep.
func (c *tlsCluster) reconnect() {
	for i := range 3 {
		roots := c.roots[i].Swap(certs.Pool())
		c.node(i).port.CloseUntrusted()
		c.roots[i].Store(roots)
	}
}

func TestExpiryIsNamedAndHeals(t *testing.T) {
	lastSeconds := certstest.Valid(-certstest.Year, 4*time.Second)
	for name, test := range map[string]struct {
		ca      []certstest.Option
		expires []int
		want    string
	}{
		"own":    {nil, []int{0, 1, 2}, `certificate "cert0"`},
		"others": {nil, []int{1, 2}, `certificate "cert`},
		"CA":     {[]certstest.Option{lastSeconds}, nil, `CA certificate "ca"`},
	} {
		if name != longtest.Pick("others", name) { // failing handshakes are costly
			continue
		}
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				ca := certstest.NewCA(t, "ca", test.ca...)
				expiry := time.Now().Add(4 * time.Second)
				c := startTLSCluster(t, ca)
				for _, i := range test.expires {
					c.issue(i, ca, lastSeconds)
				}
				lease := grant(t, c.backend(0), "k", "a")
				if got := c.findings(0); strings.Count(got, "expires in") != len(test.expires)+3*len(test.ca) || !strings.Contains(got, test.want) {
					t.Errorf("findings before the expiry: %s", got)
				}
				time.Sleep(time.Until(expiry) + 2*reload.Interval)
				must(t, extend(c.backend(0), lease)) // open connections still work
				c.reconnect()

				status, err := c.node(0).Status(t.Context())
				for _, text := range []string{c.findings(0), fmt.Sprint(status, err), fmt.Sprint(tryAcquire(c.backend(0), "other", "b"))} {
					if !strings.Contains(text, test.want) || !strings.Contains(text, "expired at") || strings.Contains(text, "restore") || strings.Contains(text, "remove") {
						t.Errorf("after the expiry: %s", text)
					}
				}

				ca = certstest.NewCA(t, "new")
				for i := range 3 {
					c.issue(i, ca)
					c.roots[i].Store(certs.Pool(ca.Certificate))
				}
				c.waitAllReady()
				if must(t, extend(c.backend(0), lease)); c.findings(0) != "[]" {
					t.Errorf("findings after the renewal: %s", c.findings(0))
				}
			})
		})
	}
}

func TestCARotationCausesNoElection(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		old, next := certstest.NewCA(t, "old"), certstest.NewCA(t, "next")
		c := startTLSCluster(t, old)
		lease, term := grant(t, c.backend(0), "k", "a"), c.node(0).Stats().Term
		for _, step := range []func(int){
			func(i int) { c.roots[i].Store(certs.Pool(old.Certificate, next.Certificate)) },
			func(i int) { c.issue(i, next) },
			func(i int) { c.roots[i].Store(certs.Pool(next.Certificate)) },
		} {
			for i := range 3 {
				step(i)
				time.Sleep(2 * reload.Interval)
				must(t, extend(c.backend(i), lease))
			}
		}
		if got := c.node(0).Stats().Term; got != term {
			t.Errorf("the term went from %d to %d", term, got)
		}
	})
}

func TestRemovedCAEndsPeerConnections(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		old, next := certstest.NewCA(t, "old"), certstest.NewCA(t, "next")
		c := startTLSCluster(t, old)
		leader, follower, other := c.roles()
		c.roots[leader].Store(certs.Pool(old.Certificate, next.Certificate)) // it would go on
		for _, i := range []int{follower, other} {
			c.issue(i, next)
			c.roots[i].Store(certs.Pool(next.Certificate))
		}
		time.Sleep(reload.Interval + 1)
		wantError(t, tryAcquire(c.backend(leader), "k", "a"), ErrNoLeader, "")
		grant(t, c.backend(follower), "k", "b")
		if got := c.findings(follower); !strings.Contains(got, fmt.Sprintf(`"cert%d" is not trusted`, leader)) {
			t.Errorf("findings: %s", got)
		}
	})
}

func TestLoadedFilesAreReadAgain(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	write := func(name, content string) string {
		must(t, os.WriteFile(filepath.Join(dir, name), []byte(content), 0o600))
		return filepath.Join(dir, name)
	}
	old, next := certstest.NewCA(t, "old"), certstest.NewCA(t, "next")
	first, second := old.Issue(DefaultPeerName), next.Issue(DefaultPeerName)
	loaded, err := LoadPeerTLS(write("crt", first.PEM()), write("key", first.KeyPEM()), write("ca", old.PEM()))
	must(t, err)
	for _, step := range []struct {
		file, content string
		want          *certstest.Cert
	}{
		{"ca", (next.PEM() + old.PEM())[:len(next.PEM())+50], first},
		{"ca", next.PEM() + old.PEM(), first},
		{"crt", second.PEM(), first},
		{"key", second.KeyPEM(), second},
		{"ca", "", second},
	} {
		write(step.file, step.content)
		if chain, err := loaded.Verify(); err != nil || !chain[0].Equal(step.want.Certificate) {
			t.Fatalf("after a change of %s: the wrong certificate, or %v", step.file, err)
		}
	}
	loaded.CAs = certs.Pool() // a caller's own CAs take precedence
	_, err = loaded.Verify()
	wantError(t, err, nil, "unknown authority")
}
