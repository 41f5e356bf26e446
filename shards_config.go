package dlm

import (
	"cmp"
	"strings"
	"time"

	"github.com/go-dlm/dlm/internal/shard"
)

// ShardConfig configures a member of a [ShardGroup] or a [NamedShardGroup]. A nil
// *ShardConfig or a zero field selects the default. The group keeps a copy.
// Members may differ in all fields.
type ShardConfig struct {
	// MemberID is what [ShardGroup.Owners] and operators see of this member, such as
	// its address. It must be at most 100 bytes of printable UTF-8 without spaces, and
	// need not be unique. Defaults to the Label of a [*Manager], cut to that length,
	// and to "hostname:pid" with a wrapper.
	MemberID string
	// TTL is how long the shards of a member stay without an owner after it has died
	// or lost its connection. It must be longer than the manager's renewal interval.
	// The store may raise it to its own minimum. Defaults to 15s.
	TTL time.Duration
	// PollInterval is how often the member reads the list of members. A join or a
	// leave takes about two intervals. Defaults to 1s.
	PollInterval time.Duration
	// BalanceDelay is how long a new member takes only shards that are free or whose
	// owner is leaving. If it replaces a member that leaves within this time, as in a
	// rolling deploy, it gets that member's shards and the others keep theirs. While
	// members keep restarting, a new one first waits for up to eight TTLs. A negative
	// value means neither delay. Defaults to 5s.
	BalanceDelay time.Duration
	// DrainTimeout is how long a shard's function gets to return after its context has
	// ended. The shard then moves anyway, and only a resource that checks the token is
	// safe from that function. Defaults to 15s.
	DrainTimeout time.Duration
	// MaxFailures is how many times in a row the function may fail for one shard
	// before the member leaves the group. Until then it keeps the shard. A call that has
	// run for a TTL starts the count again. A negative value means no limit.
	//
	// By default a member passes a failing shard on and stays. It leaves only if no shard
	// has ever worked on it, after the tenth failure of one shard. That takes about 16s if
	// the function fails at once, and longer while another member runs the shard.
	MaxFailures int
}

const (
	// defaultShardTTL leaves a renewal 9.8s, and two calls in a row 14.8s.
	defaultShardTTL          = 15 * time.Second
	defaultShardPoll         = time.Second
	defaultShardBalanceDelay = 5 * time.Second
	defaultShardDrain        = 15 * time.Second
)

// withDefaults validates the configuration and fills in the defaults. label is the
// default of the member's id.
func (c *ShardConfig) withDefaults(label string) (ShardConfig, error) {
	var cfg ShardConfig
	if c != nil {
		cfg = *c
	}
	for _, f := range []struct {
		name  string
		value time.Duration
	}{
		{"TTL", cfg.TTL},
		{"PollInterval", cfg.PollInterval},
		{"BalanceDelay", max(cfg.BalanceDelay, 0)},
		{"DrainTimeout", cfg.DrainTimeout},
	} {
		if f.value != 0 && (f.value < MinTTL || f.value > MaxTTL) {
			return cfg, invalidf("ShardConfig.%s is %v, must be 0 or between %v and %v", f.name, f.value, MinTTL, MaxTTL)
		}
	}
	if len(cfg.MemberID) > shard.MaxIDLen {
		return cfg, invalidf("ShardConfig.MemberID has %d bytes, must have at most %d", len(cfg.MemberID), shard.MaxIDLen)
	}
	if err := checkLabel("ShardConfig.MemberID", cfg.MemberID); err != nil {
		return cfg, err
	}
	cfg.MemberID = cmp.Or(cfg.MemberID, strings.ToValidUTF8(label[:min(len(label), shard.MaxIDLen)], ""))
	cfg.TTL = cmp.Or(cfg.TTL, defaultShardTTL)
	cfg.PollInterval = cmp.Or(cfg.PollInterval, defaultShardPoll)
	cfg.BalanceDelay = cmp.Or(cfg.BalanceDelay, defaultShardBalanceDelay)
	cfg.DrainTimeout = cmp.Or(cfg.DrainTimeout, defaultShardDrain)
	return cfg, nil
}

// quickPoll is the pause between polls while the member expects a change.
func (c *ShardConfig) quickPoll() time.Duration { return c.PollInterval / 4 }

// successorTimeout is how long a leaving member waits for the next of its shards to get a successor.
func (c *ShardConfig) successorTimeout() time.Duration { return 5 * c.PollInterval }

// leaveTimeout is how long it waits for all. With the defaults, that and DrainTimeout fit
// into the 30s that Kubernetes gives a pod to stop.
func (c *ShardConfig) leaveTimeout() time.Duration { return 10 * c.PollInterval }
