//go:build !linux

package suspend

import "time"

// Total is not available. Where Go's monotonic clock stops during a suspend,
// a lock's deadline is late by the length of the suspend.
var Total func() time.Duration
