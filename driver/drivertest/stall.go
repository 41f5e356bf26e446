package drivertest

import (
	"sync"
	"testing"
	"time"
)

// maxAttempts is how often a test is run on a machine that stands still.
const maxAttempts = 3

// attempts runs a test on a harness. If it fails while this process, or a store
// on the same busy machine, was kept from running for so long that short grants and
// tickets may have ended for no other reason, or have lasted longer, that says
// nothing, and it is run again on another harness.
func attempts(t *testing.T, open func(t *testing.T) *Harness, run func(*Harness) error) error {
	t.Helper()
	for attempt := 1; ; attempt++ {
		h := open(t)
		stalled, err := stallsDuring(func() error { return run(h) })
		stalled = max(stalled, h.slowest)
		if err == nil || stalled < h.unit()/4 || attempt == maxAttempts {
			return err
		}
		t.Logf("attempt %d failed, but this machine or the store stood still for %v meanwhile: %v", attempt, stalled, err)
	}
}

// stallsDuring runs f and returns the longest time for which nothing else ran
// that wanted to.
func stallsDuring(f func() error) (time.Duration, error) {
	var longest time.Duration
	stop, done := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(done)
		const tick = 10 * time.Millisecond
		for last := time.Now(); ; {
			_, stopped := awaitFor(stop, tick)
			now := time.Now()
			longest = max(longest, now.Sub(last)-tick)
			last = now
			if stopped {
				return
			}
		}
	}()
	end := sync.OnceFunc(func() {
		close(stop)
		<-done
	})
	defer end() // f may end this goroutine
	err := f()
	end()
	return longest, err
}

// maxDuration is the longest of the durations observed.
type maxDuration struct {
	mu      sync.Mutex
	longest time.Duration
}

func (m *maxDuration) observe(d time.Duration) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.longest = max(m.longest, d)
}

func (m *maxDuration) load() time.Duration {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.longest
}
