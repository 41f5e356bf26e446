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
}

func (o *Options) checkTTL(ttl time.Duration) error {
	if ttl > o.MaxTTL {
		return server.Package.Invalidf("ttl is %v, must be at most QuorumOptions.MaxTTL, %v", ttl, o.MaxTTL)
	}
	return nil
}

// timeoutFor limits one round for a lock with this TTL.
func (o *Options) timeoutFor(ttl time.Duration) time.Duration {
	return max(min(o.NodeTimeout, ttl/2), time.Millisecond)
}

// quarantine is how long a node does not vote after data loss: until every grant that it
// forgot has expired, with a margin for clock rates.
func (o *Options) quarantine() time.Duration { return o.MaxTTL + o.MaxTTL/50 }

func (o *Options) retention() int64 { return server.Retention(o.KeepTokens, o.LivenessWindow) }
