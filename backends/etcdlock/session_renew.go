package etcdlock

import (
	"context"
	"errors"
	"io"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/go-dlm/dlm/internal/backend/sessionpool"
)

// keepAliveStream is reused because the client authenticates again for every new
// stream, which costs the server a password hash.
type keepAliveStream struct {
	pb.Lease_LeaseKeepAliveClient
	conn   *connection
	close  context.CancelFunc
	direct bool // the other end is a member, not the gRPC proxy
}

// renewSession returns the time from which the lease lasts for its whole TTL.
func (b *Backend) renewSession(ctx context.Context, s *session) (time.Time, error) {
	from, direct, err := b.keepAlive(ctx, s)
	if !direct && (err == nil || errors.Is(err, sessionpool.ErrGone)) {
		return b.readLeaseStart(ctx, s)
	}
	return from, err
}

// keepAlive sends one renewal and returns when it was sent. A stream is reused
// only after a success, so a response always belongs to the last request.
func (b *Backend) keepAlive(ctx context.Context, s *session) (_ time.Time, direct bool, _ error) {
	conn := b.transport.current()
	ctx, end := conn.begin(ctx)
	defer end()
	stream, err := takeStream(ctx, conn, s)
	if err != nil {
		return time.Time{}, false, err
	}
	stop, sent := context.AfterFunc(ctx, stream.close), time.Now()
	ttl, err := stream.renew(s.Data.id)
	if err == nil {
		b.transport.latency.Observe(time.Since(sent))
	}
	idle, direct := s.Data.idle, stream.direct
	// While a stream is open, the proxy goes on renewing for a stalled process.
	if !stop() || err != nil || !direct {
		idle = nil
	}
	select {
	case idle <- stream:
	default:
		stream.close()
	}
	return leaseStart(s, sent, ttl), direct, err
}

func takeStream(ctx context.Context, conn *connection, s *session) (*keepAliveStream, error) {
	select {
	case stream := <-s.Data.idle:
		if stream.conn == conn {
			return stream, nil
		}
		stream.close()
	default:
	}
	life, cancel := context.WithCancel(clientv3.WithRequireLeader(s.Context()))
	defer context.AfterFunc(ctx, cancel)()
	stream, err := stub{conn: conn}.LeaseKeepAlive(life)
	if err != nil {
		cancel()
		return nil, err
	}
	return &keepAliveStream{Lease_LeaseKeepAliveClient: stream, conn: conn, close: cancel}, nil
}

// renew renews a lease. On a new stream it also renews one that cannot exist, to
// find out what is at the other end: a member reports a TTL of 0, and the proxy -1.
// The member list cannot show that. It may come from another endpoint, and the
// proxy can be configured to forward it.
func (s *keepAliveStream) renew(id clientv3.LeaseID) (ttl int64, _ error) {
	pending := []clientv3.LeaseID{id}
	if !s.direct {
		pending = append(pending, clientv3.NoLease)
	}
	for _, id := range pending {
		// After io.EOF, Recv returns the cause.
		if err := s.Send(&pb.LeaseKeepAliveRequest{ID: int64(id)}); err != nil && !errors.Is(err, io.EOF) {
			return 0, err
		}
	}
	for len(pending) > 0 {
		resp, err := s.Recv()
		if err != nil {
			return 0, err
		}
		switch i := slices.Index(pending, clientv3.LeaseID(resp.ID)); {
		case i < 0, resp.Header == nil:
			return 0, errBadResponse
		case pending[i] == id:
			ttl, pending = resp.TTL, slices.Delete(pending, i, i+1)
		default:
			s.direct, pending = resp.TTL == 0, slices.Delete(pending, i, i+1)
		}
	}
	if ttl <= 0 {
		return 0, sessionpool.ErrGone
	}
	return ttl, nil
}

// readLeaseStart confirms a renewal through the gRPC proxy. The proxy can answer a
// keep-alive with the delayed response to an earlier one, but it forwards TimeToLive.
func (b *Backend) readLeaseStart(ctx context.Context, s *session) (time.Time, error) {
	sent := time.Now()
	resp, err := b.timeToLive(ctx, s.Data.id)
	if err != nil {
		return time.Time{}, err
	}
	if resp.TTL < 0 { // 0 means less than a second
		return time.Time{}, sessionpool.ErrGone
	}
	return leaseStart(s, sent, resp.TTL), nil
}

// timeToLive reads the whole seconds that a lease has left.
func (b *Backend) timeToLive(ctx context.Context, id clientv3.LeaseID) (*pb.LeaseTimeToLiveResponse, error) {
	resp, err := b.leases.LeaseTimeToLive(ctx, &pb.LeaseTimeToLiveRequest{ID: int64(id)}, waitForReady)
	if err == nil && resp.TTL > clientv3.MaxLeaseTTL {
		return nil, errLeaderChanged // older members report "forever" while they step down
	}
	return resp, err
}

// leaseStart returns when a lease's TTL began, given the seconds left at a time.
func leaseStart(s *session, at time.Time, seconds int64) time.Time {
	return at.Add(min(time.Duration(seconds)*time.Second-s.TTL, 0))
}
