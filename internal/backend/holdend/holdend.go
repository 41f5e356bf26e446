// Package holdend words the ends of holds that a Raft node, and a daemon over another
// store, both record in the history.
package holdend

import (
	"time"

	"github.com/go-dlm/dlm/history"
)

// The reasons of holds that are not what their outcome alone suggests.
const (
	Withdrawn   = "granted to a request that its client withdrew"
	Unconfirmed = "handed to a waiter that never confirmed it"
	Planned     = "left to run out by its holder"
	Outage      = "not renewed after an outage of the daemon; the holder may have finished meanwhile"
)

// Expiry returns the outcome and the reason of a lease that ran out. A waiter may use a
// hand-over for a moment before it confirms it, so nobody knows whether it did.
func Expiry(unconfirmed, planned bool) (history.Outcome, string) {
	switch {
	case planned:
		return history.Expired, Planned
	case unconfirmed:
		return history.Unknown, Unconfirmed
	}
	return history.Expired, ""
}

// Downgraded is the reason of a hold that began as an exclusive one.
func Downgraded(at time.Time) string {
	return "downgraded to shared mode at " + at.UTC().Format("2006-01-02T15:04:05.000Z")
}
