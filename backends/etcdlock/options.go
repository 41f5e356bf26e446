package etcdlock

import (
	"strings"
	"time"
	"unicode/utf8"
)

// Options configures a backend. Nil means the defaults, and so does the zero
// value of each field.
type Options struct {
	// Prefix is prepended to all keys. Clients exclude each other only if they use
	// the same one. No prefix in a cluster may start with another. Up to 128 bytes
	// of UTF-8 without NUL. Defaults to "dlm/".
	Prefix string
	// WaiterTTL caps the TTL of a waiter's lease, and so how long a dead waiter can
	// delay those behind it. It must be between 1s and 1h, and is rounded up to
	// whole seconds. Defaults to 20s.
	WaiterTTL time.Duration
	// TokenOffset is added to the store's fencing tokens, so that they continue above those
	// of an earlier store. From 0 to 9e15; see [driver.Properties.TokenOffset].
	TokenOffset int64
}

const (
	defaultPrefix    = "dlm/"
	maxPrefixLen     = 128
	defaultWaiterTTL = 20 * time.Second
)

// withDefaults checks the options and fills in the defaults.
func (o *Options) withDefaults() (Options, error) {
	var opts Options
	if o != nil {
		opts = *o
	}
	if opts.Prefix == "" {
		opts.Prefix = defaultPrefix
	}
	if len(opts.Prefix) > maxPrefixLen {
		return opts, pkg.Invalidf("Options.Prefix has %d bytes, must have at most %d", len(opts.Prefix), maxPrefixLen)
	}
	if !utf8.ValidString(opts.Prefix) {
		return opts, pkg.Invalidf("Options.Prefix is %q, must be UTF-8", opts.Prefix)
	}
	if strings.ContainsRune(opts.Prefix, 0) {
		return opts, pkg.Invalidf("Options.Prefix is %q, must not contain NUL", opts.Prefix)
	}
	if opts.WaiterTTL == 0 {
		opts.WaiterTTL = defaultWaiterTTL
	}
	if opts.WaiterTTL < time.Second || opts.WaiterTTL > time.Hour {
		return opts, pkg.Invalidf("Options.WaiterTTL is %v, must be between 1s and 1h", opts.WaiterTTL)
	}
	return opts, nil
}
