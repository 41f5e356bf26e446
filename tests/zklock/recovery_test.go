package zklock_test

import (
	"bytes"
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/backends/zklock"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/tests/rig"
	"github.com/go-dlm/dlm/tests/servers"
)

func TestEmptyDataDirectory(t *testing.T) {
	r := newFixture(t, servers.StartZooKeeper(t, nil))
	t.Parallel()
	var logged bytes.Buffer
	b := r.openWith(zklock.Options{SessionTimeout: session, Logger: slog.New(slog.NewTextHandler(&logged, nil))})
	m := r.Manage(b, &dlm.LockConfig{MaxRetries: -1})
	for range 50 {
		r.Release(r.Acquire(m, "k", time.Minute))
	}
	old := r.Acquire(m, "k", time.Minute)
	r.nodes[0].Wipe()

	r.Until("Inspect reports the server as unreachable", func() bool {
		ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
		defer cancel()
		_, err := b.Inspect(ctx, "k")
		unreachable := errors.As(err, new(*driver.UnreachableError)) || errors.As(err, new(*net.OpError))
		if !unreachable && !errors.Is(err, context.DeadlineExceeded) { // the client may not have noticed yet
			t.Fatalf("Inspect on a dead server = %v", err)
		}
		return unreachable
	})

	r.nodes[0].Restart()
	next := r.Acquire(m, "k", time.Minute)
	if !errors.Is(old.Err(), dlm.ErrLost) {
		t.Errorf("the old lock has error %v, want ErrLost", old.Err())
	}
	r.Release(next)
	r.Release(r.Acquire(m, "k", time.Minute))
	if n := strings.Count(logged.String(), "fencing tokens restarted"); n != 1 {
		t.Errorf("token %d after %d logged %q, want one warning", next.Token, old.Token, &logged)
	}
}

// stallingConn can withhold a request. The client then sees a broken connection,
// while the server's end stays open.
type stallingConn struct {
	net.Conn
	stalled  atomic.Bool
	withheld chan []byte
}

func (c *stallingConn) Write(p []byte) (int, error) {
	if !bytes.Contains(p, []byte("/stalled")) {
		return c.Conn.Write(p)
	}
	c.stalled.Store(true)
	c.withheld <- slices.Clone(p)
	return len(p), c.Conn.SetReadDeadline(time.Now())
}

func (c *stallingConn) Read(p []byte) (int, error) {
	if c.stalled.Load() {
		return 0, io.EOF
	}
	return c.Conn.Read(p)
}

func (*stallingConn) Close() error { return nil }

func TestLateRequestAfterWithdrawal(t *testing.T) {
	r := onSharedServer(t)
	r.create("")
	first := &stallingConn{withheld: make(chan []byte, 1)}
	b := r.openWith(zklock.Options{Dial: func(network, addr string, _ time.Duration) (net.Conn, error) {
		conn, err := new(net.Dialer).DialContext(t.Context(), network, addr)
		if err != nil || first.Conn != nil {
			return conn, err
		}
		first.Conn = conn
		return first, nil
	}})
	if _, err := b.Acquire(r.Ctx(), request("stalled", "a")); err == nil || errors.Is(err, driver.ErrNotApplied) {
		t.Fatalf("Acquire = %v, want an unknown outcome", err)
	}
	defer first.Conn.Close()
	r.Must(b.Release(r.Ctx(), driver.Lease{Key: "stalled", Owner: "a"}))

	// Deliver the request, and wait for a response or the end of the connection.
	r.Must(first.SetDeadline(time.Now().Add(rig.Timeout)))
	_, _ = first.Conn.Write(<-first.withheld)
	_, _ = first.Conn.Read(make([]byte, 1))
	r.Granted(b, request("stalled", "b"))
}

// hookedConn calls a function before each request.
type hookedConn struct {
	net.Conn
	beforeWrite func([]byte)
}

func (c hookedConn) Write(p []byte) (int, error) {
	c.beforeWrite(p)
	return c.Conn.Write(p)
}

// Between a reader's listing and its creation, the parent is replaced by one that
// has the same version and a writer.
func TestTryOnRecreatedParent(t *testing.T) {
	r := onSharedServer(t)
	other := r.openWith(zklock.Options{})
	reader := driver.Request{Key: "k", Owner: "first", TTL: time.Minute, Limit: 1, Mode: driver.Shared}
	lease := r.Granted(other, reader)
	var creations atomic.Int32
	b := r.openWith(zklock.Options{Dial: func(network, addr string, _ time.Duration) (net.Conn, error) {
		conn, err := new(net.Dialer).DialContext(t.Context(), network, addr)
		return hookedConn{conn, func(p []byte) {
			// The first creation assumes a free key and fails.
			if bytes.Contains(p, []byte("-late-")) && creations.Add(1) == 2 {
				released := other.Release(r.Ctx(), lease)
				if _, err := other.Acquire(r.Ctx(), request("k", "writer")); released != nil || err != nil {
					t.Error(released, err)
				}
			}
		}}, err
	}})
	reader.Owner = "late"
	if held := r.Refused(b, reader); held.Holder != "writer" || len(r.children("k")) != 1 {
		t.Errorf("%+v with nodes %q, want only the writer", held, r.children("k"))
	}
}
