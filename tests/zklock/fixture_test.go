package zklock_test

import (
	"cmp"
	"context"
	"errors"
	"math"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/go-zookeeper/zk"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/backends/zklock"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/tests/rig"
	"github.com/go-dlm/dlm/tests/servers"
)

const (
	// session is for tests that wait for a session to expire, longSession for all others.
	session     = 6 * time.Second
	longSession = time.Minute
	// saturatedRoot has a key "k" whose child counter is close to its maximum.
	saturatedRoot = "/saturated"
)

// sharedServer runs while any test uses it.
type sharedServer struct {
	testing.TB // the test that is starting or stopping it

	mu       sync.Mutex
	users    int
	nodes    []*servers.ZooKeeper
	cleanups []func()
}

var shared sharedServer

func (s *sharedServer) Cleanup(f func()) { s.cleanups = append(s.cleanups, f) }

func (s *sharedServer) join(t *testing.T) []*servers.ZooKeeper {
	t.Cleanup(func() { s.leave(t) })
	s.mu.Lock()
	defer s.mu.Unlock()
	s.users++
	if s.nodes == nil {
		s.TB = t
		s.nodes = servers.StartZooKeeper(s, &servers.ZooKeeperConfig{
			Settings:      []string{"enforceQuota=true"},
			ChildCounters: map[string]int32{saturatedRoot: 1, saturatedRoot + "/k": math.MaxInt32 - 2},
		})
	}
	return s.nodes
}

func (s *sharedServer) leave(t *testing.T) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.users--; s.users > 0 {
		return
	}
	s.TB = t
	for _, f := range slices.Backward(s.cleanups) {
		f()
	}
	s.nodes, s.cleanups = nil, nil
}

// fixture is one test's root node on an ensemble.
type fixture struct {
	rig.Fixture
	nodes []*servers.ZooKeeper
	root  string
	conn  *zk.Conn // a plain client
}

func newFixture(t *testing.T, nodes []*servers.ZooKeeper) *fixture {
	return &fixture{Fixture: rig.Fixture{T: t}, nodes: nodes, root: "/" + rig.Namespace(), conn: plain(t, nodes)}
}

// onSharedServer makes the test parallel, and returns a fixture on the shared server.
func onSharedServer(t *testing.T) *fixture {
	nodes := shared.join(t)
	t.Parallel()
	return newFixture(t, nodes)
}

// openWith returns a backend, by default on the fixture's root with a long session.
func (r *fixture) openWith(opts zklock.Options) *zklock.Backend {
	r.Helper()
	opts.Root, opts.SessionTimeout = cmp.Or(opts.Root, r.root), cmp.Or(opts.SessionTimeout, longSession)
	b, err := zklock.New(addrs(r.nodes), &opts)
	r.Must(err)
	r.Cleanup(func() { b.Close() })
	return b
}

// open returns a backend and its network.
func (r *fixture) open(timeout time.Duration) (*zklock.Backend, *tap) {
	tap := &tap{Network: rig.NewNetwork(r.T)}
	return r.openWith(zklock.Options{SessionTimeout: timeout, Dial: tap.dial}), tap
}

func (r *fixture) manage(timeout time.Duration, cfg *dlm.LockConfig) (*dlm.Manager, *tap) {
	b, tap := r.open(timeout)
	return r.Manage(b, cfg), tap
}

// create creates persistent nodes below the root.
func (r *fixture) create(paths ...string) {
	r.Helper()
	for _, path := range paths {
		_, err := r.conn.Create(r.root+path, nil, 0, zk.WorldACL(zk.PermAll))
		r.Must(err)
	}
}

// wantProblem asserts that err is a permanent ServerError that mentions text.
func (r *fixture) wantProblem(err error, problem zklock.Problem, text string) {
	r.Helper()
	e, ok := errors.AsType[*zklock.ServerError](err)
	if !ok || e.Problem != problem || !errors.Is(err, driver.ErrInvalid) || !strings.Contains(err.Error(), text) {
		r.Fatalf("got %v, want problem %q that mentions %q", err, problem, text)
	}
}

// children are the nodes of a key.
func (r *fixture) children(key string) []string {
	r.Helper()
	for {
		list, _, err := r.conn.Children(r.root + "/" + key)
		switch {
		case errors.Is(err, zk.ErrConnectionClosed):
			continue
		case err != nil && !errors.Is(err, zk.ErrNoNode):
			r.Fatal(err)
		}
		return list
	}
}

func request(key, owner string) driver.Request {
	return driver.Request{Key: key, Owner: owner, TTL: time.Minute, Limit: 1, Enqueue: true}
}

// dialer adapts a network to Options.Dial.
func dialer(n *rig.Network) func(network, addr string, timeout time.Duration) (net.Conn, error) {
	return func(network, addr string, timeout time.Duration) (net.Conn, error) {
		ctx, cancel := context.WithTimeout(context.Background(), timeout)
		defer cancel()
		return n.Dial(ctx, network, addr)
	}
}

func addrs(nodes []*servers.ZooKeeper) []string {
	list := make([]string, len(nodes))
	for i, z := range nodes {
		list[i] = z.Addr()
	}
	return list
}

// plain returns a client of its own, for looking and breaking.
func plain(tb testing.TB, nodes []*servers.ZooKeeper) *zk.Conn {
	tb.Helper()
	// The client's own dial timeout of one second would fail its queued requests.
	dial := func(network, addr string, _ time.Duration) (net.Conn, error) {
		return new(net.Dialer).DialContext(context.Background(), network, addr)
	}
	conn, _, err := zk.Connect(addrs(nodes), longSession, zk.WithDialer(dial), zk.WithLogger(quiet{}))
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(conn.Close)
	return conn
}

type quiet struct{}

func (quiet) Printf(string, ...any) {}
