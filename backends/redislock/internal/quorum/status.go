package quorum

import (
	"context"

	"github.com/go-dlm/dlm/backends/redislock/internal/server"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/storeerr"
)

// statusRound is a renewal or a release. Each node returns one status for each lease.
type statusRound struct {
	*round[[]int64]
	leases   []driver.Lease
	majority int
}

func (b *Backend) broadcastStatus(
	ctx context.Context, s schedule, request func(context.Context, *node) ([]int64, error), leases ...driver.Lease,
) statusRound {
	return statusRound{round: broadcast(ctx, b, s, request), leases: leases, majority: b.majority}
}

// status makes a call about one lease.
func (n *node) status(ctx context.Context, call server.Call) ([]int64, error) {
	reply, err := n.do(ctx, call)
	if err != nil {
		return nil, err
	}
	status := reply.Int()
	return []int64{status}, reply.Err()
}

// nodesWith counts the nodes that returned a status for lease i.
func (r statusRound) nodesWith(i int, status int64) int {
	return r.count(func(statuses []int64) bool { return statuses[i] == status })
}

func (r statusRound) found(i int) bool { return r.nodesWith(i, server.StatusOK) >= r.majority }

func (r statusRound) lost(i int) bool {
	return len(r.values)-r.nodesWith(i, server.StatusOK) >= r.majority
}

func (r statusRound) decided() bool {
	for i := range r.leases {
		if !r.found(i) && !r.lost(i) {
			return false
		}
	}
	return true
}

// anyDecided also reports true if so many nodes have failed that nothing can be decided.
func (r statusRound) anyDecided() bool {
	for i := range r.leases {
		if r.found(i) || r.lost(i) {
			return true
		}
	}
	return len(r.errs) >= r.majority
}

func (r statusRound) outcome(ctx context.Context, i int) error {
	switch {
	case r.found(i):
		return nil
	case !r.lost(i):
		return r.undecided(ctx)
	case r.nodesWith(i, server.StatusTaken) > 0:
		return storeerr.Lost(r.leases[i], driver.ReasonTaken)
	}
	return storeerr.Lost(r.leases[i], driver.ReasonGone)
}
