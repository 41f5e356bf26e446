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

	// entries has the stored form of the table's records, by owner.
	entries map[string]entry
	block   block
	// newBlock is set if block has just been reserved.
	newBlock bool
	// firstToken is the table's last token before any call.
	firstToken int64
	called     time.Duration // when the current call was made
	size       int           // of the entries in bytes, once admit has computed it
	changed    bool          // the record must be written
	slack      time.Duration // see ticketSlack
	arrival    int64         // the number for the current call's ticket, or 0 for the next one
}

// newStep starts a step. If spare is for this record, it replaces the record's block.
func (b *Backend) newStep(key string, v *view, spare reservation) *step {
	s := &step{Table: memtable.New(), b: b, key: key, from: v, now: b.now(), block: v.Block, entries: make(map[string]entry)}
	s.rules = lockrules.Step{Table: s, Now: s.now, Quota: lockrules.Unlimited{}, Notify: s.notify}
	s.LastToken, s.LastTicket = v.LastToken, v.LastTicket
	if spare.fits(v) {
		s.newBlock = true
		s.block, s.LastToken = spare.block, spare.first-1
		if v.LastTicket == 0 { // continue above the tickets of earlier incarnations
			s.LastTicket = s.LastToken
		}
	}
	s.firstToken = s.LastToken
	s.slack = b.ticketSlack(key, v)
	for _, e := range v.Grants {
		s.loadGrant(e)
	}
	for _, e := range v.Tickets {
		s.loadTicket(e)
	}
	s.Expire(s.now)
	for _, e := range v.Grants {
		if s.Find(key, e.Owner) != nil {
			continue
		}
		// An expiry must be written. Another client may count a later deadline, and could
		// otherwise renew a grant that this one has reported as expired.
		s.changed = true
		s.noteExpiry(e)
		if s.entries[e.Owner].Unconfirmed {
			s.shortenTickets()
		}
	}
	return s
}

// loadGrant adds a stored grant to the table. One that may have been renewed apart stays held.
func (s *step) loadGrant(e entry) {
	end := s.b.endOf(s.key, s.from, &e)
	if !end.final {
		end.at = max(end.at, s.now+1)
	}
	e.Unconfirmed = e.Unconfirmed && !end.renewed
	s.load(e, lockrules.Granted, end.at)
}

func (s *step) load(e entry, status lockrules.Status, expires time.Duration) {
	s.Table.Insert(&lockrules.Record{
		Key: s.key, Owner: e.Owner, Manager: e.Client, ID: e.ID, Status: status, Mode: e.mode(),
		Limit: e.Limit, TTL: e.TTL, Life: e.Life, Since: e.deadline - e.Span, Expires: expires,
	})
	s.entries[e.Owner] = e
}

// restart gives an owner's entry a new timer, and this cover.
func (s *step) restart(owner string, c cover) {
	s.entries[owner] = entry{Late: s.now - s.called, cover: c}
	s.changed = true
}

// Insert implements [lockrules.Table].
func (s *step) Insert(r *lockrules.Record) {
	s.Table.Insert(r)
	s.restart(r.Owner, cover{})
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
		s.restart(r.Owner, cover{})
	}
}

// Renew implements [lockrules.Table]. It restarts the timer even if our deadline stays,
// because other clients may count an earlier one.
func (s *step) Renew(lease driver.Lease, expires time.Duration) bool {
	renewed := s.Table.Renew(lease, expires)
	if renewed {
		s.Find(lease.Key, lease.Owner).Manager = s.b.id // the table does not index this field, so it can be set in place
		s.restart(lease.Owner, s.entries[lease.Owner].cover)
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
		s.shortenHandOver(s.Find(s.key, e.Lease.Owner))
		s.entries[e.Lease.Owner] = entry{Unconfirmed: true}
	}
}

// setExpiry changes when a ticket or a new hand-over ends, and restarts its timer.
func (s *step) setExpiry(owner string, expires, slack time.Duration) {
	r := s.Find(s.key, owner)
	to := *r
	to.Expires = expires
	s.Table.Update(r, to)
	s.entries[owner] = entry{Slack: slack}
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
		e.TTL, e.Life = r.TTL, r.Life
		if e.restarted() {
			e.Span, e.deadline = r.Expires-r.Since, r.Expires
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
	s.restartCovers(&next)
	return next
}
