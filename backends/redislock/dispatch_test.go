package redislock

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/go-dlm/dlm/driver"
)

// Tasks may begin while somebody waits for their end.
func TestTasksBeginDuringWait(t *testing.T) {
	t.Parallel()
	var tasks tasks
	var wg sync.WaitGroup
	for range 4 {
		wg.Go(func() {
			for range 1000 {
				tasks.start(func() {})
			}
		})
		wg.Go(func() {
			for range 1000 {
				tasks.wait()
			}
		})
	}
	wg.Wait()
	tasks.wait()
	if tasks.n != 0 || tasks.idle != nil {
		t.Errorf("%d tasks are left", tasks.n)
	}
}

// undialled returns a dispatcher over a client that must not be used.
func undialled(t *testing.T) *dispatcher {
	t.Helper()
	c := redis.NewClient(&redis.Options{Dialer: func(context.Context, string, string) (net.Conn, error) {
		t.Error("the call is sent")
		return nil, errors.New("must not be dialled")
	}})
	t.Cleanup(func() { c.Close() })
	return newDispatcher(c, 0, 0)
}

// A question whose owner has given up is not sent, and is not waited for.
func TestGivenUpIsNotSent(t *testing.T) {
	t.Parallel()
	d := undialled(t)
	_, err := d.do(&call{
		ctx: t.Context(), script: quorumAcquireScript, owners: []string{"a"}, tracked: true, over: func() bool { return true },
	})
	if !errors.Is(err, driver.ErrNotApplied) {
		t.Errorf("%v, want it not applied", err)
	}
	if len(d.tracked) > 0 {
		t.Error("it is waited for")
	}
	if err := d.awaitTracked(t.Context(), "a"); err != nil {
		t.Error(err)
	}
}

// An owner is told the token of its earlier grant only if a majority still has it.
func TestTokenOfEarlierGrant(t *testing.T) {
	t.Parallel()
	q := &Quorum{majority: 2}
	for _, tc := range []struct {
		name         string
		before, want int64
		tokens, as   []int64
	}{
		{"new", 0, 7, []int64{7, 7}, []int64{0, 0}},
		{"again", 5, 5, []int64{5, 5}, []int64{1, 1}},
		{"again, and one node by itself", 5, 5, []int64{5, 5}, []int64{1, 0}},
		{"again, and one node by a later vote", 5, 5, []int64{5, 7, 5}, []int64{1, 1, 1}},
		{"released by another client, and granted anew", 5, 7, []int64{7, 7}, []int64{1, 1}},
		{"lapsed, and granted anew by a majority", 5, 7, []int64{5, 7, 7}, []int64{1, 1, 1}},
	} {
		v := &vote{token: tc.before}
		for i, token := range tc.tokens {
			q.count(v, answer{node: &node{index: i}, reply: []any{int64(1), int64(1), token, tc.as[i]}})
		}
		if !q.agree(t.Context(), 0, v, &driver.Request{}, 1) || v.token != tc.want {
			t.Errorf("%s: token %d, want %d", tc.name, v.token, tc.want)
		}
	}
}

