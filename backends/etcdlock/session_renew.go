package etcdlock

import (
	"context"
	"errors"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/go-dlm/dlm/internal/backend/sessionpool"
)

// keepAliveStream is reused because the client authenticates again for every new
// stream, which costs the server a password hash.
type keepAliveStream struct {
	pb.Lease_LeaseKeepAliveClient
	close context.CancelFunc
}

// renewSession returns the time from which the lease lasts for its whole TTL.
func (b *Backend) renewSession(ctx context.Context, s *session) (time.Time, error) {
	ctx, cancel := context.WithTimeout(ctx, max(s.TTL/6, 2*time.Second))
	defer cancel()
	return hedge(ctx, b.endpoints(), min(s.TTL/12, time.Second), func(ctx context.Context) (time.Time, error) {
		proxied, err := b.behindProxy(ctx)
		if err != nil {
			return time.Time{}, err
		}
		// While a stream is open, the proxy goes on renewing for a stalled process.
		sent, err := b.keepAlive(ctx, s, !proxied)
		if proxied && (err == nil || errors.Is(err, sessionpool.ErrGone)) {
			return b.readLeaseStart(ctx, s)
		}
		return sent, err
	})
}

// keepAlive sends one renewal and returns when it was sent. A stream is reused
// only after a success, so a response always belongs to the last request.
func (b *Backend) keepAlive(ctx context.Context, s *session, reuse bool) (time.Time, error) {
	stream, err := b.takeStream(ctx, s)
	if err != nil {
		return time.Time{}, err
	}
	stop, sent := context.AfterFunc(ctx, stream.close), time.Now()
	ttl, err := stream.renew(s.Data.id)
	idle := s.Data.idle
	if !stop() || err != nil || !reuse {
		idle = nil
	}
	select {
	case idle <- stream:
	default:
		stream.close()
	}
	return leaseStart(s, sent, ttl), err
}

func (b *Backend) takeStream(ctx context.Context, s *session) (*keepAliveStream, error) {
	select {
	case stream := <-s.Data.idle:
		return stream, nil
	default:
	}
	life, cancel := context.WithCancel(clientv3.WithRequireLeader(s.Context()))
	defer context.AfterFunc(ctx, cancel)()
	stream, err := pb.NewLeaseClient(b.client.ActiveConnection()).LeaseKeepAlive(life)
	if err != nil {
		cancel()
		return nil, err
	}
	return &keepAliveStream{stream, cancel}, nil
}

func (s *keepAliveStream) renew(id clientv3.LeaseID) (ttl int64, err error) {
	if err := s.Send(&pb.LeaseKeepAliveRequest{ID: int64(id)}); err != nil {
		return 0, err
	}
	resp, err := s.Recv()
	switch {
	case err != nil:
		return 0, err
	case resp.ID != int64(id):
		return 0, errBadResponse
	case resp.TTL <= 0:
		return 0, sessionpool.ErrGone
	}
	return resp.TTL, nil
}

// readLeaseStart confirms a renewal through the gRPC proxy. The proxy can answer a
// keep-alive with the delayed response to an earlier one, but it forwards TimeToLive.
func (b *Backend) readLeaseStart(ctx context.Context, s *session) (time.Time, error) {
	sent := time.Now()
	resp, err := b.client.TimeToLive(ctx, s.Data.id)
	if err != nil {
		return time.Time{}, err
	}
	if resp.TTL < 0 { // 0 means less than a second
		return time.Time{}, sessionpool.ErrGone
	}
	return leaseStart(s, sent, resp.TTL), nil
}

// leaseStart returns when a lease's TTL began, given the seconds left at a time.
func leaseStart(s *session, at time.Time, seconds int64) time.Time {
	return at.Add(min(time.Duration(seconds)*time.Second-s.TTL, 0))
}

func (b *Backend) behindProxy(ctx context.Context) (bool, error) {
	if known := b.proxied.Load(); known != nil {
		return *known, nil
	}
	list, err := b.client.MemberList(ctx, clientv3.WithSerializable())
	// The proxy never refuses this request.
	if err = b.classify(ctx, err); err != nil && !hasProblem(err, ProblemPermission) && !hasProblem(err, ProblemNotEtcd) {
		return false, err
	}
	proxied := err == nil && fromProxy(list)
	b.proxied.Store(&proxied)
	return proxied, nil
}

// fromProxy recognizes the gRPC proxy, which lists itself without an ID.
func fromProxy(list *clientv3.MemberListResponse) bool {
	return len(list.Members) > 0 && list.Members[0].ID == 0
}
