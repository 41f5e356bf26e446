package access

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm/internal/apiconv"
	"github.com/go-dlm/dlm/internal/certs/certstest"
)

func TestRevokedCertificateEndsOpenConnections(t *testing.T) {
	for name, revoke := range map[string]func(a *Authenticator, kept *x509.Certificate){
		"CA removed": func(a *Authenticator, kept *x509.Certificate) { a.SetCAs([]*x509.Certificate{kept}) },
		"CA expired": func(*Authenticator, *x509.Certificate) { time.Sleep(time.Nanosecond) },
	} {
		synctest.Test(t, func(t *testing.T) {
			var a Authenticator
			a.replace([]profile{{Name: "a", certificateNames: []string{"a"}}})
			cas := []*certstest.Cert{certstest.NewCA(t, "kept"), certstest.NewCA(t, "revoked", certstest.Valid(0, time.Hour))}
			trustBoth := func() { a.SetCAs([]*x509.Certificate{cas[0].Certificate, cas[1].Certificate, cas[1].Certificate}) }
			trustBoth()
			var requests []*http.Request
			var ended [2]atomic.Bool
			for i, ca := range cas {
				requests = append(requests, &http.Request{TLS: &tls.ConnectionState{VerifiedChains: [][]*x509.Certificate{{ca.Issue("a").Certificate, ca.Certificate}}}})
				client, err := a.Authenticate(requests[i])
				if err != nil {
					t.Fatal(err)
				}
				defer client.AfterRevoke(func() { ended[i].Store(true) })()
			}
			trustBoth()
			time.Sleep(time.Hour)
			if synctest.Wait(); ended[1].Load() {
				t.Errorf("%s: the stream ended early", name)
			}
			revoke(&a, cas[0].Certificate)
			synctest.Wait()
			for i, req := range requests {
				if _, err := a.Authenticate(req); ended[i].Load() != (i == 1) || errors.Is(err, apiconv.ErrUnauthenticated) != (i == 1) {
					t.Errorf("%s: certificate %d: stream ended %v, request %v", name, i, ended[i].Load(), err)
				}
			}
		})
	}
}

func TestWildcardsAreExplained(t *testing.T) {
	for prefixes, want := range map[string]string{
		"[billing/*]": `write "billing/"`, "billing/**": `write "billing/"`, "[x/, 'b/*/y']": `write "b/"`,
		"['*']": "leave the prefixes out", "[*]": "leave the prefixes out", "*": "leave the prefixes out", "\n  - *": "leave the prefixes out",
	} {
		a := Authenticator{defaults: DefaultLimits()}
		messages := []string{fmt.Sprint(a.apply([][]byte{[]byte("a:\n  certificate-names: a\n  prefixes: " + prefixes + "\n")}))}
		if client := a.byName["a"]; client != nil {
			messages = []string{fmt.Sprint(a.Warnings()), fmt.Sprint(client.Authorize(Acquire, "billing/1"))}
		}
		for _, message := range messages {
			if !strings.Contains(message, "not a wildcard") || !strings.Contains(message, want) {
				t.Errorf("%s: got %s, want %s", prefixes, message, want)
			}
		}
	}
}