// A reply that cannot be read says nothing about the call: it may have been
// carried out. A node that has left the cluster was not asked.
func TestRepliesThatSayNothing(t *testing.T) {
	t.Parallel()
	single := undialled(t)
	c := redis.NewClusterClient(&redis.ClusterOptions{Addrs: []string{"127.0.0.1:1"}})
	t.Cleanup(func() { c.Close() })
	cluster := newDispatcher(c, 0, 0)
	for _, tc := range []struct {
		name    string
		d       *dispatcher
		err     error
		certain bool
	}{
		{"spoilt", single, errors.New(`redis: invalid reply: "HTTP/1.1 400 Bad Request"`), false},
		{"spoilt TLS", single, tls.RecordHeaderError{Msg: "oversized record received with length 21536"}, false},
		{"no trust in a certificate", single, &tls.CertificateVerificationError{Err: errors.New("expired")}, true},
		{"node gone from a cluster", cluster, redis.ErrClosed, true},
		{"client closed", single, redis.ErrClosed, false},
	} {
		_, err := tc.d.result(&call{ctx: t.Context(), err: tc.err})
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
	hooked := func(replicas int) *dispatcher {
		c := redis.NewClient(&redis.Options{Addr: "127.0.0.1:1"})
		t.Cleanup(func() { c.Close() })
		c.AddHook(panics{})
		return newDispatcher(c, replicas, 0)
	}
	d, acked := hooked(0), hooked(1)
	together := func() error {
		batch := []*call{{ctx: t.Context(), script: probeScript}, {ctx: t.Context(), script: probeScript}}
		for _, c := range batch {
			c.done = make(chan struct{})
		}
		d.send(batch)
		return errors.Join(batch[0].err, batch[1].err)
	}
	for name, f := range map[string]func() error{
		"alone":    func() error { _, err := d.run(t.Context(), probeScript, nil); return err },
		"together": together,
		"acknowledged": func() error {
			_, err := acked.do(&call{ctx: t.Context(), script: probeScript, ack: true})
			return err
		},
		"info": func() error { _, err := d.info(t.Context()); return err },
		"scan": func() error {
			_, err := scanKeys(t.Context(), []redis.Cmdable{d.client}, "dlm:", "", "")
			return err
		},
	} {
		if err := f(); err == nil || !strings.Contains(err.Error(), "panicked: broken hook") {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// seen is a hook that counts commands.
type seen struct {
	panics
	n *atomic.Int32
}

func (s seen) ProcessPipelineHook(next redis.ProcessPipelineHook) redis.ProcessPipelineHook {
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
	c.AddHook(seen{n: &n})
	for range 3 {
		d := newDispatcher(c, 0, 0)
		if _, err := d.run(t.Context(), probeScript, nil); !errors.Is(err, driver.ErrNotApplied) {
			t.Errorf("%v, want a failure to connect", err)
		}
	}
	if n.Load() != 3 {
		t.Errorf("the hook saw %d of 3 calls", n.Load())
	}
}

// answers is a hook that answers commands in place of a server.
type answers func(args []any) (any, error)

func (answers) DialHook(next redis.DialHook) redis.DialHook { return next }

func (f answers) ProcessHook(redis.ProcessHook) redis.ProcessHook {
	return func(_ context.Context, cmd redis.Cmder) error {
		reply, err := f(cmd.Args())
		cmd.SetErr(err)
		if c, ok := cmd.(interface{ SetVal(any) }); ok {
			c.SetVal(reply)
		}
		return err
	}
}

func (f answers) ProcessPipelineHook(redis.ProcessPipelineHook) redis.ProcessPipelineHook {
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
			c.AddHook(answers(func([]any) (any, error) {
				if opts.Addr == hung {
					<-thaw
				}
				return int64(1), nil
			}))
			return c
		},
	})
	t.Cleanup(func() { client.Close() })
	d := newDispatcher(client, 0, 0)
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()
	var batches sync.WaitGroup
	for range 200 {
		batches.Go(func() {
			d.sendApart([]*call{{ctx: ctx, script: probeScript, keys: []string{"bar"}, done: make(chan struct{})}})
		})
	}
	sent := make(chan struct{})
	go func() {
		batches.Wait()
		close(sent)
	}()
	select {
	case <-sent:
	case <-ctx.Done():
		t.Error("the batches wait for the node that hangs")
	}
	if _, err := d.run(ctx, probeScript, []string{"foo"}); err != nil {
		t.Errorf("the other node: %v", err)
	}
}

// A vote that certainly had no effect does not speak for those before it: they may have
// left a ticket.
func TestSecondVoteFails(t *testing.T) {
	t.Parallel()
	refused := &net.OpError{Op: "dial", Err: errors.New("refused by the test")}
	first := []any{
		[]any{int64(1), int64(1), int64(7), int64(0)},                                // grants
		[]any{int64(0), int64(1), "other", int64(1), int64(1e6), int64(1), int64(5)}, // gives a ticket
		nil, // is away
	}
	clients := make([]redis.UniversalClient, len(first))
	for i, reply := range first {
		var votes atomic.Int32
		c := redis.NewClient(&redis.Options{})
		t.Cleanup(func() { c.Close() })
		c.AddHook(answers(func(args []any) (any, error) {
			switch {
			case args[1] != quorumAcquireScript.sha:
				return int64(1), nil
			case votes.Add(1) > 1 || reply == nil:
				return nil, refused
			}
			return reply, nil
		}))
		clients[i] = c
	}
	q, err := NewQuorum(clients, nil)
	if err != nil {
		t.Fatal(err)
	}
	defer q.Close()
	for _, n := range q.nodes {
		n.setup.end(nil)
	}
	_, err = q.Acquire(t.Context(), driver.Request{Key: "k", Owner: "a", TTL: time.Minute, Limit: 1, Enqueue: true})
	if err == nil || errors.Is(err, driver.ErrHeld) || withoutEffect(err) {
		t.Errorf("%v, want an unknown outcome", err)
	}
}
