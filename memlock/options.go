package memlock

import "time"

// Options configures a backend. Nil means the defaults.
type Options struct {
	// LivenessWindow bounds how long a dead waiter can delay those behind it. It
	// must be between 1ms and 1h, and defaults to 10s.
	LivenessWindow time.Duration
}
