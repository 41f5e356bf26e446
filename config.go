package dlm

import (
	"os"
	"strconv"
	"time"
)

// Toggle is a boolean option whose zero value selects the option's default.
type Toggle int8

// The states of a [Toggle].
const (
	Default Toggle = iota
	On
	Off
)

// LockConfig configures a [Manager]. A nil *LockConfig or a zero field selects the
// default. The manager keeps a copy.
type LockConfig struct {
	// AutoRenew controls whether locks are renewed in the background until they
	// are released. Defaults to On.
	AutoRenew Toggle
	// RenewInterval is the time between successful renewals of a lock. An
	// acquisition fails with [ErrInvalid] unless it is below the TTL minus the
	// drift margin (see [Lock.Deadline]). Defaults to a third of the lock's TTL,
	// or half the time to its deadline if that is less.
	RenewInterval time.Duration
	// RetryInterval is the delay after the first failed request to the store. It
	// doubles with each further failure, up to 2s or RetryInterval, whichever is
	// longer. Jitter shortens each delay by up to half. It does not affect the
	// wait for a held key. Defaults to 50ms.
	RetryInterval time.Duration
	// MaxRetries is how many consecutive failed requests a call retries before it
	// gives up. A negative value retries until the context ends. Defaults to 10,
	// which takes about 8s with the default RetryInterval.
	MaxRetries int
	// CallTimeout limits each request to the store, except automatic renewals. A
	// renewal without a response is repeated after this time, but its first request
	// stays open until the lock's deadline. Defaults to 5s, and to 10s while
	// requests take more than half of that.
	CallTimeout time.Duration
	// MaxHold limits how long a lock can be held, renewals included. The lock is
	// then lost with [ReasonMaxHold] and released. Defaults to no limit.
	MaxHold time.Duration
	// Label identifies the holder to operators. It is the prefix of every
	// [Lock.Value], and is not authenticated. It must be at most 128 bytes of
	// printable UTF-8 without spaces. Defaults to "hostname:pid".
	Label string
	// Observer receives the manager's events. Defaults to none.
	Observer Observer
}

const (
	defaultRetryInterval = 50 * time.Millisecond
	defaultMaxRetries    = 10
	// defaultCallTimeout never ends a lease's first open renewal. It only says when to send a second.
	defaultCallTimeout = 5 * time.Second
)

// withDefaults checks the configuration and fills in the defaults.
func (c *LockConfig) withDefaults() (LockConfig, error) {
	var cfg LockConfig
	if c != nil {
		cfg = *c
	}
	for _, f := range []struct {
		name  string
		value time.Duration
	}{
		{"RenewInterval", cfg.RenewInterval},
		{"RetryInterval", cfg.RetryInterval},
		{"CallTimeout", cfg.CallTimeout},
		{"MaxHold", cfg.MaxHold},
	} {
		if f.value < 0 || f.value > MaxTTL {
			return cfg, invalidf("LockConfig.%s is %v, must be between 0 and %v", f.name, f.value, MaxTTL)
		}
		if f.value > 0 && f.value < time.Millisecond {
			return cfg, invalidf("LockConfig.%s is %v, must be 0 or at least 1ms", f.name, f.value)
		}
	}
	if cfg.AutoRenew < Default || cfg.AutoRenew > Off {
		return cfg, invalidf("LockConfig.AutoRenew is %d, must be Default, On or Off", cfg.AutoRenew)
	}
	if cfg.AutoRenew == Off && cfg.RenewInterval != 0 {
		return cfg, invalidf("LockConfig.RenewInterval is %v, but AutoRenew is Off", cfg.RenewInterval)
	}
	if err := checkLabel("LockConfig.Label", cfg.Label); err != nil {
		return cfg, err
	}
	if cfg.RetryInterval == 0 {
		cfg.RetryInterval = defaultRetryInterval
	}
	if cfg.MaxRetries == 0 {
		cfg.MaxRetries = defaultMaxRetries
	}
	if cfg.CallTimeout == 0 {
		cfg.CallTimeout = defaultCallTimeout
	}
	if cfg.Label == "" {
		cfg.Label = defaultLabel()
	}
	return cfg, nil
}

func defaultLabel() string {
	pid := strconv.Itoa(os.Getpid())
	host, err := os.Hostname()
	label := host + ":" + pid
	if err != nil || checkLabel("", label) != nil {
		return "pid:" + pid
	}
	return label
}
