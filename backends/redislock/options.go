package redislock

import (
	"cmp"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/backends/redislock/internal/server"
)

// Options configures a backend. Nil means the defaults, and so does the zero
// value of each field.
type Options struct {
	// Prefix is prepended to all keys and channels. Clients exclude each other only
	// if they use the same one. Up to 128 bytes of UTF-8 without braces. Defaults to
	// "dlm:".
	Prefix string
	// LivenessWindow bounds how long a dead waiter can delay those behind it. It
	// must be between 100ms and 1h. Defaults to 20s.
	LivenessWindow time.Duration
	// KeepTokens is the minimum time that a released key's last token is stored, at
	// about 300 bytes per key. It must be between 1m and 366 days. By default it is
	// deleted after about a minute, and shared high-water marks keep tokens rising
	// for a day. Set it if the server's clock may be set back by more than a day, or
	// while older dlm versions without those marks use the same keys.
	KeepTokens time.Duration
	// Replicas is how many replicas must acknowledge a grant or renewal (WAIT). An
	// unacknowledged grant is rolled back. It adds a round trip to every
	// acquisition, and no lock is granted while fewer replicas are connected. Up to
	// 16. Defaults to 0.
	Replicas int
	// ReplicaTimeout bounds the wait for acknowledgements. It must be between
	// 1ms and 1m. Defaults to 500ms.
	ReplicaTimeout time.Duration
	// SafeFailover keeps locks exclusive through failovers and restarts, and available
	// while a minority of the servers is down. A majority of the primary and its replicas
	// must acknowledge every grant and renewal. Replicas is then a lower bound, and at
	// least 1; a primary with more than 2*Replicas+1 replicas is refused. A new primary
	// renews the locks that it has, but grants nothing until a majority has followed it
	// for MaxTTL. Servers are identified by address, or in a cluster by node ID, and one
	// that is gone for good must be removed as [Backend.Check] advises. All clients must
	// set it, and their user needs the INFO and WAIT commands.
	SafeFailover bool
	// MaxTTL is the longest TTL with SafeFailover; longer ones are refused. All clients must
	// use the same. It must be between 1s and 366 days. Defaults to 1m.
	MaxTTL time.Duration
	// TokenOffset is added to the store's fencing tokens, so that they continue above those
	// of an earlier store. From 0 to 9e15; see [driver.Properties.TokenOffset].
	TokenOffset int64
	// Direct makes calls faster when they come one after another. The backend then opens one
	// connection of its own, with the client's dialer and credentials. Requests on it bypass
	// the client's hooks, its Limiter and any wrapper, so do not set it if one of those changes
	// or redirects commands. It needs a single-server client, and excludes Replicas and
	// SafeFailover.
	Direct bool
}

const (
	defaultPrefix         = "dlm:"
	maxPrefixLen          = 128
	defaultLivenessWindow = 20 * time.Second
	defaultReplicaTimeout = 500 * time.Millisecond
	maxReplicas           = 16
)

// withDefaults checks the options and fills in the defaults.
func (o *Options) withDefaults() (Options, error) {
	var opts Options
	if o != nil {
		opts = *o
	}
	opts.Prefix = cmp.Or(opts.Prefix, defaultPrefix)
	if err := checkPrefix("Options", opts.Prefix); err != nil {
		return opts, err
	}
	if opts.Replicas < 0 || opts.Replicas > maxReplicas {
		return opts, server.Package.Invalidf("Options.Replicas is %d, must be between 0 and %d", opts.Replicas, maxReplicas)
	}
	if opts.SafeFailover {
		opts.Replicas = max(opts.Replicas, 1)
		if err := checkDurations("Options", durationField{"MaxTTL", &opts.MaxTTL, defaultMaxTTL, time.Second, dlm.MaxTTL}); err != nil {
			return opts, err
		}
	} else if opts.MaxTTL != 0 {
		return opts, server.Package.Invalidf("Options.MaxTTL needs Options.SafeFailover")
	}
	if opts.Direct && opts.Replicas > 0 {
		return opts, server.Package.Invalidf("Options.Direct cannot be combined with Options.Replicas or Options.SafeFailover")
	}
	if opts.KeepTokens != 0 {
		if err := checkDurations("Options", durationField{"KeepTokens", &opts.KeepTokens, 0, time.Minute, 366 * 24 * time.Hour}); err != nil {
			return opts, err
		}
	}
	return opts, checkDurations("Options",
		durationField{"LivenessWindow", &opts.LivenessWindow, defaultLivenessWindow, 100 * time.Millisecond, time.Hour},
		durationField{"ReplicaTimeout", &opts.ReplicaTimeout, defaultReplicaTimeout, time.Millisecond, time.Minute},
	)
}

