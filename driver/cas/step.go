package cas

import (
	"cmp"
	"slices"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/lockrules"
	"github.com/go-dlm/dlm/internal/backend/memtable"
)

// step applies calls to a view at one instant, and builds the next version of the record.
// It is the [lockrules.Table] of its rules, so that it sees what they change.
type step struct {
	*memtable.Table
	b     *Backend
	key   string
	from  *view
	now   time.Duration
	rules lockrules.Step

	// entries has, by owner, the fields that the table lacks. An entry without a serial
	// has a timer that this step started.
	entries map[string]entry
	block   block
	// newBlock is set if block has just been reserved.
	newBlock bool
	// firstToken is the table's last token before any call.
	firstToken int64
	called     time.Duration // when the current call was made
	size       int           // see admit
	changed    bool          // the record must be written
	yields     bool          // a call must give way to an overdue renewal
}

// newStep starts a step. If spare is for this record, it replaces the record's block.
func (b *Backend) newStep(key string, v *view, spare reservation) *step {
	s := &step{Table: memtable.New(), b: b, key: key, from: v, now: b.now(), block: v.Block, entries: make(map[string]entry)}
	s.rules = lockrules.Step{Table: s, Now: s.now, Quota: lockrules.Unlimited{}, Notify: s.notify}
	s.LastToken, s.LastTicket = v.LastToken, v.LastTicket
	if spare.fits(v) {
		s.newBlock = true
		s.block, s.LastToken, s.LastTicket = spare.block, spare.first-1, max(v.LastTicket, spare.first-1)
	}
	s.firstToken = s.LastToken
	for _, e := range v.Grants {
		s.load(e, lockrules.Granted)
	}
	for _, e := range v.Tickets {
		if e.Left > 0 {
			s.load(e, lockrules.Waiting)
		} else {
			s.load(e, lockrules.Lapsed)
		}
	}
	s.Expire(s.now)
	for _, e := range v.Grants {
		// Other clients may count a later deadline, and must not renew what we call expired.
		if s.Find(key, e.Owner) == nil {
			s.changed = true
			s.noteExpiry(e)
			if e.Unconfirmed {
				s.callRoll()
			}
		}
	}
	return s
}

func (s *step) load(e entry, status lockrules.Status) {
	r := &lockrules.Record{
		Key: s.key, Owner: e.Owner, Manager: e.Client, ID: e.ID, Status: status,
		Limit: e.Limit, TTL: e.TTL, Life: e.Life, Since: e.deadline - e.Span, Expires: e.deadline,
	}
	if e.Shared {
		r.Mode = driver.Shared
	}
	s.Table.Insert(r)
	s.entries[e.Owner] = e
}

func (s *step) restart(owner string) {
	s.entries[owner], s.changed = entry{Late: s.now - s.called}, true
}

// Insert implements [lockrules.Table].
func (s *step) Insert(r *lockrules.Record) {
	s.Table.Insert(r)
	s.restart(r.Owner)
}

// Delete implements [lockrules.Table].
func (s *step) Delete(r *lockrules.Record) {
	s.Table.Delete(r)
	s.changed = true
}

// Update implements [lockrules.Table].
func (s *step) Update(r *lockrules.Record, to lockrules.Record) {
	s.Table.Update(r, to)
	if s.changed = true; to.Status != lockrules.Granted {
		s.restart(r.Owner)
	}
}

// Renew implements [lockrules.Table]. It restarts the timer even if our deadline stays,
// because other clients may count an earlier one.
func (s *step) Renew(lease driver.Lease, expires time.Duration) bool {
	renewed := s.Table.Renew(lease, expires)
	if renewed {
		s.Find(lease.Key, lease.Owner).Manager = s.b.id // no index has it
		s.restart(lease.Owner)
	}
	return renewed
}

// ChangeLimit implements [lockrules.Table].
func (s *step) ChangeLimit(key string, from, to int) {
	s.Table.ChangeLimit(key, from, to)
	s.changed = true
}

// notify marks hand-overs. Their owners find them in the record.
func (s *step) notify(_ string, e driver.Event) {
	if e.Kind == driver.EventGrant {
		s.shorten(s.Find(s.key, e.Lease.Owner))
		s.entries[e.Lease.Owner] = entry{Unconfirmed: true}
	}
}

// setExpiry changes when a record ends, and restarts its timer.
func (s *step) setExpiry(r *lockrules.Record, expires time.Duration) {
	to := *r
	to.Expires = expires
	s.Table.Update(r, to)
	s.entries[r.Owner] = entry{}
}

func (s *step) describe() driver.KeyInfo { return lockrules.Describe(s.key, s.Records(s.key), s.now) }

// next returns the record that the step has made.
func (s *step) next() state {
	next := state{
		header: newHeader(), Incarnation: s.from.Incarnation, Sequence: s.from.Sequence + 1,
		Earlier:   append([]string{s.from.Write}, s.from.Earlier[:min(len(s.from.Earlier), earlierWrites-1)]...),
		LastToken: s.LastToken, LastTicket: s.LastTicket, Block: s.block,
	}
	for owner, e := range s.entries {
		r := s.Find(s.key, owner)
		if r == nil {
			continue
		}
		e.Owner, e.Client, e.ID, e.Shared, e.Limit = owner, r.Manager, r.ID, r.Mode == driver.Shared, r.Limit
		e.TTL, e.Life, e.Span, e.deadline = r.TTL, r.Life, r.Expires-r.Since, r.Expires
		if e.Serial == "" {
			e.Serial = newID()
		}
		if r.Status == lockrules.Granted {
			next.Grants = append(next.Grants, e)
		} else {
			next.Tickets = append(next.Tickets, e)
		}
	}
	for _, list := range [][]entry{next.Grants, next.Tickets} {
		slices.SortFunc(list, func(a, b entry) int { return cmp.Compare(a.ID, b.ID) })
	}
	for _, t := range next.timers() {
		t.Left = t.deadline - s.now
	}
	s.planPause(&next)
	return next
}
