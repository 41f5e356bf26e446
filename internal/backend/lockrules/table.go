package lockrules

import (
	"iter"
	"time"

	"github.com/go-dlm/dlm/driver"
)

// Status distinguishes grants from tickets. Raft snapshots store the values.
type Status uint8

const (
	// Granted marks a grant.
	Granted Status = iota
	// Waiting marks a live ticket.
	Waiting
	// Lapsed marks a ticket that was not refreshed in time. It is skipped, but
	// keeps its place for one more life in case its waiter was only slow.
	Lapsed
)

// Record is the grant or ticket of one owner on one key.
type Record struct {
	Key, Owner, Manager, Party string

	ID     int64 // token of a grant, number of a ticket
	Status Status
	Mode   driver.Mode
	Limit  int
	TTL    time.Duration
	Life   time.Duration // how long a ticket lasts without a refresh

	Since, Expires time.Duration // on the store's clock
}

// Lease returns the lease of a grant.
func (r *Record) Lease() driver.Lease {
	return driver.Lease{Key: r.Key, Owner: r.Owner, Token: r.ID, TTL: r.TTL, Mode: r.Mode}
}

// Holders summarizes the grants of a key, which all have one mode and one limit.
// It is the zero value for a free key.
type Holders struct {
	Mode  driver.Mode
	Limit int
	// Permits is the number of grants. It is only read if Limit is above 1.
	Permits int
	// Owner and Token identify one of the grants.
	Owner string
	Token int64
	// NextExpiry is when the first grant expires.
	NextExpiry time.Duration
}

func (h Holders) free() bool { return h.Token == 0 }

// admit reports whether a ticket can be granted beside the holders.
func (h Holders) admit(t *Record) bool {
	return h.free() || h.Mode == t.Mode && (t.Mode == driver.Shared || h.Limit > 1 && h.Permits < t.Limit)
}

// Table stores records. It hides expired grants, and tickets that have lost their
// place. Callers change records only through the table.
//
// No method returns an error. A table that can fail remembers its first error
// and returns zero values from then on; its user must discard the whole step.
type Table interface {
	WaitGraph

	// Find returns the owner's record, or nil.
	Find(key, owner string) *Record
	// Records returns a key's grants and then its live tickets, each by rising ID.
	Records(key string) []*Record
	// Grants returns a key's grant with this token, or for 0 all by rising token.
	Grants(key string, token int64) []*Record
	// Holders summarizes a key's grants.
	Holders(key string) Holders
	// Head returns the first live ticket whose ID is not skip, or nil.
	Head(key string, skip int64) *Record
	// Position counts the live tickets of t's key up to and including t.
	Position(t *Record) int

	// NextToken and NextTicket each return a positive number above their last one.
	NextToken() int64
	NextTicket() int64
	// Insert adds the record of an owner that has none on the key.
	Insert(r *Record)
	// Delete removes a record.
	Delete(r *Record)
	// Update sets *r to a value with the same key, owner and ID. It refreshes a
	// ticket or changes the mode of a grant.
	Update(r *Record, to Record)
	// Renew sets the TTL of the lease's grant, and its expiry unless that would
	// shorten it. It reports whether the grant exists.
	Renew(lease driver.Lease, expires time.Duration) bool
	// ChangeLimit replaces one limit by another in all records of a key.
	ChangeLimit(key string, from, to int)
}

// WaitGraph is the part of a [Table] that the deadlock search reads.
type WaitGraph interface {
	// HolderParties yields the parties of the grants that conflict with a ticket's
	// mode, by rising token. It may omit repetitions, and parties that have no live
	// ticket with an ID up to the given one.
	HolderParties(t *Record, upTo int64) iter.Seq[string]
	// WriterAhead returns the party of the last live exclusive ticket before t,
	// or "". It skips tickets that have t's party or none.
	WriterAhead(t *Record) string
	// PartyTickets returns a party's live tickets with an ID below the given one,
	// by rising ID. It may stop at [MaxSearch] tickets.
	PartyTickets(party string, below int64) []*Record
}
