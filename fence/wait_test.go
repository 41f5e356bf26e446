package fence_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm/fence"
)

// hungExecutor is a transaction whose statements wait for a row.
type hungExecutor struct{}

func (hungExecutor) Exec(ctx context.Context, _ string, _ ...any) (int64, error) {
	<-ctx.Done()
	return 0, ctx.Err()
}

func (hungExecutor) QueryInt64(context.Context, string, ...any) (int64, error) { return 0, nil }

// blockedWrite has a holder with the token 5 pause inside a write until the test ends,
// and returns a write of the next holder.
type blockedWrite func(t *testing.T, maxWait time.Duration) func(context.Context) error

func blockedSQL(dialect fence.Dialect) blockedWrite {
	return func(t *testing.T, maxWait time.Duration) func(context.Context) error {
		g, err := fence.NewSQL(dialect, &fence.SQLOptions{MaxWait: maxWait})
		if err != nil {
			t.Fatal(err)
		}
		return func(ctx context.Context) error { return g.CheckWith(ctx, hungExecutor{}, "r", 6) }
	}
}

func blockedMemory(t *testing.T, maxWait time.Duration) func(context.Context) error {
	g, err := fence.NewMemory(&fence.MemoryOptions{MaxWait: maxWait})
	if err != nil {
		t.Fatal(err)
	}
	go func() {
		_ = g.Do(t.Context(), "r", 5, func(context.Context) error { <-t.Context().Done(); return nil })
	}()
	return func(ctx context.Context) error {
		return g.Do(ctx, "r", 6, func(context.Context) error { return nil })
	}
}

func blockedFile(t *testing.T, _ time.Duration) func(context.Context) error {
	path := filepath.Join(t.TempDir(), "state")
	go func() {
		_ = fence.WriteFileUntil(t.Context(), path, nil, 0o600, 5, func(string) error { <-t.Context().Done(); return io.EOF })
	}()
	return func(ctx context.Context) error { return fence.WriteFile(ctx, path, nil, 0o600, 6) }
}

func TestWaitIsBounded(t *testing.T) {
	t.Parallel()
	needFlock(t)
	const deadline = time.Minute
	for name, block := range map[string]blockedWrite{
		"PostgreSQL": blockedSQL(fence.PostgreSQL), "MySQL": blockedSQL(fence.MySQL), "SQLite": blockedSQL(fence.SQLite),
		"memory": blockedMemory, "file": blockedFile,
	} {
		for _, c := range []struct {
			maxWait, waited time.Duration
			want            error
		}{
			{0, 30 * time.Second, fence.ErrBlocked},
			{time.Second, time.Second, fence.ErrBlocked},
			{-1, deadline, context.DeadlineExceeded},
		} {
			if name == "file" && c.maxWait != 0 {
				continue // WriteFile has no options
			}
			t.Run(fmt.Sprint(name, "/", c.maxWait), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					write := block(t, c.maxWait)
					synctest.Wait()
					ctx, cancel := context.WithTimeout(t.Context(), deadline)
					defer cancel()
					start := time.Now()
					if err := write(ctx); !errors.Is(err, c.want) || time.Since(start) != c.waited {
						t.Errorf("got %v after %v, want %v after %v", err, time.Since(start), c.want, c.waited)
					}
				})
			})
		}
	}
}

// Only a higher token cancels a slow function, which has the token 5 and takes 20s.
func TestMemoryCancelsOnlyStaleFunctions(t *testing.T) {
	t.Parallel()
	const work = 20 * time.Second
	for _, c := range []struct {
		token         int64
		grace, waited time.Duration
		first         error
	}{
		{6, 0, 5 * time.Second, fence.ErrStale},
		{6, time.Second, time.Second, fence.ErrStale},
		{6, -1, work, nil},
		{5, 0, work, nil},
	} {
		synctest.Test(t, func(t *testing.T) {
			g, err := fence.NewMemory(&fence.MemoryOptions{Grace: c.grace})
			if err != nil {
				t.Fatal(err)
			}
			first := make(chan error, 1)
			go func() {
				first <- g.Do(t.Context(), "r", 5, func(ctx context.Context) error {
					select {
					case <-ctx.Done():
					case <-time.After(work):
					}
					return context.Cause(ctx)
				})
			}()
			synctest.Wait()
			start := time.Now()
			err = g.Do(t.Context(), "r", c.token, func(context.Context) error { return nil })
			if firstErr := <-first; err != nil || time.Since(start) != c.waited || !errors.Is(firstErr, c.first) {
				t.Errorf("%+v: got %v after %v; the first call got %v", c, err, time.Since(start), firstErr)
			}
		})
	}
}

// A client that stops sending its body, or reading the response, does not keep the resource.
func TestHandlerAbortsPausedClient(t *testing.T) {
	t.Parallel()
	for name, stall := range map[string]func(http.ResponseWriter, *http.Request) error{
		"request": func(_ http.ResponseWriter, r *http.Request) error {
			_, err := io.ReadAll(r.Body)
			return err
		},
		"response": func(w http.ResponseWriter, _ *http.Request) (err error) {
			err = http.NewResponseController(w).EnableFullDuplex()
			for chunk := make([]byte, 1<<16); err == nil; {
				_, err = w.Write(chunk)
			}
			return err
		},
	} {
		t.Run(name, func(t *testing.T) {
			g, err := fence.NewMemory(&fence.MemoryOptions{Grace: time.Millisecond})
			if err != nil {
				t.Fatal(err)
			}
			entered, stalled := make(chan struct{}), make(chan error, 1)
			server := httptest.NewServer(fence.Handler(g, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				if r.Header.Get(fence.HeaderToken) == "5" {
					close(entered)
					stalled <- stall(w, r)
				}
			}), nil))
			defer server.Close()
			paused, err := new(net.Dialer).DialContext(t.Context(), "tcp", server.Listener.Addr().String())
			if err != nil {
				t.Fatal(err)
			}
			defer paused.Close()
			fmt.Fprintf(paused, "PUT / HTTP/1.1\r\nHost: h\r\n%s: r\r\n%s: 5\r\nContent-Length: 9\r\n\r\nhalf", fence.HeaderKey, fence.HeaderToken)
			<-entered

			req, err := http.NewRequestWithContext(t.Context(), http.MethodPut, server.URL, nil)
			if err != nil {
				t.Fatal(err)
			}
			if err := fence.SetHeader(req.Header, "r", 6); err != nil {
				t.Fatal(err)
			}
			resp, err := server.Client().Do(req)
			if err != nil {
				t.Fatal(err)
			}
			defer resp.Body.Close()
			if resp.StatusCode != http.StatusOK {
				t.Fatalf("the next holder got %s", resp.Status)
			}
			if <-stalled == nil {
				t.Error("the paused client's handler saw no error")
			}
		})
	}
}
