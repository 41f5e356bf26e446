package etcdlock

import (
	"context"
	"strconv"
	"sync/atomic"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"

	"github.com/go-dlm/dlm/internal/backend/onestore"
)

// The client sends requests to its endpoints in turn, and assumes that each is a voting
// member of one cluster. This file handles the endpoints that are not.

// response is implemented by all of etcd's responses.
type response interface{ GetHeader() *pb.ResponseHeader }

// checkCluster fails if a response may come from one of several clusters. It compares
// the endpoints at the first response, and whenever the cluster ID changes. A change alone
// is no error, because restoring a backup can give all members a new ID.
func (t *transport) checkCluster(ctx context.Context, reply any) error {
	r, ok := reply.(response)
	if !ok {
		return nil
	}
	id := r.GetHeader().GetClusterId()
	if id == t.clusterID.Load() || len(t.client.Endpoints()) < 2 {
		return nil
	}
	_, err := t.comparisons.Read(ctx, strconv.FormatUint(id, 16))
	return err
}

// compareEndpoints accepts a cluster ID unless the endpoints disagree. It serves
// transport.comparisons.
func (t *transport) compareEndpoints(ctx context.Context, idText string) (struct{}, error) {
	id, _ := strconv.ParseUint(idText, 16, 64) // from checkCluster
	if id == t.clusterID.Load() {
		return struct{}{}, nil
	}
	var hasLearner atomic.Bool
	// The response's own ID takes part, because its endpoint may not respond again in time.
	const responder = "the endpoint that served a request"
	endpoints := append(t.client.Endpoints(), responder)
	err := onestore.Check(ctx, endpoints, t.latency.Slowest(), func(ctx context.Context, endpoint string) (uint64, error) {
		if endpoint == responder {
			return id, nil
		}
		conn, err := t.client.Dial(endpoint)
		if err != nil {
			return 0, err
		}
		defer conn.Close()
		// The client would repeat a request that a learner refuses.
		ctx, stop := context.WithCancel(ctx)
		defer stop()
		header, err := t.probe(ctx, conn, grpc.OnFinish(func(err error) {
			if fromLearner(err) {
				hasLearner.Store(true)
				stop()
			}
		}))
		return header.GetClusterId(), err
	})
	if err != nil {
		return struct{}{}, problem(ProblemClusters, nil, "%v", err)
	}
	// Leaving later would interrupt the requests in flight.
	if c := t.current(); hasLearner.Load() && !c.spare() {
		c.leaveLearner(ctx)
	}
	t.clusterID.Store(id)
	return struct{}{}, nil
}

// fromLearner reports whether a learner has refused a request, which then had no effect.
func fromLearner(err error) bool { return matches(err, rpctypes.ErrGRPCNotSupportedForLearner) }

// onVoter repeats a request that a learner has refused. The transport leaves a learner, but
// the client itself, and a KV that the application has wrapped, use all endpoints in turn.
func onVoter[T any](b *Backend, request func() (T, error)) (T, error) {
	for sends := 1; ; sends++ {
		resp, err := request()
		if !fromLearner(err) || sends > maxSends*(b.endpoints()-1) {
			return resp, err
		}
	}
}

// leaveLearner replaces a connection that reaches a learner by a spare one to a voting
// member. It reports whether the transport now has another connection.
func (c *connection) leaveLearner(ctx context.Context) bool {
	t := c.t
	if len(t.client.Endpoints()) < 2 {
		return false
	}
	c.reachesLearner.Store(true)
	_, err := t.voterSearches.Read(ctx, "")
	return err == nil && t.current() != c
}

// findVoter serves transport.voterSearches. A learner refuses the probe of a spare.
func (t *transport) findVoter(ctx context.Context, _ string) (struct{}, error) {
	if c := t.current(); c.reachesLearner.Load() {
		if spare := t.dialSpare(ctx); spare != nil {
			c.replaceWith(spare)
		}
	}
	return struct{}{}, nil
}

// leaveLearnerAfterStream returns the option that calls leaveLearner if a learner refuses
// a stream. The stream's user opens another.
func (c *connection) leaveLearnerAfterStream() grpc.CallOption {
	return grpc.OnFinish(func(err error) {
		if fromLearner(err) {
			c.t.tasks.Go(func() { c.leaveLearner(c.t.tasks.Context()) })
		}
	})
}
