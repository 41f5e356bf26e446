package zklock

import (
	"sync"
	"time"
)

const (
	// minSilence is how long a server may at least take to respond.
	minSilence = time.Second
	// silenceMemory is for how long a slow response makes a backend more patient.
	silenceMemory = 10 * time.Second
)

// silences remembers the longest recent wait that ended with a response.
type silences struct {
	mu      sync.Mutex
	longest time.Duration
	ended   time.Time
}

func (s *silences) record(d time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if d >= s.recentLocked() {
		s.longest, s.ended = d, time.Now()
	}
}

func (s *silences) recent() time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.recentLocked()
}

func (s *silences) recentLocked() time.Duration {
	if time.Since(s.ended) > silenceMemory {
		return 0
	}
	return s.longest
}

// patience returns how long a connection may be silent before the session leaves it: least,
// or more while the server is slow. Reconnecting would discard the responses that are on
// their way. A third of the timeout still leaves time to reach another server. The mutex is held.
func (s *session) patience(least time.Duration) time.Duration {
	return max(least, min(2*s.b.silences.recent(), s.life.timeout/3))
}
