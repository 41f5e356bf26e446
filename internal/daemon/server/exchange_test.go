package server

import (
	"net"
	"net/http"
	"net/http/httptest"
	"testing"
	"testing/synctest"
	"time"
)

// jammedWriter ignores deadlines, as an HTTP/2 stream does whose connection is not read.
type jammedWriter struct {
	http.ResponseWriter
	conn net.Conn
}

func (w jammedWriter) Write(p []byte) (int, error) { return w.conn.Write(p) }

func TestAbortClosesAJammedConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := limitAnonymous(1, "pages", http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { _, _ = w.Write([]byte("page")) }))
		conn, _ := net.Pipe()
		req, ended := httptest.NewRequestWithContext(withConn(t.Context(), conn), http.MethodGet, "/", nil), make(chan time.Time)
		start := time.Now()
		go func() {
			h.ServeHTTP(jammedWriter{httptest.NewRecorder(), conn}, req)
			ended <- time.Now()
		}()
		for _, want := range []int{http.StatusTooManyRequests, http.StatusOK} {
			time.Sleep(stallGrace / 2)
			w := httptest.NewRecorder()
			if h.ServeHTTP(w, req); w.Code != want {
				t.Errorf("status %d after %v, want %d", w.Code, time.Since(start), want)
			}
		}
		if took := (<-ended).Sub(start); took != stallGrace+abortTimeout {
			t.Errorf("the jammed request ended after %v", took)
		}
	})
}
