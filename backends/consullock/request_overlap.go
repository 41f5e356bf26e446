package consullock

import (
	"sync/atomic"
	"time"
)

// overlapDelay is how long the requests of one call go one at a time. It ends none of them.
const overlapDelay = 200 * time.Millisecond

// overlapIfSlow runs requests in order, so that one connection is enough. After overlapDelay it
// starts the remaining ones at once, so that a slow agent costs one round trip. Those need new
// connections, which the agent may refuse, so each that fails is repeated in its turn.
func overlapIfSlow(requests []func() error) error {
	claimed := make([]atomic.Bool, len(requests))
	early := make([]chan error, len(requests))
	for i := range early {
		early[i] = make(chan error, 1)
	}
	timer := time.AfterFunc(overlapDelay, func() {
		for i, request := range requests {
			if !claimed[i].Swap(true) {
				go func() { early[i] <- request() }()
			}
		}
	})
	defer timer.Stop()
	var err error
	for i, request := range requests {
		startedEarly := claimed[i].Swap(true)
		succeeded := startedEarly && <-early[i] == nil
		if err == nil && !succeeded {
			err = request()
		}
	}
	return err
}
