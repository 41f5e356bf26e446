package sqlitelock

import "time"

const (
	minLivenessWindow = 100 * time.Millisecond
	maxLivenessWindow = time.Hour
)

// Options configures a backend. Nil means the defaults.
type Options struct {
	// LivenessWindow bounds how long a dead waiter can delay those behind it. It
	// must be between 100ms and 1h. Defaults to 10s.
	LivenessWindow time.Duration
	// Group shares the file with a Unix group, given by name or numeric ID. The
	// file must have that group and mode 0660, and its directory that group and
	// mode 2770; missing ones are created so. Every member can then take or remove
	// any lock. By default a file that other users can write is refused.
	Group string
	// TokenOffset is added to the store's fencing tokens, so that they continue above those
	// of an earlier store. From 0 to 9e15; see [driver.Properties.TokenOffset].
	TokenOffset int64
}
