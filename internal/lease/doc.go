// Package lease decides when a lock expires and when it is renewed.
//
// A [Policy] holds a manager's settings. It creates a [State] from the response to
// an acquisition ([Policy.Acquire]) or from a hand-over ([Policy.HandOver]). The
// caller then passes each renewal's result to the State, and asks it what is due.
//
// The package does no I/O, starts no goroutine and reads no clock. The current
// time is an argument and random numbers come from [Policy.Rand], so every result
// is reproducible. A State is not safe for concurrent use.
package lease
