package etcdlock_test

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/namespace"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"

	"github.com/go-dlm/dlm/backends/etcdlock"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/tests/rig"
	"github.com/go-dlm/dlm/tests/servers"
)

func (r *fixture) backendOver(client *clientv3.Client) *etcdlock.Backend {
	r.Helper()
	b, err := etcdlock.New(client, &etcdlock.Options{Prefix: r.prefix})
	r.Must(err)
	r.Cleanup(func() { b.Close() })
	return b
}

// strand makes a network's open connections silently dead.
func (r *fixture) strand(cut *rig.Network) {
	for _, m := range r.members {
		p, err := cut.Proxy(m.Addr())
		r.Must(err)
		p.Strand()
	}
}

// The clients have no gRPC keepalive, which would take too long anyway.
func TestDeadConnectionIsReplaced(t *testing.T) {
	t.Parallel()
	cheapPasswords := own(1, servers.EtcdConfig{Old: true, Args: []string{"--bcrypt-cost", "4"}})
	for name, c := range map[string]struct {
		start             starter
		password, refresh bool
	}{
		"one member":                 {start: single},
		"three members":              {start: stableThree},
		"password":                   {start: cheapPasswords, password: true},
		"password and token refresh": {start: cheapPasswords, password: true, refresh: true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r, cut := newFixture(t, c.start(t)), rig.NewNetwork(t)
			var options []func(*clientv3.Config)
			if c.password {
				r.enableAuth(clientv3.PermissionType(clientv3.PermReadWrite), r.prefix)
				options = append(options, login("app"))
				r.admin = connect(t, r.members, nil, options...)
			}
			client := connect(t, r.members, cut, options...)
			if c.refresh {
				etcdlock.EnableTokenRefresh(client)
			}
			b := r.backendOver(client)
			m, other := r.Manage(b, nil), r.manager(nil, nil, options...)
			const ttl = 10 * time.Second
			held, awaited := r.Acquire(m, "held", ttl), r.Acquire(other, "awaited", ttl)
			waiter := r.queue(m, "awaited", ttl)
			r.strand(cut)
			r.StaysHeld(other, ttl+time.Second, held)
			r.Release(awaited)
			r.Release(r.Await(waiter, "the waiter"))
			r.Release(held)
			if !c.password || c.refresh {
				r.handOver(b)
			}
		})
	}
}

// With a long TTL, only the watch stream can notice.
func TestDeadWatchConnectionIsReplaced(t *testing.T) {
	t.Parallel()
	r, cut := newFixture(t, single(t)), rig.NewNetwork(t)
	m := r.manager(cut, nil)
	l := r.Acquire(m, "k", time.Hour)
	r.StaysHeld(r.manager(nil, nil), time.Second, l)
	r.strand(cut)
	r.delete(r.keys("k")[0])
	r.Lost(l)
}

// The client sends to its endpoints in turn, so hedged requests alone can keep
// missing the member that responds.
func TestOnlyReachableMemberIsUsed(t *testing.T) {
	t.Parallel()
	r, cut := newFixture(t, stableThree(t)), rig.NewNetwork(t)
	b := r.backend(cut)
	lease := r.Granted(b, exclusive("k", time.Minute))
	r.Until("all members are connected", func() bool {
		for _, m := range r.members {
			if p, err := cut.Proxy(m.Addr()); err != nil || p.Conns() == 0 {
				return false
			}
		}
		return true
	})
	for _, m := range r.members[1:] {
		p, err := cut.Proxy(m.Addr())
		r.Must(err)
		p.Blackhole()
	}
	for range 6 {
		r.Must(errOf(b.Inspect(r.Ctx(), "k")))
	}
	r.Must(errOf(r.extend(b, lease, time.Hour)))
	r.Must(b.Release(r.Ctx(), lease))
}

