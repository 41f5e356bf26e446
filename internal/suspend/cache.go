package suspend

import (
	"sync"
	"time"
)

// freshness is how long a reading is reused.
const freshness = 500 * time.Microsecond

// cache saves the system calls of frequent readings. time.Now needs none, and its wall
// clock runs on during a suspend. A reading is therefore reused while both the wall clock
// and the monotonic clock say that it is fresh.
//
// A step of the wall clock only causes a new reading. To hide a suspend, the clock would
// have to be set back by exactly its length, and it would hide it only for freshness.
type cache struct {
	read func() time.Duration

	mu     sync.Mutex
	valid  bool
	before moment // taken before total was read, so that it precedes any suspend that total lacks
	total  time.Duration
}

// moment is a time on both clocks, each since an arbitrary origin.
type moment struct{ monotonic, wall time.Duration }

var origin = time.Now()

func currentMoment() moment {
	now := time.Now()
	return moment{now.Sub(origin), time.Duration(now.UnixNano())}
}

// at returns the time that the machine has been suspended until now.
func (c *cache) at(now moment) time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	fresh := (now.monotonic-c.before.monotonic).Abs() < freshness && (now.wall-c.before.wall).Abs() < freshness
	if !c.valid || !fresh {
		c.valid, c.before, c.total = true, now, c.read()
	}
	return c.total
}
