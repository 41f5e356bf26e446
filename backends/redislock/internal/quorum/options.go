package quorum

import (
	"time"

	"github.com/go-dlm/dlm/backends/redislock/internal/server"
)

// minTTL leaves the nodes time to respond.
const minTTL = 100 * time.Millisecond

// Options is redislock.QuorumOptions, validated and with its defaults set.
type Options struct {
	Prefix                                          string
	LivenessWindow, KeepTokens, NodeTimeout, MaxTTL time.Duration
	// WaitForMajority makes NodeTimeout apply only once a majority has responded.
	WaitForMajority bool
}

func (o *Options) checkTTL(ttl time.Duration) error {
	if ttl > o.MaxTTL {
		return server.Package.Invalidf("ttl is %v, must be at most QuorumOptions.MaxTTL, %v", ttl, o.MaxTTL)
	}
	return nil
}

// maxRound limits a round whose caller has no deadline.
const maxRound = time.Minute

// schedule returns the timing of a round.
func (o *Options) schedule() schedule {
	if o.WaitForMajority {
		return schedule{timeout: maxRound, grace: o.NodeTimeout}
	}
	return schedule{timeout: o.NodeTimeout, grace: o.NodeTimeout}
}

// scheduleFor returns the timing of a vote for a lock with this TTL.
func (o *Options) scheduleFor(ttl time.Duration) schedule {
	s, limit := o.schedule(), max(ttl/2, time.Millisecond)
	return schedule{timeout: min(s.timeout, limit), grace: min(s.grace, limit)}
}

// quarantine is how long a node does not vote after data loss: until every grant that it
// forgot has expired, with a margin for clock rates.
func (o *Options) quarantine() time.Duration { return o.MaxTTL + o.MaxTTL/50 }

func (o *Options) retention() int64 { return server.Retention(o.KeepTokens, o.LivenessWindow) }