// calls returns every call of a backend that holds lease.
func calls(b *etcdlock.Backend, lease driver.Lease) map[string]func(context.Context) error {
	return map[string]func(context.Context) error{
		"Acquire":      func(ctx context.Context) error { return errOf(b.Acquire(ctx, exclusive("j", time.Minute))) },
		"AcquireAll":   func(ctx context.Context) error { return errOf(b.AcquireAll(ctx, several(2, time.Minute))) },
		"Release":      func(ctx context.Context) error { return b.Release(ctx, lease) },
		"Inspect":      func(ctx context.Context) error { return errOf(b.Inspect(ctx, "k")) },
		"List":         func(ctx context.Context) error { return errOf(b.List(ctx, "", "", 0)) },
		"ForceRelease": func(ctx context.Context) error { return errOf(b.ForceRelease(ctx, "k", 0)) },
		"Listen":       func(ctx context.Context) error { return b.Listen(ctx, "m", func(driver.Event) {}) },
		"Extend": func(ctx context.Context) error {
			batch := []driver.Renewal{{Lease: lease}}
			b.Extend(ctx, batch)
			return batch[0].Err
		},
	}
}

func namesClosedClient(err error) bool {
	return err != nil && strings.Contains(err.Error(), "the etcd client is closed")
}

func TestClientIsClosedFirst(t *testing.T) {
	t.Parallel()
	r := newFixture(t, single(t))
	client := connect(t, r.members, nil)
	b := r.backendOver(client)
	lease := r.Granted(b, exclusive("k", time.Minute))
	l := r.Acquire(r.Manage(r.backendOver(client), nil), "held", 6*time.Second)
	r.Must(client.Close())
	all := calls(b, lease)
	all["Check"] = func(ctx context.Context) error { return errOf(b.Check(ctx)) }
	for name, call := range all {
		if err := call(r.Ctx()); !errors.Is(err, driver.ErrClosed) || !namesClosedClient(err) {
			t.Errorf("%s = %v, want ErrClosed for the client", name, err)
		}
	}
	r.Acquire(r.manager(nil, nil), "held", time.Minute)
	if err := l.Err(); !errors.Is(err, driver.ErrLost) || !namesClosedClient(err) {
		t.Errorf("the lock has a successor and the error %v, want a loss that names the client", err)
	}
}

// A request in flight may have been applied, so its error does not match ErrClosed.
func TestClientIsClosedDuringCall(t *testing.T) {
	t.Parallel()
	r, cut := newFixture(t, single(t)), rig.NewNetwork(t)
	client := connect(t, r.members, cut)
	b := r.backendOver(client)
	r.Granted(b, exclusive("other", time.Minute))
	cut.Apply(func(p *servers.Proxy) { p.Hold(servers.Down) })
	done := make(chan error, 1)
	go func() { done <- errOf(b.Acquire(r.Ctx(), exclusive("k", time.Minute))) }()
	r.Until("the ticket is stored", func() bool { return len(r.keys("k")) == 1 })
	r.Must(client.Close())
	if err := <-done; !namesClosedClient(err) || errors.Is(err, driver.ErrClosed) {
		t.Errorf("Acquire = %v, want an unknown outcome that names the client", err)
	}
}

// After SIGTERM, a program often cancels the client's context and then releases its locks.
func TestClientWithEndedContextStillWorks(t *testing.T) {
	t.Parallel()
	r := newFixture(t, single(t))
	ctx, cancel := context.WithCancel(t.Context())
	b := r.backend(nil, func(cfg *clientv3.Config) { cfg.Context = ctx })
	lease := r.Granted(b, exclusive("k", time.Minute))
	cancel()
	r.Must(b.Release(r.Ctx(), lease))
}

func TestWrappedKVIsNotBypassed(t *testing.T) {
	t.Parallel()
	r := newFixture(t, single(t))
	client := connect(t, r.members, nil)
	client.KV = namespace.NewKV(client.KV, "wrapped/")
	r.Granted(r.backendOver(client), exclusive("k", time.Minute))
	if r.prefix = "wrapped/" + r.prefix; len(r.keys("k")) != 1 {
		t.Error("the ticket is not in the namespace")
	}
}

