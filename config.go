package dlm

import (
	"os"
	"strconv"
	"time"
)

// Toggle is a switch whose zero value means the default of its field.
type Toggle int8

// The states of a [Toggle].
const (
	Default Toggle = iota
	On
	Off
)

// LockConfig configures a [Manager]. A nil *LockConfig means the defaults, and
// so does the zero value of each field. It is copied when the manager is made.
type LockConfig struct {
	// AutoRenew says whether locks are renewed in the background until they
	// are released. Defaults to On.
	AutoRenew Toggle
	// RenewInterval is the time from one successful renewal of a lock to the
	// next. It must be below the lock's TTL less the drift margin (see
	// [Lock.Deadline]), which is checked when the lock is asked for. Defaults
	// to a third of each lock's TTL, or half the time to its deadline if that is less.
	RenewInterval time.Duration
	// RetryInterval is the pause after the first failed call to the store; it
	// doubles with every further failure up to 2s (or up to RetryInterval if
	// that is longer), and each pause is cut at random by up to a half. It
	// says nothing about waiting for a held key, which is woken by the store.
	// Defaults to 50ms.
	RetryInterval time.Duration
	// MaxRetries is how many failed store calls in a row an acquisition
	// repeats before it gives up. Negative means no bound but the context.
	// Defaults to 10, which is about 8s with the default RetryInterval.
	MaxRetries int
	// CallTimeout bounds one call to the store. Defaults to 5s.
	CallTimeout time.Duration
	// MaxHold bounds how long a lock may be held in all, renewals included:
	// then it is lost with ReasonMaxHold, and released. Defaults to no bound.
	MaxHold time.Duration
	// Label tells people who holds a lock: it is the first part of every
	// [Lock.Value]. It proves nothing. Up to 128 bytes of printable UTF-8
	// without spaces. Defaults to host name, colon, process id.
	Label string
	// Observer is told of everything that happens. Defaults to nobody.
	Observer Observer
}

const (
	defaultRetryInterval = 50 * time.Millisecond
	defaultMaxRetries    = 10
	defaultCallTimeout   = 5 * time.Second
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
