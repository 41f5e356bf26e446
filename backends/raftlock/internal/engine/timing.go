package engine

import "time"

// Timing derives a node's intervals and timeouts from one setting.
type Timing struct {
	// Heartbeat is how long a follower waits for the leader before an election.
	Heartbeat time.Duration
}

// PollInterval separates attempts to reach a node that is down.
func (t Timing) PollInterval() time.Duration { return t.Heartbeat / 5 }

// ProbeTimeout bounds a connection attempt or a status request.
func (t Timing) ProbeTimeout() time.Duration { return 2 * t.Heartbeat }

// StallTimeout is the time after which a connection or a commit counts as stuck.
func (t Timing) StallTimeout() time.Duration { return 4 * t.Heartbeat }

// slowWrite is the latency from which a disk counts as slow. It has a ceiling,
// because the timeouts of clients do not rise with the heartbeat timeout: a call
// waits for two entries, each is written twice, and clients wait 1.5s by default.
func (t Timing) slowWrite() time.Duration { return min(t.Heartbeat/2, 250*time.Millisecond) }

// diskTimeout bounds the wait for a live node whose disk is slow. It is long
// because that node may be storing a vote, which takes six syncs.
func (t Timing) diskTimeout() time.Duration { return t.StallTimeout() + 30*time.Second }
