package faulttable

import (
	"context"
	"database/sql"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"sync"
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

// sharedPools are the application's pools in a row whose state changes their sessions.
type sharedPools struct {
	t *testing.T

	mu       sync.Mutex
	changed  bool
	switches []func(changed bool) error
}

// add registers a pool with the function that changes or resets all its sessions. A pool that
// is opened in the state is changed at once, before a backend sees it.
func (p *sharedPools) add(set func(changed bool) error) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.switches = append(p.switches, set)
	if p.changed {
		return set(true)
	}
	return nil
}

// set returns the function that begins or ends the state.
func (p *sharedPools) set(changed bool) func() {
	return func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.changed = changed
		for _, set := range p.switches {
			if err := set(changed); err != nil {
				p.t.Fatalf("changing the sessions: %v", err)
			}
		}
	}
}

// sharedPoolSize is the size of each of the sharedPools.
const sharedPoolSize = 3

// addDB registers a pool of database/sql, with the statements that change and reset a session.
func (p *sharedPools) addDB(db *sql.DB, change, reset string) error {
	p.t.Cleanup(func() { _ = db.Close() })
	db.SetMaxOpenConns(sharedPoolSize)
	db.SetMaxIdleConns(sharedPoolSize)
	return p.add(func(changed bool) error {
		for range sharedPoolSize {
			conn, err := db.Conn(p.t.Context())
			if err != nil {
				return err
			}
			defer conn.Close() // not before all are taken
			if _, err := conn.ExecContext(p.t.Context(), pick(changed, change, reset)); err != nil {
				return err
			}
		}
		return nil
	})
}

func pick[T any](first bool, a, b T) T {
	if first {
		return a
	}
	return b
}

// restoring completes a fault whose state begins with a backup, and ends by restoring it.
func restoring(f *fault, backUp func() (restore func())) *fault {
	var restore func()
	f.begin, f.end = func() { restore = backUp() }, func() { restore() }
	return f
}

// crowding completes a fault that fills a server's limit for the proxy's address.
func crowding(t *testing.T, f *fault, p *servers.Proxy, limit int) *fault {
	var leave func()
	f.begin, f.end = func() { leave = p.Crowd(t, limit) }, func() { leave() }
	f.outcomes = refusesNewClients()
	return f
}
