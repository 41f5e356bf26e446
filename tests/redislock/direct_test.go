package redislock_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/go-dlm/dlm/backends/redislock"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/tests/servers"
)

// directRig is a backend with Options.Direct, whose direct connection a test can observe.
type directRig struct {
	*rig
	b      *redislock.Backend
	client *redis.Client
	// sent counts the requests on direct connections, and open those connections.
	sent, open atomic.Int64
	// intercept, if set, takes the place of the next write of a request on a direct connection.
	intercept atomic.Pointer[func(conn net.Conn, request []byte)]
	keys      int
}

// directWatchConn recognizes a direct connection by its login, which asks for RESP2.
type directWatchConn struct {
	net.Conn
	rig    *directRig
	direct atomic.Bool
}

func (c *directWatchConn) Write(p []byte) (int, error) {
	if bytes.Contains(p, []byte("hello\r\n$1\r\n2\r\n")) {
		c.direct.Store(true)
		c.rig.open.Add(1)
	}
	if c.direct.Load() && bytes.Contains(p, []byte("evalsha")) {
		c.rig.sent.Add(1)
		if intercept := c.rig.intercept.Swap(nil); intercept != nil {
			(*intercept)(c.Conn, bytes.Clone(p))
			return len(p), nil
		}
	}
	return c.Conn.Write(p)
}

func (c *directWatchConn) Close() error {
	if c.direct.Swap(false) {
		c.rig.open.Add(-1)
	}
	return c.Conn.Close()
}

func newDirectRig(t *testing.T, s *servers.Redis, opts redis.Options) *directRig {
	d := &directRig{rig: rigOn(t, s)}
	opts.Addr, opts.ReadTimeout = s.Addr(), time.Minute
	opts.Dialer = func(ctx context.Context, network, addr string) (net.Conn, error) {
		conn, err := new(net.Dialer).DialContext(ctx, network, addr)
		if err != nil {
			return nil, err
		}
		return &directWatchConn{Conn: conn, rig: d}, nil
	}
	d.client = newClient(opts)
	t.Cleanup(func() { d.client.Close() })
	d.b = backend(t, d.client, redislock.Options{Direct: true})
	return d
}

// untilDirect repeats a call, each time with a new key, until it has used the direct connection.
func (d *directRig) untilDirect(name string, call func(key string)) {
	d.Helper()
	eventually(d.T, name+" is sent directly", func() bool {
		for range 20 { // enough to open the connection
			lease, err := try(d.T, d.b, "busy", "a")
			must(d.T, errors.Join(err, d.b.Release(d.Context(), lease)))
		}
		d.keys++
		before := d.sent.Load()
		call(fmt.Sprint(name, d.keys))
		return d.sent.Load() > before
	})
}

// A direct connection has the client's user and database, and its calls have the usual results.
func TestDirectCalls(t *testing.T) {
	t.Parallel()
	s := servers.StartRedis(t, nil)
	s.MustDo("ACL", "SETUSER", "app", "on", ">secret", "~*", "&*", "+@all")
	login := redis.Options{Addr: s.Addr(), Username: "app", Password: "secret", DB: 3}
	d, otherClient := newDirectRig(t, s, login), newClient(login)
	defer otherClient.Close()
	other := backend(t, otherClient, redislock.Options{})

	d.untilDirect("grant", func(key string) {
		lease, err := try(t, d.b, key, "a")
		must(t, err)
		_, err = try(t, other, key, "b")
		if held, ok := errors.AsType[*driver.HeldError](err); !ok || held.Token != lease.Token {
			t.Fatalf("got %v, want the holder of token %d", err, lease.Token)
		}
	})
	d.untilDirect("refusal", func(key string) {
		lease, err := try(t, other, key, "b")
		must(t, err)
		_, err = try(t, d.b, key, "a")
		if held, ok := errors.AsType[*driver.HeldError](err); !ok || held.Holder != "b" || held.Token != lease.Token {
			t.Fatalf("got %v, want the holder b", err)
		}
	})
	d.untilDirect("uncached script", func(key string) {
		s.MustDo("SCRIPT", "FLUSH")
		_, err := try(t, d.b, key, "a")
		must(t, err)
	})
	d.untilDirect("error", func(key string) {
		must(t, otherClient.Set(t.Context(), record("dlm:", key), "foreign", 0).Err())
		if _, err := try(t, d.b, key, "a"); !problem(err, redislock.ProblemForeign, driver.ErrInvalid) {
			t.Fatalf("got %v, want foreign data", err)
		}
	})
	d.untilDirect("user", func(key string) {
		_, err := try(t, d.b, key, "a")
		must(t, err)
	})
	for client := range strings.Lines(fmt.Sprint(s.MustDo("CLIENT", "LIST"))) {
		if strings.Contains(client, "cmd=eval") && !strings.Contains(client, "user=app") {
			t.Errorf("another user has run a script: %s", client)
		}
	}

	must(t, d.client.Close())
	if _, err := try(t, d.b, "closed", "a"); !errors.Is(err, driver.ErrClosed) {
		t.Errorf("with a closed client: %v", err)
	}
	must(t, d.b.Close())
	eventually(t, "the direct connection is closed", func() bool { return d.open.Load() == 0 })
}

// A caller returns when its context ends or the connection breaks. Its request then takes
// nothing if it arrives after the withdrawal.
func TestDirectLateRequest(t *testing.T) {
	t.Parallel()
	s := servers.StartRedis(t, nil)
	for _, broken := range []bool{false, true} {
		s.MustDo("FLUSHALL")
		d := newDirectRig(t, s, redis.Options{})
		d.untilDirect("late", func(key string) {
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			var route net.Conn
			var late []byte
			d.intercept.Store(new(func(conn net.Conn, request []byte) {
				route, late = conn, request
				if broken {
					conn.Close()
				} else {
					cancel()
				}
			}))
			_, err := d.b.Acquire(ctx, request(key, "a", time.Minute))
			if d.intercept.Swap(nil) != nil {
				return // it went in a pipeline
			}
			if err == nil || errors.Is(err, driver.ErrNotApplied) {
				t.Fatalf("got %v, want an unknown outcome", err)
			}
			must(t, d.b.Release(t.Context(), driver.Lease{Key: key, Owner: "a"}))
			cancellations := func() int64 { return d.admin.Exists(t.Context(), record("dlm:", key)+":c").Val() }
			if cancellations() == 0 {
				t.Fatal("the request was not cancelled")
			}

			if broken {
				route, err = new(net.Dialer).DialContext(t.Context(), "tcp", s.Addr())
				must(t, err)
				defer route.Close()
			}
			_, err = route.Write(late)
			must(t, err)
			if broken {
				_, err = route.Read(make([]byte, 1))
				must(t, err)
			} else {
				eventually(t, "the response removes the cancellation", func() bool { return cancellations() == 0 })
			}
			if info, err := d.b.Inspect(t.Context(), key); err != nil || len(info.Holders) > 0 {
				t.Fatalf("after the late request: %+v, %v", info, err)
			}
		})
	}
}