// The front forwards each transaction, so no error may say that it had no effect.
func TestProxyErrorIsNotEtcdsResponse(t *testing.T) {
	t.Parallel()
	const text = "front: Error while dialing, x509: etcdserver: requested lease not found, context canceled"
	responses := map[string]http.Handler{}
	for code := codes.OK; code <= codes.Unauthenticated; code++ {
		responses[code.String()] = servers.GRPCStatus(int(code), text)
	}
	for _, status := range []int{200, 302, 400, 401, 403, 404, 429, 500, 502, 503, 504} {
		responses[fmt.Sprint(status)] = http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { http.Error(w, text, status) })
	}
	members := single(t)
	for name, response := range responses {
		t.Run(name, func(t *testing.T) {
			r, front := newFixture(t, members), servers.StartEtcdFront(t, members[0].Addr())
			var creations atomic.Int64
			b := r.backend(nil, func(cfg *clientv3.Config) { cfg.Endpoints = []string{front.Addr()} },
				intercept(func(ctx context.Context, call string, send func(context.Context) error) error {
					if creates(call) {
						creations.Add(1)
					}
					return send(ctx)
				}))
			lease := r.Granted(b, exclusive("k", time.Minute))
			front.Respond(response)
			all := calls(b, lease)
			for i, name := range []string{"Acquire", "Extend", "Release", "AcquireAll", "Inspect", "List", "ForceRelease"} {
				ctx, write := r.Ctx(), i < 4
				if !write { // a read is repeated for a while
					var cancel context.CancelFunc
					ctx, cancel = context.WithTimeout(ctx, 100*time.Millisecond)
					defer cancel()
				}
				err := all[name](ctx)
				if err == nil || write && errors.Is(err, driver.ErrNotApplied) || errors.Is(err, driver.ErrHeld) ||
					errors.Is(err, driver.ErrLost) || errors.Is(err, driver.ErrInvalid) || errors.Is(err, context.Canceled) {
					t.Errorf("%s = %v, want an unknown outcome", name, err)
				}
				if i == 0 && creations.Load() != 2 {
					t.Errorf("%d requests for two tickets", creations.Load())
				}
			}
			front.Resume()
			r.Must(b.Release(r.Ctx(), driver.Lease{Key: "j", Owner: "o"}))
			if left := r.keys("j"); len(left) > 0 {
				t.Errorf("the withdrawal left %q", left)
			}
			r.handOver(b)
		})
	}
}

// A server that is slow to check a password has not stopped responding.
func TestSlowLoginKeepsConnection(t *testing.T) {
	t.Parallel()
	r := newFixture(t, own(1, servers.EtcdConfig{Old: true, Args: []string{"--bcrypt-cost", "4"}})(t))
	r.enableAuth(clientv3.PermissionType(clientv3.PermReadWrite), r.prefix)
	var first atomic.Pointer[grpc.ClientConn]
	var slow atomic.Bool
	client := connect(t, r.members, nil, login("app"), func(cfg *clientv3.Config) {
		cfg.DialOptions = append(cfg.DialOptions, grpc.WithChainUnaryInterceptor(func(
			ctx context.Context, method string, req, reply any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption,
		) error {
			if first.CompareAndSwap(nil, cc); slow.Load() && cc == first.Load() && strings.HasSuffix(method, "/Authenticate") {
				select {
				case <-time.After(2 * time.Second):
				case <-ctx.Done():
				}
			}
			return invoke(ctx, method, req, reply, cc, opts...)
		}))
	})
	etcdlock.EnableTokenRefresh(client)
	b := r.backendOver(client)
	lease := r.Granted(b, exclusive("k", time.Hour))
	slow.Store(true)
	r.Must(errOf(connect(t, r.members, nil, login("root")).UserChangePassword(r.Ctx(), "app", "secret"))) // revokes the token
	r.Must(b.Release(r.Ctx(), lease))
}
