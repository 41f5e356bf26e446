package server_test

import (
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/go-dlm/dlm/api/dlm/v1/dlmv1connect"
	"github.com/go-dlm/dlm/internal/daemon/daemontest"
	"github.com/go-dlm/dlm/internal/daemon/server"
	"github.com/go-dlm/dlm/internal/dashboard"
)

// viaProxy returns a request as nginx sends it by default.
func viaProxy(ctx context.Context, method, path, body string, headers ...string) *http.Request {
	r := httptest.NewRequestWithContext(ctx, method, "http://127.0.0.1:7420"+path, strings.NewReader(body))
	r.Proto, r.ProtoMinor = "HTTP/1.0", 0
	r.Header.Set("Content-Type", "application/json")
	for i := 0; i < len(headers); i += 2 {
		r.Header.Set(headers[i], headers[i+1])
	}
	return r
}

func (f *fixture) respond(r *http.Request) string {
	w := httptest.NewRecorder()
	f.Handler().ServeHTTP(w, r)
	return fmt.Sprintf("%d %s%s", w.Code, w.Header().Get("Location"), w.Body)
}

func TestSubPaths(t *testing.T) {
	f := start(t, server.Config{})
	f.MountDashboard(dashboard.Config{}, false)
	const list = dlmv1connect.LockServiceListProcedure
	for _, prefix := range []string{"", "/", "/dlm", "/a b/v1.2", "/tools/ui/dlm", "/uid"} {
		prefix = strings.ReplaceAll(prefix, " ", "%20")
		wantText(t, f.respond(viaProxy(t.Context(), "POST", prefix+list, "{}")), `200 {"locks":[]`)
		for path, want := range map[string]string{
			"/": "302 ui/", "/ui": "302 ui/", "/ui/": "200 <!doctype", "/ui/app.js": "200 ", "/ui/api/locks": "200 {",
			"/healthz": "200 ok", "/metrics": "200 # HELP",
		} {
			if got := f.respond(viaProxy(t.Context(), "GET", prefix+path, "")); !strings.HasPrefix(got, want) {
				t.Errorf("%s%s: got %.40q, want %q", prefix, path, got, want)
			}
		}
	}
	for _, path := range []string{"/dlm/other", "/ui" + list, "/healthz" + list, "/metrics-x" + list, "/dlm.v1.DriverService" + list} {
		wantText(t, f.respond(viaProxy(t.Context(), "POST", path, "{}")), "404 ")
	}
}

func TestWebPagesAreRefusedBehindAProxy(t *testing.T) {
	open, secured := start(t, server.Config{AllowedHosts: []string{"locks.test"}}), start(t, server.Config{}, client("a"))
	const ok, crossOrigin, badHost = "200 ", "cross-origin", "allowed-hosts"
	for _, c := range []struct{ host, origin, site, page, open, secured string }{
		{host: "upstream", open: ok, secured: ok},
		{host: "page.test", open: badHost, secured: ok},
		{origin: "http://locks.test", page: "http://locks.test", open: ok, secured: ok},
		{origin: "https://locks.test", site: "same-origin", open: ok, secured: ok},
		{origin: "http://page.test", open: crossOrigin, secured: crossOrigin},
		{origin: "http://locks.test:81", page: "http://locks.test", open: crossOrigin, secured: crossOrigin},
		{origin: "https://locks.test", page: "https://locks.test", site: "same-site", open: crossOrigin, secured: crossOrigin},
		// After DNS rebinding, the browser takes the page for ours.
		{origin: "http://page.test", page: "http://page.test", open: badHost, secured: ok},
		{origin: "https://page.test", site: "same-origin", open: badHost, secured: ok},
		{host: "page", origin: "http://page", open: badHost, secured: ok},
	} {
		for f, want := range map[*fixture]string{open: c.open, secured: c.secured} {
			r := viaProxy(t.Context(), "POST", dlmv1connect.LockServiceListProcedure, "{}",
				"Origin", c.origin, "Sec-Fetch-Site", c.site, "Dlm-Page-Origin", c.page)
			if f == secured {
				r.Header.Set("Authorization", "Bearer a")
			}
			if c.host != "" {
				r.Host = c.host
			}
			if got := f.respond(r); !strings.Contains(got, want) {
				t.Errorf("%+v: got %s, want %s", c, got, want)
			}
		}
	}
	open.get("/metrics", "Host", "upstream").want(t, 403, badHost) // from a browser, which speaks HTTP/1.1
}

// timedWriter records when a response is flushed.
type timedWriter struct {
	*httptest.ResponseRecorder
	start   time.Time
	flushes []time.Duration
}

func (w *timedWriter) Flush() { w.flushes = append(w.flushes, time.Since(w.start)) }

func TestIdleEventStreamIsKeptAlive(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log := slog.New(slog.DiscardHandler)
		store := daemontest.Memory(t, 0)
		defer store.Close()
		s, err := server.New(server.Config{
			Backend: store, Auth: daemontest.Auth(t, ""), Limits: server.DefaultLimits(), Logger: log, Audit: log, Registry: prometheus.NewRegistry(),
		})
		must(t, err)
		defer s.Shutdown(t.Context())
		synctest.Wait()
		ctx, cancel := context.WithTimeout(t.Context(), 35*time.Second)
		defer cancel()
		const message = `{"manager":"m"}`
		envelope := string(binary.BigEndian.AppendUint32([]byte{0}, uint32(len(message)))) + message
		w := &timedWriter{ResponseRecorder: httptest.NewRecorder(), start: time.Now()}
		s.Handler().ServeHTTP(w, viaProxy(ctx, "POST", dlmv1connect.DriverServiceListenProcedure, envelope, "Content-Type", "application/connect+json"))
		if got := fmt.Sprint(w.flushes); got != "[0s 10s 20s 30s 35s]" || w.Header().Get("X-Accel-Buffering") != "no" {
			body, _ := io.ReadAll(w.Body)
			t.Errorf("flushed at %s: %v %q", got, w.Header(), body)
		}
	})
}
