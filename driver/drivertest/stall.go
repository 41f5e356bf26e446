package drivertest

import (
	"errors"
	"sync"
	"testing"
	"time"
)

const (
	// maxAttempts bounds the runs of a test on a machine that stalls.
	maxAttempts = 4
	// maxRaisedUnit bounds the unit of a repeated test, and so its duration.
	maxRaisedUnit = 6 * time.Second
)

// errUnsafe marks two holders at once, or a token that does not rise. No stall can
// cause either.
var errUnsafe = errors.New("safety violation")

// raisedUnits maps each test that is being repeated to its unit.
var raisedUnits sync.Map

// raisedUnit returns the unit of a test that is being repeated, or else 0.
func raisedUnit(tb testing.TB) time.Duration {
	if unit, ok := raisedUnits.Load(tb); ok {
		return unit.(time.Duration)
	}
	return 0
}

// attempts runs a test on a harness. A failure is inconclusive if the process or
// the store was measured to stall for long enough to cost a short lease or a
// ticket. The test is then repeated on a new harness, with twice the unit.
func attempts(t *testing.T, open func(t *testing.T) *Harness, run func(*Harness) error) error {
	t.Helper()
	defer raisedUnits.Delete(t)
	for attempt := 1; ; attempt++ {
		h := open(t)
		stalled, err := stallsDuring(func() error { return run(h) })
		stalled = max(stalled, h.slowest)
		// Several calls must fit into a unit, and some margins do not grow with it.
		harmless := stalled < min(h.unit()/8, opMargin)
		if err == nil || errors.Is(err, errUnsafe) || harmless || attempt == maxAttempts {
			return err
		}
		t.Logf("attempt %d failed, but this machine or the store stalled for %v: %v", attempt, stalled, err)
		raisedUnits.Store(t, min(h.unit()<<attempt, maxRaisedUnit))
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
