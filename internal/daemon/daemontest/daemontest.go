// Package daemontest runs API servers inside a test process.
package daemontest

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/daemon/access"
	"github.com/go-dlm/dlm/internal/daemon/server"
	"github.com/go-dlm/dlm/memlock"
)

// Patience bounds waits that fail only if something is broken.
const Patience = 30 * time.Second

// Server is an API server on a loopback port.
type Server struct {
	*server.Server
	Addr string
}

// Start serves a configuration until the test ends. Unset fields get defaults: a
// store in memory, no authentication, and no logs.
func Start(tb testing.TB, cfg server.Config) *Server {
	tb.Helper()
	if cfg.Backend == nil {
		cfg.Backend = Memory(tb, 0)
	}
	discard := slog.New(slog.DiscardHandler)
	cfg.Logger, cfg.Audit = cmp.Or(cfg.Logger, discard), cmp.Or(cfg.Audit, discard)
	cfg.Auth, cfg.Limits, cfg.Registry = cmp.Or(cfg.Auth, Auth(tb, "")), cmp.Or(cfg.Limits, server.DefaultLimits()), prometheus.NewRegistry()
	srv, err := server.New(cfg)
	Must(tb, err)
	listener, err := new(net.ListenConfig).Listen(context.Background(), "tcp", "127.0.0.1:0")
	Must(tb, err)
	s, served := &Server{srv, listener.Addr().String()}, make(chan error)
	go func() { served <- srv.Serve(listener) }()
	tb.Cleanup(func() {
		s.Kill()
		Must(tb, <-served)
	})
	return s
}

// Kill closes all connections without waiting for calls.
func (s *Server) Kill() {
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	_ = s.Shutdown(ctx) // reports the cancellation
}

// Memory returns a backend on a new store. A zero window means the default.
func Memory(tb testing.TB, window time.Duration) *memlock.Backend {
	b, err := memlock.New(memlock.NewStore(), &memlock.Options{LivenessWindow: window})
	Must(tb, err)
	return b
}

// Auth loads a clients file, or none for "". It allows the longest TTL.
func Auth(tb testing.TB, file string) *access.Authenticator {
	tb.Helper()
	limits := access.DefaultLimits()
	limits.MaxTTL = dlm.MaxTTL
	auth, err := access.NewAuthenticator(file, limits)
	Must(tb, err)
	return auth
}

// Client returns an entry of a clients file. The client's token is its name.
func Client(name string, settings ...string) string {
	return strings.Join(append([]string{name + ":", "token-sha256: " + access.HashToken(name)}, settings...), "\n  ") + "\n"
}

// File writes a temporary file and returns its path.
func File(tb testing.TB, content string) string {
	path := filepath.Join(tb.TempDir(), "file")
	Must(tb, os.WriteFile(path, []byte(content), 0o600))
	return path
}

// Must fails the test on an error.
func Must(tb testing.TB, err error) {
	tb.Helper()
	if err != nil {
		tb.Fatal(err)
	}
}

// WantError requires an error that matches target and has all the phrases.
func WantError(tb testing.TB, err, target error, phrases ...string) {
	tb.Helper()
	if !errors.Is(err, target) {
		tb.Fatalf("got error %v, want %v", err, target)
	}
	WantText(tb, err.Error(), phrases...)
}

// WantText requires the text to have all the phrases.
func WantText(tb testing.TB, text string, phrases ...string) {
	tb.Helper()
	for _, phrase := range phrases {
		if !strings.Contains(text, phrase) {
			tb.Errorf("%q is missing from:\n%.2000s", phrase, text)
		}
	}
}

// Eventually polls until the condition holds.
func Eventually(tb testing.TB, what string, condition func() bool) {
	tb.Helper()
	for start := time.Now(); !condition(); time.Sleep(10 * time.Millisecond) {
		if time.Since(start) > Patience {
			tb.Fatalf("timed out waiting for %s", what)
		}
	}
}

// AwaitWaiters waits until the key has exactly n waiters.
func AwaitWaiters(tb testing.TB, store driver.Inspector, key string, n int) {
	tb.Helper()
	Eventually(tb, fmt.Sprintf("%d waiters on %q", n, key), func() bool {
		info, err := store.Inspect(tb.Context(), key)
		return err == nil && len(info.Waiters) == n
	})
}

// Log collects output. It is safe for concurrent use.
type Log struct {
	mu   sync.Mutex
	text strings.Builder
}

func (l *Log) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(p)
}

func (l *Log) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.String()
}

// Await waits for a regular expression, and returns its last group.
func (l *Log) Await(tb testing.TB, pattern string) string {
	tb.Helper()
	expression := regexp.MustCompile(pattern)
	Eventually(tb, "the output "+pattern, func() bool { return expression.MatchString(l.String()) })
	match := expression.FindStringSubmatch(l.String())
	return match[len(match)-1]
}
