package lockrules

import (
	"time"

	"github.com/go-dlm/dlm/driver"
)

// Serve hands a key to the head of its queue for as long as it can.
func (s *Step) Serve(key string) {
	if head := s.Table.Head(key, 0); head != nil {
		s.serve(head, s.Table.Holders(key), 0)
	}
}

// served is the state of a key after its queue has been served.
type served struct {
	holders     Holders
	waiting     bool    // a live ticket is left
	overQuota   error   // set if only the quota blocks that ticket
	callerGrant *Record // set if the caller's ticket was granted
}

// serve is Serve for a known head, which may be nil, and known holders. caller is
// the ID of the calling owner's ticket, or 0.
func (s *Step) serve(head *Record, holders Holders, caller int64) (q served) {
	for head != nil && holders.admit(head) {
		if q.overQuota = s.Quota.CheckGrants(1); q.overQuota != nil {
			break
		}
		s.Table.Delete(head)
		if head.ID == caller {
			q.callerGrant = s.grant(*head, s.after(head.TTL), false)
		} else {
			s.handOver(head)
		}
		head, holders = s.Table.Head(head.Key, 0), s.Table.Holders(head.Key)
	}
	q.holders, q.waiting = holders, head != nil
	return q
}

// handOver grants a ticket in its owner's absence. Unless the owner confirms it,
// the grant ends with the ticket, so a dead waiter costs no more than its ticket.
func (s *Step) handOver(t *Record) {
	grant := s.grant(*t, min(s.after(t.TTL), t.Expires), true)
	s.notify(grant, driver.Event{Kind: driver.EventGrant, Ticket: t.ID})
}

// grant turns a ticket that is not in the table into a grant that is.
func (s *Step) grant(r Record, expires time.Duration, handedOver bool) *Record {
	waited := s.Now - r.Since
	r.Status, r.ID, r.Since, r.Expires = Granted, s.Table.NextToken(), s.Now, expires
	s.Table.Insert(&r)
	if s.Observer != nil {
		s.Observer.Granted(&r, waited, handedOver)
	}
	return &r
}
