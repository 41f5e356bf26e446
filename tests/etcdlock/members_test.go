package etcdlock_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/namespace"
	"google.golang.org/grpc"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/backends/etcdlock"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/tests/rig"
	"github.com/go-dlm/dlm/tests/servers"
)

// noFailures makes every failed request fail the test.
type noFailures struct{ t *testing.T }

func (n noFailures) Observe(e dlm.Event) {
	if e.Kind == dlm.EventStoreError && !errors.Is(e.Err, dlm.ErrHeld) && e.Op != "listen" {
		n.t.Errorf("%s failed: %v", e.Op, e.Err)
	}
}

func TestLearnerAmongTheEndpoints(t *testing.T) {
	t.Parallel()
	for _, old := range []bool{true, false} {
		t.Run(fmt.Sprint("old=", old), func(t *testing.T) {
			t.Parallel()
			voter := servers.StartEtcd(t, &servers.EtcdConfig{Old: old})
			learner := servers.StartEtcdLearner(t, voter)
			for name, endpoints := range map[string][]*servers.Etcd{"last": {voter, learner}, "first": {learner, voter}, "wrapped": {voter, learner}} {
				t.Run(name, func(t *testing.T) {
					t.Parallel()
					r := newFixture(t, endpoints)
					open := func() *dlm.Manager {
						client := connect(t, endpoints, nil)
						if name == "wrapped" {
							client.KV = namespace.NewKV(client.KV, "")
						}
						b, err := etcdlock.New(client, &etcdlock.Options{Prefix: r.prefix})
						r.Must(err)
						return r.Manage(b, &dlm.LockConfig{Observer: noFailures{t}, RenewInterval: 300 * time.Millisecond})
					}
					useEverything(r, open(), open())
				})
			}
		})
	}
}

// useEverything makes each kind of request, and keeps a lock through several renewals.
func useEverything(r *fixture, first, second *dlm.Manager) {
	l := r.Acquire(first, "k", 30*time.Second)
	waiter := r.Enqueue(second, "k", time.Minute, func() int {
		info, err := first.GetLock(r.Ctx(), "k")
		r.Must(err)
		return len(info.Waiters)
	})
	for range 3 {
		deadline := l.Deadline()
		r.Until("the lock is renewed", func() bool { return l.Deadline().After(deadline) })
	}
	r.Release(l)
	next := r.Await(waiter, "the released lock")
	r.Succeeded(l, next)
	r.Release(next)
	findings, err := first.Check(r.Ctx())
	r.Must(err)
	if i := slices.IndexFunc(findings, func(f driver.Finding) bool { return f.Severity == driver.SeverityCritical }); i >= 0 {
		r.Errorf("Check found %+v", findings[i])
	}
}

// An endpoint that is down at first is found when it responds.
func TestEndpointThatAppearsLater(t *testing.T) {
	t.Parallel()
	voter := servers.StartEtcd(t, &servers.EtcdConfig{Old: true})
	late := map[string]*servers.Etcd{"learner": servers.StartEtcdLearner(t, voter), "other cluster": servers.StartEtcd(t, nil)}
	late["silent at the comparison"] = late["other cluster"]
	for name, other := range late {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r, network := newFixture(t, []*servers.Etcd{voter, other}), rig.NewNetwork(t)
			proxy, err := network.Proxy(other.Addr())
			r.Must(err)
			proxy.Refuse()
			m := r.manager(network, renewOften, func(cfg *clientv3.Config) {
				if name == "silent at the comparison" {
					cfg.DialOptions = append(cfg.DialOptions, failProbesOfLaterClusters())
				}
			})
			held := r.Acquire(newFixtureAt(r, voter).manager(nil, nil), "k", time.Minute)
			r.Release(r.Acquire(m, "own", time.Minute))
			proxy.Resume()
			refused := false
			r.Until("requests reach the endpoint", func() bool {
				_, err := m.TryLock(r.Ctx(), held.Key, time.Minute)
				e, ok := errors.AsType[*etcdlock.ServerError](err)
				refused = ok && e.Problem == etcdlock.ProblemClusters
				if !refused && !errors.Is(err, dlm.ErrHeld) {
					t.Fatalf("TryLock of a held key: %v", err)
				}
				return refused || name == "learner" && proxy.Conns() > 0
			})
			if name == "learner" {
				r.Release(held)
				useEverything(r, m, m)
			}
		})
	}
}

// failProbesOfLaterClusters drops the responses to probes, unless they come from the cluster
// that responded first.
func failProbesOfLaterClusters() grpc.DialOption {
	var first atomic.Uint64
	return grpc.WithChainUnaryInterceptor(func(
		ctx context.Context, method string, req, reply any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption,
	) error {
		err := invoke(ctx, method, req, reply, cc, opts...)
		read, ok := req.(*pb.RangeRequest)
		if err != nil || !ok || !strings.HasSuffix(string(read.Key), "probe") {
			return err
		}
		id := reply.(*pb.RangeResponse).GetHeader().GetClusterId()
		if !first.CompareAndSwap(0, id) && first.Load() != id {
			return errNoAnswer
		}
		return nil
	})
}

// newFixtureAt returns a fixture with the same prefix that uses one member.
func newFixtureAt(r *fixture, member *servers.Etcd) *fixture {
	return &fixture{Fixture: r.Fixture, members: []*servers.Etcd{member}, prefix: r.prefix}
}
