package zklock_test

import (
	"context"
	"errors"
	"net"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm/backends/zklock"
	"github.com/go-dlm/dlm/driver"
)

// openOverPipe returns a backend whose server responds to a connection's first
// request after a delay, and then closes it.
func openOverPipe(t *testing.T, delay time.Duration, response string) *zklock.Backend {
	t.Helper()
	b, err := zklock.New([]string{"pipe"}, &zklock.Options{Dial: func(string, string, time.Duration) (net.Conn, error) {
		client, server := net.Pipe()
		go func() {
			defer server.Close()
			_, _ = server.Read(make([]byte, 100))
			select {
			case <-time.After(delay):
				_, _ = server.Write([]byte(response))
			case <-t.Context().Done():
			}
		}()
		return client, nil
	}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := b.Close(); err != nil {
			t.Error(err)
		}
	})
	return b
}

func TestServersThatDoNotServe(t *testing.T) {
	t.Parallel()
	for response, want := range map[string]zklock.Problem{"": "", "HTTP/1.1 400 Bad Request\r\n\r\n": zklock.ProblemNotZooKeeper} {
		synctest.Test(t, func(t *testing.T) {
			b := openOverPipe(t, 0, response)
			ctx, cancel := context.WithTimeout(t.Context(), 500*time.Millisecond)
			defer cancel()
			_, err := b.Acquire(ctx, driver.Request{Key: "k", Owner: "a", TTL: time.Minute, Limit: 1})
			if !errors.Is(err, driver.ErrNotApplied) || !errors.Is(err, context.DeadlineExceeded) {
				t.Errorf("response %q: %v, want a timeout without effect", response, err)
			}
			if e, ok := errors.AsType[*zklock.ServerError](err); want != "" && (!ok || e.Problem != want) {
				t.Errorf("response %q: %v, want problem %q", response, err, want)
			}
			findings, err := b.Check(t.Context())
			if err != nil || len(findings) == 0 || findings[0].Severity != driver.SeverityCritical || findings[0].Fix == "" {
				t.Errorf("response %q: Check found %+v, %v", response, findings, err)
			}
		})
	}
}

func TestCheckWaitsForSlowStatus(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		start := time.Now()
		findings, err := openOverPipe(t, 3*time.Second, "Mode: leader\n").Check(t.Context())
		running := slices.ContainsFunc(findings, func(f driver.Finding) bool { return f.Detail == "running as leader" })
		if took := time.Since(start); err != nil || !running || took > 5*time.Second {
			t.Errorf("Check = %+v, %v after %v; want the server's role within 5s", findings, err, took)
		}
	})
}
