package dlm

import (
	"time"

	"github.com/go-dlm/dlm/internal/lease"
	"github.com/go-dlm/dlm/internal/pace"
)

// ElectionConfig configures a [LeaderElection]. A nil *ElectionConfig or a zero
// field selects the default. The election keeps a copy.
type ElectionConfig struct {
	// TTL is how long the other nodes wait for a leader that has died or lost its
	// connection. It must be between [MinTTL] and [MaxTTL], and longer than the
	// manager's renewal interval. The store may raise it to its own minimum.
	// Defaults to 15s.
	TTL time.Duration
	// Grace is the time that the leader's work gets to stop if the lease cannot be
	// renewed: the term's context is canceled this long before [Lock.Deadline]. It
	// must be below the TTL minus the drift margin and 1.5 renewal intervals. A
	// negative value means no grace period. Defaults to a fifth of the TTL, or less
	// if the renewal interval leaves no room for that. While the store is slow, the
	// default shrinks by up to half, to leave a renewal twice the time of the slowest
	// recent response. A period that you set does not.
	//
	// A lease can be shorter than the TTL: between a hand-over and the first
	// renewal, and on stores with shorter sessions. The grace period can then be
	// shorter, but not below half the time from the planned renewal to the deadline.
	Grace time.Duration
	// RetryInterval is the delay after a campaign has failed despite the manager's
	// own retries (see [LockConfig]). It doubles with each further failure, up to
	// MaxRetryInterval. Jitter shortens each delay by up to half. Defaults to
	// 100ms, or to MaxRetryInterval if that is shorter.
	RetryInterval time.Duration
	// MaxRetryInterval is the longest delay between campaigns. It must not be below
	// RetryInterval. Defaults to 5s, or to RetryInterval if that is longer.
	MaxRetryInterval time.Duration
	// PollInterval is how often Watch polls the store. Defaults to 1s.
	PollInterval time.Duration
}

const (
	// defaultElectionTTL leaves a renewal 6.8s before the grace period: two round trips of 3s.
	// On a slow store, two calls in a row may take 13.3s together.
	defaultElectionTTL      = 15 * time.Second
	defaultElectionRetry    = 100 * time.Millisecond
	defaultElectionMaxRetry = 5 * time.Second
	defaultElectionPoll     = time.Second
)

// withDefaults validates the configuration and fills in the defaults. It also returns
// the rule for the grace period.
func (c *ElectionConfig) withDefaults(m OptionsManager) (cfg ElectionConfig, grace lease.Grace, err error) {
	if c != nil {
		cfg = *c
	}
	for _, f := range []struct {
		name  string
		value time.Duration
	}{
		{"TTL", cfg.TTL},
		{"RetryInterval", cfg.RetryInterval},
		{"MaxRetryInterval", cfg.MaxRetryInterval},
		{"PollInterval", cfg.PollInterval},
	} {
		if f.value != 0 && (f.value < MinTTL || f.value > MaxTTL) {
			return cfg, grace, invalidf("ElectionConfig.%s is %v, must be 0 or between %v and %v", f.name, f.value, MinTTL, MaxTTL)
		}
	}
	if cfg.TTL == 0 {
		cfg.TTL = defaultElectionTTL
	}
	ttl := max(cfg.TTL, m.Properties().MinTTL)
	interval := ttl / 3
	if mgr, ok := m.(*Manager); ok {
		interval = mgr.policy.Interval(ttl)
	}
	lasts := ttl - lease.DriftMargin(ttl)
	if interval >= lasts {
		return cfg, grace, invalidf("ElectionConfig.TTL is %v, which must exceed LockConfig.RenewInterval, %v, and the drift margin, %v",
			ttl, interval, lease.DriftMargin(ttl))
	}
	grace.RenewalTime = interval / 2
	limit := lasts - interval - grace.RenewalTime
	switch {
	case cfg.Grace < 0:
		cfg.Grace = 0
	case cfg.Grace == 0:
		cfg.Grace = max(min(ttl/5, limit/2), 0)
		grace.Flexible = true
	case cfg.Grace >= limit:
		return cfg, grace, invalidf("ElectionConfig.Grace is %v, must be below %v for a TTL of %v that is renewed every %v",
			cfg.Grace, max(limit, 0), ttl, interval)
	}
	switch {
	case cfg.RetryInterval == 0 && cfg.MaxRetryInterval == 0:
		cfg.RetryInterval, cfg.MaxRetryInterval = defaultElectionRetry, defaultElectionMaxRetry
	case cfg.RetryInterval == 0:
		cfg.RetryInterval = min(defaultElectionRetry, cfg.MaxRetryInterval)
	case cfg.MaxRetryInterval == 0:
		cfg.MaxRetryInterval = max(defaultElectionMaxRetry, cfg.RetryInterval)
	case cfg.MaxRetryInterval < cfg.RetryInterval:
		return cfg, grace, invalidf("ElectionConfig.MaxRetryInterval is %v, must be at least RetryInterval, %v",
			cfg.MaxRetryInterval, cfg.RetryInterval)
	}
	if mgr, ok := m.(*Manager); ok {
		if err := mgr.cfg.checkTerm(cfg.Grace); err != nil {
			return cfg, grace, err
		}
	}
	if cfg.PollInterval == 0 {
		cfg.PollInterval = defaultElectionPoll
	}
	grace.Period = cfg.Grace
	return cfg, grace, nil
}

// backoff is the pause after a number of failed campaigns in a row.
func (c *ElectionConfig) backoff(failures int) time.Duration {
	return pace.Backoff{First: c.RetryInterval, Max: c.MaxRetryInterval}.Delay(failures)
}
