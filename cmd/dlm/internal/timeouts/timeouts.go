// Package timeouts holds the short limits that keep the command responsive.
package timeouts

import "time"

const (
	// Close bounds closing a manager.
	Close = time.Second
	// Withdraw bounds the end of an acquisition after a signal.
	Withdraw = 550 * time.Millisecond
	// Leave replaces Close after a signal. With Withdraw it stays under 1s.
	Leave = 150 * time.Millisecond
	// Flush bounds the wait for a standard error that nobody reads.
	Flush = time.Second
	// Journal bounds the last write to the journal, and the report to the daemon.
	Journal = time.Second
	// Probe bounds the search for the cause of a failure.
	Probe = 500 * time.Millisecond
	// Witness bounds the wait for the report that a signal reached the whole
	// process group. Without the report, the signal is forwarded.
	Witness = 250 * time.Millisecond
)
