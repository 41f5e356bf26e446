// Package suspend measures how long the machine has been suspended. Go's monotonic clock
// does not count that time, but the clocks of other machines do.
package suspend
