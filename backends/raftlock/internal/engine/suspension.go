package engine

import (
	"context"
	"errors"
	"time"

	"github.com/hashicorp/raft"
)

var errSuspended = errors.New("the member's address is being changed")

// suspension stops the replication of entries to one address.
type suspension struct {
	addr raft.ServerAddress
	// effective receives a value once an append has been refused. The library makes
	// one append at a time for each follower, so none is in progress after that.
	effective chan struct{}
}

// SuspendReplication stops sending entries to a member's stored address, so that
// the leader can change it. After each successful append, the library reads the
// follower's record without the lock under which a change of address writes it.
//
// Only one suspension may exist at a time. Heartbeats continue during it.
func (r *Raft) SuspendReplication(ctx context.Context, member Endpoint) (resume func(), err error) {
	s := &suspension{addr: member.RaftAddr(), effective: make(chan struct{}, 1)}
	r.suspension.Store(s)
	resume = func() { r.suspension.Store(nil) }
	select {
	case <-s.effective:
	case <-time.After(r.cfg.Timing.StallTimeout()):
		// The library is not appending: it waits for the follower, or sends a snapshot.
	case <-ctx.Done():
		resume()
		return nil, ctx.Err()
	}
	return resume, nil
}

// checkSuspension fails an append to an address that is suspended.
func (r *Raft) checkSuspension(addr raft.ServerAddress, req *raft.AppendEntriesRequest) error {
	s := r.suspension.Load()
	if s == nil || s.addr != addr || isHeartbeat(req) {
		return nil
	}
	signal(s.effective)
	return errSuspended
}

// signal leaves a value in a channel with a buffer of one, unless it has one already.
func signal(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}
