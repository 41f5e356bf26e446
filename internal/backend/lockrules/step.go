// Package lockrules implements the contract of package driver for stores that run
// Go code inside an atomic step: memory, SQLite and Raft. A store supplies a
// [Table], its time and mutual exclusion.
//
// The rules define the effect of a Raft log entry. They must be deterministic,
// and any change to a result needs a new log format.
package lockrules

import (
	"fmt"
	"time"

	"github.com/go-dlm/dlm/driver"
)

// Step applies calls to a table at one instant.
type Step struct {
	Table Table
	Now   time.Duration // on the store's clock
	Quota Quota
	// Notify receives the events of owners that named a manager, once the table
	// has the change.
	Notify func(manager string, event driver.Event)
	// Observer may be nil.
	Observer Observer
}

// Observer follows the grants of a table, apart from their expiry. It has no effect on
// results, and must neither change nor keep a record.
type Observer interface {
	// Granted reports a new grant. Its owner has yet to learn of one that was handed over.
	Granted(r *Record, waited time.Duration, handedOver bool)
	Renewed(token int64)
	Downgraded(r *Record)
	// Released reports a release, or a withdrawal by an owner that did not name the token.
	Released(r *Record, withdrawn bool)
	Forced(r *Record)
}

// Quota bounds a table. Each method returns why n more records cannot be added, or nil.
type Quota interface {
	CheckGrants(n int) error
	CheckWaiters(n int) error
}

// Unlimited is the [Quota] that allows everything.
type Unlimited struct{}

// CheckGrants implements [Quota].
func (Unlimited) CheckGrants(int) error { return nil }

// CheckWaiters implements [Quota].
func (Unlimited) CheckWaiters(int) error { return nil }

// Properties describes a backend that uses these rules.
func Properties(name string, window time.Duration, tokenOffset int64) driver.Properties {
	return driver.Properties{
		Name: name, Tokens: driver.TokensStrict, LivenessWindow: window, TokenOffset: tokenOffset,
		FairQueue: true, SharedMode: true, Permits: true, Deadlocks: true,
		Downgrade: true, MultiAcquire: true, Resize: true,
	}
}

// LivenessWindow checks Options.LivenessWindow and applies its default.
func LivenessWindow(option, shortest time.Duration) (time.Duration, error) {
	if option == 0 {
		return 10 * time.Second, nil
	}
	if option < shortest || option > time.Hour {
		return 0, invalidf("Options.LivenessWindow is %v, must be between %v and 1h", option, shortest)
	}
	return option, nil
}

// TicketLife returns how long a ticket lasts without a refresh.
func TicketLife(window time.Duration) time.Duration { return window / 4 * 3 }

// after returns the time d from now. It caps d at 146 years to prevent overflow.
func (s *Step) after(d time.Duration) time.Duration { return s.Now + min(d, 1<<62) }

func (s *Step) notify(r *Record, event driver.Event) {
	if r.Manager != "" {
		event.Lease = r.Lease()
		s.Notify(r.Manager, event)
	}
}

func invalidf(format string, args ...any) error {
	return fmt.Errorf("%w: %s", driver.ErrInvalid, fmt.Sprintf(format, args...))
}
