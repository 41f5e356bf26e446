package etcdlock

import (
	"context"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// etcd's gRPC proxy does not forward keep-alives. It renews the lease on its own
// schedule, and responds with whatever the cluster sends next. That can be the
// delayed response to a renewal from before the request, so it says nothing about
// when the lease expires. TimeToLive is forwarded, and does.

// fromProxy reports whether a gRPC proxy, which lists itself without an ID, made
// a member list.
func fromProxy(list *clientv3.MemberListResponse) bool {
	return len(list.Members) > 0 && list.Members[0].ID == 0
}

// chooseRenewer returns the renewal loop that suits the endpoints, or nil if they
// did not respond.
func (b *Backend) chooseRenewer() func() bool {
	ctx, cancel := context.WithTimeout(b.ctx, sessionPatience)
	defer cancel()
	list, err := hedged(ctx, len(b.client.Endpoints()), streamPause, func(ctx context.Context) (*clientv3.MemberListResponse, error) {
		return b.client.MemberList(ctx, clientv3.WithSerializable())
	}, nil)
	switch err = classify(ctx, err, b.opts.Prefix); {
	case err == nil && fromProxy(list):
		return b.keepAliveByProxy
	case err == nil, is(err, ProblemPermission), is(err, ProblemNotEtcd):
		return b.keepAliveStream // the proxy never refuses this request
	}
	return nil
}

// keepAliveByProxy renews leases through a gRPC proxy until the backend is closed.
func (b *Backend) keepAliveByProxy() bool {
	for {
		b.mu.Lock()
		due, next := b.dueSessions(time.Now(), false)
		for _, s := range due {
			b.task(func() { b.renewByProxy(s) })
		}
		b.mu.Unlock()
		select {
		case <-b.ctx.Done():
			return true
		case <-b.wake:
		case <-time.After(time.Until(next)):
		}
	}
}

// renewByProxy uses a new stream for each renewal. On an open stream, the proxy
// would go on renewing for another TTL after this process has stalled.
func (b *Backend) renewByProxy(s *session) {
	ctx, cancel := context.WithTimeout(b.ctx, sessionPatience)
	defer cancel()
	if _, err := b.client.KeepAliveOnce(ctx, s.id); err != nil && !gone(err) {
		return // tried again when the lease is next due
	}
	r := renewal{s: s, at: time.Now()}
	// Here 0 means less than a second, and -1 that the lease is gone.
	if resp, err := b.client.TimeToLive(ctx, s.id); err == nil && resp.TTL != 0 {
		b.renewed(r, resp.TTL)
	}
}
