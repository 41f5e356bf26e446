package etcdlock_test

import (
	"context"
	"crypto/tls"
	"net"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/backends/etcdlock"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/tests/rig"
	"github.com/go-dlm/dlm/tests/servers"
)

func newPrefix() string { return rig.Namespace() + "/" }

// clientConfig is how tests reach members.
func clientConfig(members []*servers.Etcd) clientv3.Config {
	return clientv3.Config{
		Endpoints: servers.EtcdAddrs(members), Logger: zap.NewNop(), DialTimeout: rig.Timeout, TLS: tlsOf(members),
	}
}

func tlsOf(members []*servers.Etcd) *tls.Config { return members[0].TLSConfig() }

// connect opens a client that is closed at the end of the test.
func connect(tb testing.TB, members []*servers.Etcd, cut *rig.Network, change ...func(*clientv3.Config)) *clientv3.Client {
	tb.Helper()
	cfg := clientConfig(members)
	if cut != nil {
		cfg.DialOptions = append(cfg.DialOptions, grpc.WithContextDialer(func(ctx context.Context, addr string) (net.Conn, error) {
			return cut.Dial(ctx, "tcp", addr)
		}))
	}
	for _, c := range change {
		c(&cfg)
	}
	client, err := clientv3.New(cfg)
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(func() { client.Close() })
	return client
}

// fixture is what is needed to look at a cluster past the backend.
type fixture struct {
	rig.Fixture
	members []*servers.Etcd
	prefix  string
	admin   *clientv3.Client
}

func newFixture(t *testing.T, members []*servers.Etcd) *fixture {
	t.Helper()
	return &fixture{Fixture: rig.Fixture{T: t}, members: members, prefix: newPrefix(), admin: connect(t, members, nil)}
}

// manager opens a manager over a client of its own.
func (r *fixture) manager(cut *rig.Network, cfg *dlm.LockConfig, change ...func(*clientv3.Config)) *dlm.Manager {
	r.Helper()
	return r.Manage(r.backend(cut, change...), cfg)
}

// renewOften keeps a lock's deadline as far ahead as its lease allows, so that a
// short TTL survives a stall.
var renewOften = &dlm.LockConfig{RenewInterval: 300 * time.Millisecond}

// startAcquire starts a call, and returns a function that cancels it and returns its error.
func (r *fixture) startAcquire(b driver.Backend, req driver.Request) (cancel func() error) {
	ctx, stop := context.WithCancel(r.Ctx())
	done := make(chan error, 1)
	go func() { done <- errOf(b.Acquire(ctx, req)) }()
	return func() error {
		stop()
		return <-done
	}
}

// withdraw withdraws a request while some members hang. Each attempt gets more time.
func (r *fixture) withdraw(b driver.Backend, req driver.Request) {
	r.Helper()
	var timeout time.Duration
	r.Until("the request is withdrawn", func() bool {
		timeout += 50 * time.Millisecond
		ctx, cancel := context.WithTimeout(r.Context(), timeout)
		defer cancel()
		return b.Release(ctx, driver.Lease{Key: req.Key, Owner: req.Owner}) == nil
	})
}

// queue has a manager wait for a key, and returns when its ticket is there.
func (r *fixture) queue(m *dlm.Manager, key string, ttl time.Duration) <-chan *dlm.Lock {
	r.Helper()
	return r.Enqueue(m, key, ttl, func() int { return len(r.keys(key)) })
}

// keys are the tickets of a key.
func (r *fixture) keys(key string) []string {
	r.Helper()
	resp, err := r.admin.Get(r.Ctx(), r.prefix+key+"\x00", clientv3.WithPrefix(), clientv3.WithSort(clientv3.SortByCreateRevision, clientv3.SortAscend))
	if err != nil {
		r.Fatal(err)
	}
	var names []string
	for _, kv := range resp.Kvs {
		names = append(names, string(kv.Key))
	}
	return names
}

func (r *fixture) lease(name string) clientv3.LeaseID {
	r.Helper()
	resp, err := r.admin.Get(r.Ctx(), name)
	if err != nil || len(resp.Kvs) != 1 {
		r.Fatalf("reading %q: %v, %v", name, resp, err)
	}
	return clientv3.LeaseID(resp.Kvs[0].Lease)
}

func (r *fixture) backend(cut *rig.Network, change ...func(*clientv3.Config)) *etcdlock.Backend {
	r.Helper()
	b, err := etcdlock.New(connect(r, r.members, cut, change...), &etcdlock.Options{Prefix: r.prefix})
	if err != nil {
		r.Fatal(err)
	}
	r.Cleanup(func() { b.Close() })
	return b
}

func exclusive(key string, ttl time.Duration) driver.Request {
	return driver.Request{Key: key, Owner: "o", TTL: ttl, Limit: 1}
}

// enableAuth creates the users root and app, and gives app a permission on prefixes.
func (r *fixture) enableAuth(perm clientv3.PermissionType, prefixes ...string) {
	r.Helper()
	for _, name := range []string{"root", "app"} {
		r.Must(errOf(r.admin.RoleAdd(r.Ctx(), name)))
		r.Must(errOf(r.admin.UserAdd(r.Ctx(), name, "secret")))
		r.Must(errOf(r.admin.UserGrantRole(r.Ctx(), name, name)))
	}
	for _, prefix := range prefixes {
		r.Must(errOf(r.admin.RoleGrantPermission(r.Ctx(), "app", prefix, clientv3.GetPrefixRangeEnd(prefix), perm)))
	}
	r.Must(errOf(r.admin.AuthEnable(r.Ctx())))
}

func errOf[T any](_ T, err error) error { return err }

func login(user string) func(*clientv3.Config) {
	return func(cfg *clientv3.Config) { cfg.Username, cfg.Password = user, "secret" }
}

// waiting returns a request that queues, and whose events go to [fixture.listen].
func waiting(key, owner string) driver.Request {
	return driver.Request{Key: key, Owner: owner, TTL: 20 * time.Second, Limit: 1, Enqueue: true, Manager: "m"}
}

// listen subscribes to a backend, and returns a function that waits for the next event.
func (r *fixture) listen(b driver.Notifier) func() driver.Event {
	events, ended := make(chan driver.Event, 100), make(chan error, 1)
	go func() { ended <- b.Listen(r.Ctx(), "m", func(e driver.Event) { events <- e }) }()
	next := func() (e driver.Event) {
		r.Helper()
		select {
		case e = <-events:
		case err := <-ended:
			r.Fatalf("Listen: %v", err)
		}
		return e
	}
	next() // EventUp
	return next
}

// handOver asserts that a watch hands a released lock to a waiter.
func (r *fixture) handOver(b *etcdlock.Backend) {
	r.Helper()
	next := r.listen(b)
	lease := r.Granted(b, exclusive("handover", time.Minute))
	r.Refused(b, waiting("handover", "waiter"))
	r.Must(b.Release(r.Ctx(), lease))
	if e := next(); e.Kind != driver.EventGrant || e.Lease.Owner != "waiter" {
		r.Errorf("event %+v, want the waiter's grant", e)
	}
}
