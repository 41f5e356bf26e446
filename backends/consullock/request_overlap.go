package consullock

import (
	"sync"
	"time"
)

// overlapDelay is how long the requests of one call go one at a time. It ends none of them.
const overlapDelay = 200 * time.Millisecond

// overlapIfSlow runs requests in order, so that one connection is enough. After overlapDelay it
// starts the remaining ones at once, so that a slow agent costs one round trip. Those need new
// connections, which the agent may refuse, so each that fails is repeated in its turn.
func overlapIfSlow(requests []func() error) error {
	early := make([]sync.Once, len(requests))
	succeeded := make([]bool, len(requests))
	timer := time.AfterFunc(overlapDelay, func() {
		for i, request := range requests {
			go early[i].Do(func() { succeeded[i] = request() == nil })
		}
	})
	defer timer.Stop()
	var err error
	for i, request := range requests {
		early[i].Do(func() {}) // waits for an early start, or prevents it
		if err == nil && !succeeded[i] {
			err = request()
		}
	}
	return err
}
