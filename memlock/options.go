package memlock

import "time"

// Options configures a backend. Nil means the defaults.
type Options struct {
	// LivenessWindow bounds how long a dead waiter can delay those behind it. It
	// must be between 1ms and 1h, and defaults to 10s.
	LivenessWindow time.Duration
	// TokenOffset is added to the store's fencing tokens, so that they continue above those
	// of an earlier store. From 0 to 9e15; see [driver.Properties.TokenOffset].
	TokenOffset int64
}