func (o *Options) connConfig() server.Config {
	// The pause has a margin for clock rates.
	return server.Config{
		Prefix: o.Prefix, Replicas: o.Replicas, ReplicaTimeout: o.ReplicaTimeout,
		Pause: o.MaxTTL + o.MaxTTL/50, MarkerScript: markerScript, Direct: o.Direct,
	}
}

func (o *Options) checkTTL(ttl time.Duration) error {
	if o.SafeFailover && ttl > o.MaxTTL {
		return server.Package.Invalidf("ttl is %v, must be at most Options.MaxTTL (max_ttl in a URL), %v", ttl, o.MaxTTL)
	}
	return nil
}

// durationField is an option with its default and its bounds.
type durationField struct {
	name         string
	value        *time.Duration
	preset       time.Duration
	least, great time.Duration
}

// checkDurations fills in the defaults of options, and says which is out of its
// bounds.
func checkDurations(options string, fields ...durationField) error {
	for _, f := range fields {
		if *f.value == 0 {
			*f.value = f.preset
		}
		if *f.value < f.least || *f.value > f.great {
			return server.Package.Invalidf("%s.%s is %v, must be between %v and %v", options, f.name, *f.value, f.least, f.great)
		}
	}
	return nil
}

func checkPrefix(options, prefix string) error {
	switch {
	case len(prefix) > maxPrefixLen:
		return server.Package.Invalidf("%s.Prefix has %d bytes, must have at most %d", options, len(prefix), maxPrefixLen)
	case !utf8.ValidString(prefix) || strings.ContainsAny(prefix, "{}"):
		return server.Package.Invalidf("%s.Prefix is %q, must be UTF-8 without braces", options, prefix)
	}
	return nil
}

// QuorumOptions configures a quorum. Nil means the defaults, and so does the
// zero value of each field.
type QuorumOptions struct {
	// Prefix is prepended to all keys and channels. A quorum and a single Redis do
	// not exclude each other, and must not share a prefix. Up to 128 bytes of UTF-8
	// without braces. Defaults to "dlmq:".
	Prefix string
	// LivenessWindow bounds how long a dead waiter can delay those behind it. It
	// must be between 100ms and 1h. Defaults to 20s.
	LivenessWindow time.Duration
	// KeepTokens is how long the last token of a key is remembered after its
	// last lock has ended. After that, a high-water mark that many keys share
	// keeps tokens rising. It must be between 1m and 366 days. Defaults to 1m.
	KeepTokens time.Duration
	// NodeTimeout limits the wait for one node in each round of a call. A slower
	// node has no vote in that round, and never delays a majority. It is also how
	// long a non-waiting acquisition retries after a split vote. It must be between
	// 1ms and 1m. By default, a call waits for a majority until its context ends,
	// and then 250ms for the other nodes, or up to 1s more if the majority was slow.
	// A renewal always waits for a majority until its context's deadline. A vote
	// takes at most half the TTL.
	NodeTimeout time.Duration
	// MaxTTL bounds the TTL of all locks. A node that comes back without its
	// data does not vote for this long, so that nothing which it had granted
	// is granted again. All clients must use the same. It must be between 1s
	// and 366 days. Defaults to 1m.
	MaxTTL time.Duration
	// TokenOffset is added to the store's fencing tokens, so that they continue above those
	// of an earlier store. From 0 to 9e15; see [driver.Properties.TokenOffset].
	TokenOffset int64
}

const (
	defaultQuorumPrefix = "dlmq:"
	defaultKeepTokens   = time.Minute
	defaultNodeTimeout  = 250 * time.Millisecond
	defaultMaxTTL       = time.Minute
)

func (o *QuorumOptions) withDefaults() (QuorumOptions, error) {
	var opts QuorumOptions
	if o != nil {
		opts = *o
	}
	opts.Prefix = cmp.Or(opts.Prefix, defaultQuorumPrefix)
	if err := checkPrefix("QuorumOptions", opts.Prefix); err != nil {
		return opts, err
	}
	return opts, checkDurations("QuorumOptions",
		durationField{"LivenessWindow", &opts.LivenessWindow, defaultLivenessWindow, 100 * time.Millisecond, time.Hour},
		durationField{"KeepTokens", &opts.KeepTokens, defaultKeepTokens, time.Minute, 366 * 24 * time.Hour},
		durationField{"NodeTimeout", &opts.NodeTimeout, defaultNodeTimeout, time.Millisecond, time.Minute},
		durationField{"MaxTTL", &opts.MaxTTL, defaultMaxTTL, time.Second, dlm.MaxTTL},
	)
}
