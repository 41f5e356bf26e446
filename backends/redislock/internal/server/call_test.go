package server

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/go-dlm/dlm/driver"
)

func probeKey(ctx context.Context, c *Conn, key string) error {
	_, err := c.Do(ctx, Call{Script: probeScript, Keys: []string{key}, Ack: true})
	return err
}

// A reply that cannot be read says nothing about the call: it may have been
// carried out. A node that has left the cluster was not asked.
func TestRepliesThatSayNothing(t *testing.T) {
	t.Parallel()
	single := &Conn{}
	c := redis.NewClusterClient(&redis.ClusterOptions{Addrs: []string{"127.0.0.1:1"}})
	t.Cleanup(func() { c.Close() })
	cluster := New(c, Config{})
	for _, tc := range []struct {
		name    string
		d       *Conn
		err     error
		certain bool
	}{
		{"spoilt", single, errors.New(`redis: invalid reply: "HTTP/1.1 400 Bad Request"`), false},
		{"spoilt TLS", single, tls.RecordHeaderError{Msg: "oversized record received with length 21536"}, false},
		{"no trust in a certificate", single, &tls.CertificateVerificationError{Err: errors.New("expired")}, true},
		{"node gone from a cluster", cluster, redis.ErrClosed, true},
		{"client closed", single, redis.ErrClosed, false},
	} {
		err := tc.d.classifyCall(t.Context(), tc.err)
		if certain := errors.Is(err, driver.ErrNotApplied) || errors.Is(err, driver.ErrInvalid); certain != tc.certain {
			t.Errorf("%s: %v", tc.name, err)
		}
	}
}

// panics is a hook of the user's that is broken.
type panics struct{}

func (panics) DialHook(next redis.DialHook) redis.DialHook { return next }

func (panics) ProcessHook(redis.ProcessHook) redis.ProcessHook {
	return func(context.Context, redis.Cmder) error { panic("broken hook") }
}

func (panics) ProcessPipelineHook(redis.ProcessPipelineHook) redis.ProcessPipelineHook {
	return func(context.Context, []redis.Cmder) error { panic("broken hook") }
}

// A panic in the client is an error of the call, in whichever goroutine it is.
func TestClientPanics(t *testing.T) {
	t.Parallel()
	hooked := func(replicas int) *Conn {
		c := redis.NewClient(&redis.Options{Addr: "127.0.0.1:1"})
		t.Cleanup(func() { c.Close() })
		c.AddHook(panics{})
		return New(c, Config{Replicas: replicas})
	}
	d, acked := hooked(0), hooked(1)
	batched := func() error {
		call := &Call{Script: probeScript}
		batch := []*request{{Call: call, ctx: t.Context()}, {Call: call, ctx: t.Context()}}
		d.runBatch(batch)
		return batch[1].err
	}
	for name, f := range map[string]func() error{
		"alone":        func() error { return probeKey(t.Context(), d, "k") },
		"batched":      batched,
		"acknowledged": func() error { return probeKey(t.Context(), acked, "k") },
		"info":         func() error { _, err := d.Info(t.Context()); return err },
		"scan":         func() error { _, err := d.Scan(t.Context(), ""); return err },
	} {
		if err := f(); err == nil || !strings.Contains(err.Error(), "panicked: broken hook") {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// counter is a hook that counts commands.
type counter struct {
	panics
	n *atomic.Int32
}

func (s counter) ProcessPipelineHook(next redis.ProcessPipelineHook) redis.ProcessPipelineHook {
	return func(ctx context.Context, cmds []redis.Cmder) error {
		s.n.Add(int32(len(cmds)))
		return next(ctx, cmds)
	}
}

// The user's hooks see lone calls, too, each once, and however many backends
// share the client.
func TestHooksSeeLoneCalls(t *testing.T) {
	t.Parallel()
	c := redis.NewClient(&redis.Options{Addr: "127.0.0.1:1", DialerRetries: 1})
	defer c.Close()
	var n atomic.Int32
	c.AddHook(counter{n: &n})
	for range 3 {
		d := New(c, Config{})
		if err := probeKey(t.Context(), d, "k"); !errors.Is(err, driver.ErrNotApplied) {
			t.Errorf("%v, want a failure to connect", err)
		}
	}
	if n.Load() != 3 {
		t.Errorf("the hook saw %d of 3 calls", n.Load())
	}
}

// fakeServer is a hook that handles commands in place of a server.
type fakeServer func(args []any) (any, error)

func (fakeServer) DialHook(next redis.DialHook) redis.DialHook { return next }

func (f fakeServer) ProcessHook(redis.ProcessHook) redis.ProcessHook {
	return func(_ context.Context, cmd redis.Cmder) error {
		reply, err := f(cmd.Args())
		cmd.SetErr(err)
		if c, ok := cmd.(interface{ SetVal(any) }); ok {
			c.SetVal(reply)
		}
		return err
	}
}

func (f fakeServer) ProcessPipelineHook(redis.ProcessPipelineHook) redis.ProcessPipelineHook {
	return func(ctx context.Context, cmds []redis.Cmder) (err error) {
		for _, cmd := range cmds {
			err = cmp.Or(err, f.ProcessHook(nil)(ctx, cmd))
		}
		return err
	}
}

// However many calls wait for a node of a cluster that hangs, the others are asked.
func TestNodeOfClusterHangs(t *testing.T) {
	t.Parallel()
	const hung, well = "hung:1", "well:1"
	thaw := make(chan struct{})
	defer close(thaw)
	hanging := make(chan struct{}, maxPipelines)
	client := redis.NewClusterClient(&redis.ClusterOptions{
		DisableRoutingPolicies: true, // it need not know the commands
		ClusterSlots: func(context.Context) ([]redis.ClusterSlot, error) {
			return []redis.ClusterSlot{
				{Start: 0, End: 8191, Nodes: []redis.ClusterNode{{Addr: hung}}},
				{Start: 8192, End: 16383, Nodes: []redis.ClusterNode{{Addr: well}}},
			}, nil
		},
		NewClient: func(opts *redis.Options) *redis.Client {
			c := redis.NewClient(opts)
			c.AddHook(fakeServer(func([]any) (any, error) {
				if opts.Addr == hung {
					hanging <- struct{}{}
					<-thaw
				}
				return int64(1), nil
			}))
			return c
		},
	})
	t.Cleanup(func() { client.Close() })
	d := New(client, Config{})
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	for range maxPipelines {
		go func() { _ = probeKey(ctx, d, "bar") }()
		<-hanging
	}
	queued, stop := context.WithTimeout(ctx, 50*time.Millisecond)
	defer stop()
	if err := probeKey(queued, d, "bar"); !errors.Is(err, driver.ErrNotApplied) {
		t.Errorf("a call behind the hung pipelines: %v, want ErrNotApplied", err)
	}
	if err := probeKey(ctx, d, "foo"); err != nil {
		t.Errorf("the other node: %v", err)
	}
}
