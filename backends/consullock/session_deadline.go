package consullock

import (
	"context"
	"strconv"
	"strings"
	"time"

	"github.com/hashicorp/consul/api"
)

// Consul keeps lock-delays in memory, so a server that restarts from a snapshot
// forgets them. As a second barrier, a session on an agent's node locks a deadline
// key, whose name holds a wall-clock time that no lease on the session exceeds. The
// session releases that key and its tickets at one index, which links them.
//
// A key is never rewritten, so a delayed request cannot lower the deadline.

// maxDeadlineAhead limits how long a holder's wrong clock can block a lock.
const maxDeadlineAhead = 2 * maxLockDelay

// deadlineKey is the latest deadline key that a session is known to have.
type deadlineKey struct {
	turn  chan struct{} // full while the fields are in use
	name  string
	until time.Time
}

// storeDeadline makes the deadline key of s cover a lease that begins at start.
func (b *Backend) storeDeadline(ctx context.Context, s *session, start time.Time) error {
	d := s.Data.deadline
	select {
	case d.turn <- struct{}{}:
	case <-ctx.Done():
		return noResponse(ctx)
	}
	defer func() { <-d.turn }()
	end := start.Round(0).Add(s.Data.lockDelay)
	if !end.After(d.until) {
		return nil
	}
	until := end.Add(s.Data.lockDelay / 5).Truncate(time.Millisecond) // also covers the next leases
	name := s.GuardKey + "/" + strconv.FormatInt(until.UnixMilli(), 10)
	ops := []api.KVTxnOp{{Verb: api.KVLock, Key: name, Session: s.ID}}
	if d.name != "" {
		ops = append(ops, api.KVTxnOp{Verb: api.KVDelete, Key: d.name})
	}
	switch out, err := b.commit(ctx, write{ops: ops, urgent: true}); {
	case err != nil:
		return err
	case out.conflict != "":
		return errChanged // the session has ended
	}
	d.name, d.until = name, until
	return nil
}

// deadlineAhead reports whether a key of the session section is a deadline in the near future.
func deadlineAhead(kv *api.KVPair) bool {
	millis, err := strconv.ParseInt(kv.Key[strings.LastIndex(kv.Key, "/")+1:], 10, 64)
	left := time.Until(time.UnixMilli(millis))
	return err == nil && left > 0 && left <= maxDeadlineAhead
}
