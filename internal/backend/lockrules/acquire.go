package lockrules

import (
	"math"
	"time"

	"github.com/go-dlm/dlm/driver"
)

// Acquire implements [driver.Backend]. A ticket that it takes or refreshes lasts for life.
func (s *Step) Acquire(req driver.Request, life time.Duration) (driver.Lease, error) {
	own := s.Table.Find(req.Key, req.Owner)
	if own != nil && own.Status == Granted {
		return s.confirm(own, req)
	}
	holders := s.Table.Holders(req.Key)
	inForce := s.limitInForce(req.Key, holders, own)
	limit, err := effectiveLimit(own, req, inForce)
	if err != nil {
		return driver.Lease{}, err
	}
	t := Record{
		Key: req.Key, Owner: req.Owner, Manager: req.Manager, Party: req.Party, Status: Waiting,
		Mode: req.Mode, Limit: limit, TTL: req.TTL, Life: life, Since: s.Now, Expires: s.after(life),
	}
	if own != nil {
		return s.acquireQueued(own, t, holders, req.Enqueue)
	}
	t.ID = s.Table.NextTicket()
	if inForce == 0 { // nobody holds or waits
		return s.grantNew(t)
	}
	return s.acquireNew(t, holders, req.Enqueue)
}

// confirm serves an owner that already holds the key.
func (s *Step) confirm(grant *Record, req driver.Request) (driver.Lease, error) {
	if err := checkSameKind(grant, req); err != nil {
		return driver.Lease{}, err
	}
	lease := grant.Lease()
	lease.TTL = req.TTL
	err := s.Extend(lease)
	s.Serve(req.Key)
	return lease, err
}

// acquireQueued serves an owner that has the ticket t.
func (s *Step) acquireQueued(t *Record, refreshed Record, holders Holders, enqueue bool) (driver.Lease, error) {
	if enqueue {
		refreshed.ID, refreshed.Since = t.ID, t.Since
		s.Table.Update(t, refreshed)
	}
	q := s.serve(s.Table.Head(t.Key, 0), holders, t.ID)
	if q.callerGrant != nil {
		return q.callerGrant.Lease(), nil
	}
	if enqueue {
		if err := s.breakDeadlock(t); err != nil {
			return driver.Lease{}, err
		}
	}
	return driver.Lease{}, s.queuedError(t, q.holders)
}

// acquireNew serves an owner without a record, after all who have a live ticket.
func (s *Step) acquireNew(t Record, holders Holders, enqueue bool) (driver.Lease, error) {
	q := s.serve(s.Table.Head(t.Key, 0), holders, 0)
	switch {
	case q.overQuota != nil:
		return driver.Lease{}, q.overQuota
	case !q.waiting && q.holders.admit(&t):
		return s.grantNew(t)
	case !enqueue:
		return driver.Lease{}, s.heldError(q.holders)
	}
	if err := s.Quota.CheckWaiters(1); err != nil {
		return driver.Lease{}, err
	}
	s.Table.Insert(&t)
	if err := s.breakDeadlock(&t); err != nil {
		return driver.Lease{}, err
	}
	return driver.Lease{}, s.queuedError(&t, q.holders)
}

func (s *Step) grantNew(t Record) (driver.Lease, error) {
	if err := s.Quota.CheckGrants(1); err != nil {
		return driver.Lease{}, err
	}
	return s.grant(t, s.after(t.TTL), false).Lease(), nil
}

func (s *Step) heldError(h Holders) *driver.HeldError {
	if h.free() {
		return &driver.HeldError{}
	}
	return &driver.HeldError{Holder: h.Owner, Token: h.Token, Remaining: h.NextExpiry - s.Now}
}

func (s *Step) queuedError(t *Record, h Holders) error {
	held := s.heldError(h)
	held.Ticket, held.Position = t.ID, s.Table.Position(t)
	return held
}

// limitInForce returns the limit of a key's grants and live tickets, or 0 if
// there are none. It ignores the ticket own, which may be nil.
func (s *Step) limitInForce(key string, h Holders, own *Record) int {
	if !h.free() {
		return h.Limit
	}
	var skip int64
	if own != nil {
		skip = own.ID
	}
	if head := s.Table.Head(key, skip); head != nil {
		return head.Limit
	}
	return 0
}

// compatible reports whether the owner of a record may name a limit. A resize
// changes the limit of owners that go on naming the old one.
func compatible(r *Record, limit int) bool { return (r.Limit > 1) == (limit > 1) }

func checkSameKind(grant *Record, req driver.Request) error {
	if grant.Mode != req.Mode || !compatible(grant, req.Limit) {
		return invalidf("owner holds key %q in another mode or with another limit", req.Key)
	}
	return nil
}

// effectiveLimit returns the limit under which a request is served. own is the
// owner's ticket, or nil.
func effectiveLimit(own *Record, req driver.Request, inForce int) (int, error) {
	limit := req.Limit
	if own != nil && limit != inForce && compatible(own, limit) {
		limit = own.Limit
	}
	if inForce != 0 && inForce != limit {
		return 0, &driver.LimitError{Key: req.Key, Want: req.Limit, Have: inForce}
	}
	return limit, nil
}

// Resize implements [driver.Resizer].
func (s *Step) Resize(req driver.Request, from int, life time.Duration) (driver.Lease, error) {
	if from < 2 || req.Limit < 2 {
		return driver.Lease{}, invalidf("cannot resize from %d to %d permits: both must be above 1", from, req.Limit)
	}
	holders := s.Table.Holders(req.Key)
	if s.Table.Find(req.Key, req.Owner) == nil && s.limitInForce(req.Key, holders, nil) == from {
		// A quota error promises that nothing changed, so it must come first.
		if err := s.checkResizeQuota(req, holders); err != nil {
			return driver.Lease{}, err
		}
		s.Table.ChangeLimit(req.Key, from, req.Limit)
	}
	return s.Acquire(req, life)
}

func (s *Step) checkResizeQuota(req driver.Request, holders Holders) error {
	waiters := s.Table.Position(&Record{Key: req.Key, ID: math.MaxInt64})
	admitted := min(max(req.Limit-holders.Permits, 0), waiters+1)
	if err := s.Quota.CheckGrants(admitted); err != nil || admitted > waiters {
		return err
	}
	return s.Quota.CheckWaiters(1 - admitted)
}
