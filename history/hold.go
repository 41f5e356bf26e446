package history

import (
	"time"

	"github.com/go-dlm/dlm/driver"
)

// Outcome says how a hold ended.
type Outcome string

const (
	// Held means that the hold has not ended.
	Held Outcome = "held"
	// Released means that the holder released the lock.
	Released Outcome = "released"
	// Expired means that the lease ran out.
	Expired Outcome = "expired"
	// Forced means that the lock was released by force; see [Hold.ForcedBy].
	Forced Outcome = "forced"
	// Lost means that the holder lost the lock in another way; see [Hold.Reason].
	Lost Outcome = "lost"
	// Unknown means that the end of the hold was not recorded.
	Unknown Outcome = "unknown"
)

// Abnormal reports whether the hold is known or presumed to have ended without a release.
func (o Outcome) Abnormal() bool { return o == Expired || o == Forced || o == Lost }

// Hold is one grant of a key, from its start to its end. Key, Token and Owner identify it.
// The "@CLIENT" that the daemon appends to an owner makes no difference.
type Hold struct {
	Key   string
	Token int64
	// Owner is the lock's value, and Label the part of it that names the holder.
	Owner, Label string
	// Client is the holder's name at the daemon, or empty.
	Client string
	Mode   driver.Mode
	// Permits is 1 for a lock, the limit for a semaphore, and 0 if it is unknown.
	Permits int
	TTL     time.Duration
	// Waited is the time in the queue.
	Waited time.Duration
	// Start and End are by the wall clock of whoever recorded them. End is zero while the
	// outcome is Held. For Unknown, it is the last time that the hold was known to last.
	Start, End time.Time
	// StartUnknown reports that only the end was recorded. Start then equals End.
	StartUnknown bool
	// Expires is set for a hold that nobody renews, such as a detached one. Unless its end is
	// recorded, it is presumed to expire then.
	Expires time.Time
	// Planned reports that the holder meant the lease to expire, as after a minimum hold.
	Planned bool
	Outcome Outcome
	// Presumed reports that nobody saw the end: Outcome and End follow from the TTL and the
	// holder's last sign of life. The holder may have finished earlier and failed to say so.
	Presumed bool
	// Reason explains the outcome in a few words, or is empty.
	Reason string
	// ForcedBy names who forced the release, or is empty.
	ForcedBy string
	// ExitStatus is that of the dlm run that held the lock, or nil.
	ExitStatus *int
}

// Abnormal reports whether the outcome is abnormal, and is not a planned expiry.
func (h Hold) Abnormal() bool { return h.Outcome.Abnormal() && (!h.Planned || h.Outcome != Expired) }

// ID identifies a hold.
type ID struct {
	Key   string
	Token int64
	Owner string
}

func (h Hold) id() ID { return ID{h.Key, h.Token, h.Owner} }
