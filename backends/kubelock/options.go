package kubelock

import (
	"cmp"
	"regexp"
	"time"
)

// Options configures a [Backend]. A zero field selects the default.
type Options struct {
	// Namespace holds the Leases, and must exist. It is required.
	Namespace string
	// Prefix starts the name of each Lease. Clients with different prefixes share no locks.
	// It has up to 63 lower-case letters, digits and inner hyphens, and defaults to "dlm".
	Prefix string
	// LivenessWindow bounds how long a dead waiter delays those behind it. It is between
	// 10ms and 1h, and defaults to 10s. A longer one makes waiters write less often.
	LivenessWindow time.Duration
	// ClockSkew is how far the clocks of the API servers can differ. A lease that is
	// timed by them lasts this much longer. It is at most 1h, and defaults to 1s.
	ClockSkew time.Duration
	// IgnoreServerClock times leases only by the monotonic clocks of the clients. No step of
	// a server's clock can then end a lease early. But a process sees a lease expire only
	// after it has known it for a whole TTL, so one that tries once never does.
	IgnoreServerClock bool
	// TokenOffset is added to the store's fencing tokens, so that they continue above those
	// of an earlier store. From 0 to 9e15; see [driver.Properties.TokenOffset].
	TokenOffset int64
}

var dnsLabel = regexp.MustCompile(`^[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$`)

func (opts *Options) withDefaults() (Options, error) {
	o := *cmp.Or(opts, &Options{})
	o.Prefix, o.ClockSkew = cmp.Or(o.Prefix, "dlm"), cmp.Or(o.ClockSkew, time.Second)
	const rule = "must have up to 63 lower-case letters, digits and inner hyphens"
	switch {
	case o.Namespace == "":
		return o, pkg.Invalidf("Options.Namespace is empty")
	case !dnsLabel.MatchString(o.Namespace):
		return o, pkg.Invalidf("the namespace is %q, %s", o.Namespace, rule)
	case !dnsLabel.MatchString(o.Prefix):
		return o, pkg.Invalidf("the prefix is %q, %s", o.Prefix, rule)
	}
	return o, nil
}

// Validate checks the namespace and the prefix, as [New] does.
func (opts *Options) Validate() error {
	_, err := opts.withDefaults()
	return err
}
