package faulttable

import (
	"context"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/dlmurl"
	"github.com/go-dlm/dlm/tests/servers"
)

// openURL opens managers as the command does.
func openURL(url string) opener {
	return func(ctx context.Context, cfg *dlm.LockConfig) (*dlm.Manager, error) {
		return dlmurl.Open(ctx, url, cfg)
	}
}

// divert returns a function that cuts a proxy's connections, and sends new ones to addr.
func divert(p *servers.Proxy, addr string) func() {
	return func() {
		p.Redirect(addr)
		p.Reset()
	}
}

// startErrorServer starts a server that responds to every HTTP/1.1 and cleartext
// HTTP/2 request with a status and a page of its own, as a reverse proxy does.
func startErrorServer(t *testing.T, status int) (addr string) {
	return startErrorServerWith(t, status, nil)
}

// startErrorServerWith adds headers to the responses.
func startErrorServerWith(t *testing.T, status int, header http.Header) (addr string) {
	s := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "text/html")
		if status/100 == 3 {
			w.Header().Set("Location", "/login")
		}
		maps.Copy(w.Header(), header)
		w.WriteHeader(status)
		fmt.Fprintf(w, "<html><body><h1>%s</h1></body></html>\n", http.StatusText(status))
	}))
	s.Config.Protocols = new(http.Protocols)
	s.Config.Protocols.SetHTTP1(true)
	s.Config.Protocols.SetUnencryptedHTTP2(true)
	s.Start()
	t.Cleanup(s.Close)
	return s.Listener.Addr().String()
}
