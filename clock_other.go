//go:build !linux

package dlm

import "time"

// systemSuspended is not available. Where Go's monotonic clock stops during a suspend,
// a lock's deadline is late by the length of the suspend.
var systemSuspended func() time.Duration
