package certs_test

import (
	"crypto/x509"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/certs"
	"github.com/go-dlm/dlm/internal/certs/certstest"
)

const day = 24 * time.Hour

func TestWarningsBeginByLifetime(t *testing.T) {
	for life, notice := range map[time.Duration]time.Duration{
		8 * time.Minute: 2 * time.Minute, time.Hour: 15 * time.Minute, 2 * time.Hour: time.Hour, day: 6 * time.Hour,
		88 * day: 22 * day, 365 * day: 30 * day, 3650 * day: 30 * day,
	} {
		synctest.Test(t, func(t *testing.T) {
			ca := certstest.NewCA(t, "ca", certstest.Valid(0, 100*certstest.Year))
			leaf := ca.Issue("leaf", certstest.Valid(0, life))
			for _, step := range []struct {
				after time.Duration
				want  driver.Severity
			}{{life - notice - 1, driver.SeverityOK}, {1, driver.SeverityWarning}, {notice, driver.SeverityWarning}, {1, driver.SeverityCritical}} {
				time.Sleep(step.after)
				if f := certs.Finding("", "", "", leaf.Certificate, ca.Certificate); f.Severity != step.want {
					t.Errorf("a life of %v with %v left: got %+v, want %v", life, time.Until(leaf.NotAfter), f, step.want)
				}
			}
		})
	}
}

func TestEachCertificateOfAChainIsNamed(t *testing.T) {
	for _, weak := range []string{"root", "intermediate", "leaf"} {
		synctest.Test(t, func(t *testing.T) {
			life := func(name string) certstest.Option {
				if name == weak {
					return certstest.Valid(-certstest.Year, time.Hour)
				}
				return certstest.Valid(-day, certstest.Year)
			}
			root := certstest.NewCA(t, "root", life("root"))
			presented, _ := certs.Chain(root.Issue("intermediate", certstest.AsCA, life("intermediate")).Issue("leaf", life("leaf")).Pair())
			unused := certstest.NewCA(t, "unused", certstest.Valid(-day, -time.Hour))
			roots := certs.Pool(unused.Certificate, root.Certificate)
			chain, err := certs.Verify(presented, roots, x509.ExtKeyUsageServerAuth)
			if f := certs.Finding("", "", "", chain...); err != nil || !strings.Contains(f.Detail, `"`+weak+`" expires in 1h0m0s, at 2000-01-01T01:00:00Z`) {
				t.Errorf("%s: got %+v, %v", weak, f, err)
			}
			time.Sleep(2 * time.Hour)
			if _, err := certs.Verify(presented, roots, x509.ExtKeyUsageServerAuth); err == nil || !strings.HasSuffix(err.Error(), `"`+weak+`" expired at 2000-01-01T01:00:00Z`) {
				t.Errorf("%s: got %v", weak, err)
			}
		})
	}
}

func TestCutOffFileIsIncomplete(t *testing.T) {
	first := "\ufeff" + certstest.NewCA(t, "first").PEM()
	file := first + certstest.NewCA(t, "second").PEM()
	for size := len(first) + 1; size < len(file)-1; size++ {
		if certs.CheckComplete([]byte(file[:size])) == nil {
			t.Fatalf("accepted a file that ends in %q", file[len(first):size])
		}
	}
	for _, text := range []string{file, strings.ReplaceAll(file, "\n", "\r\n"), file + "# a comment\n", strings.TrimSpace(file)} {
		if bundle, err := certs.ParseBundle([]byte(text)); len(bundle) != 2 || certs.CheckComplete([]byte(text)) != nil {
			t.Errorf("%q: %d certificates, %v", text, len(bundle), err)
		}
	}
}

func TestNameIsSafeToPrint(t *testing.T) {
	cert := &x509.Certificate{DNSNames: []string{"a\x1b[2J\n"}}
	if got := certs.Describe(cert); got != `certificate "a\x1b[2J\n"` {
		t.Errorf("got %s", got)
	}
}
