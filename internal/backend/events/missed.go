package events

import (
	"slices"

	"github.com/go-dlm/dlm/driver"
)

// maxMissed bounds the losses kept for managers that may never listen. A holder
// learns of a dropped one when it renews.
const maxMissed = 10_000

// MissedLosses keeps the latest losses of managers that are not listening. The zero
// value is empty. It is not safe for concurrent use.
type MissedLosses struct {
	losses []missedLoss // oldest first
}

type missedLoss struct {
	manager string
	event   driver.Event
}

// Add keeps a loss for a manager.
func (m *MissedLosses) Add(manager string, event driver.Event) {
	if len(m.losses) == maxMissed {
		m.losses = m.losses[1:]
	}
	m.losses = append(m.losses, missedLoss{manager, event})
}

// Take removes and returns a manager's losses, oldest first.
func (m *MissedLosses) Take(manager string) []driver.Event {
	var taken []driver.Event
	m.losses = slices.DeleteFunc(m.losses, func(loss missedLoss) bool {
		if loss.manager != manager {
			return false
		}
		taken = append(taken, loss.event)
		return true
	})
	return taken
}
