package consullock

import (
	"context"
	"crypto/tls"
	"net"
	"strings"
	"time"
	"unicode/utf8"
)

// Options configures a backend. Nil means the defaults, and so does the zero
// value of each field.
type Options struct {
	// Prefix is prepended to all keys, and should end in a slash. Clients exclude
	// each other only if they use the same one. No prefix in a datacenter may start
	// with another. Up to 128 letters, digits and characters of "-_.:/", with no
	// leading slash and no empty, "." or ".." segment. Defaults to "dlm/".
	Prefix string
	// MinSessionTTL is the shortest session TTL. A dead process keeps its locks for
	// at least this long, and Consul can take twice the TTL. It must not be below
	// the servers' session_ttl_min, and must be between 1s and 1h. Defaults to 10s.
	MinSessionTTL time.Duration
	// WaiterTTL caps the TTL of a waiter's session. A dead waiter can delay those
	// behind it for twice this long. A lock with a longer TTL moves to another
	// session when it is granted. It must be between 1s and 1h, and is raised to
	// MinSessionTTL. Defaults to 30s.
	WaiterTTL time.Duration
	// LockDelay is how long a lock cannot be acquired after its holder's session has
	// expired or was destroyed. All clients of a prefix should use the same value. It
	// applies to exclusive locks, not to shared locks or permits, and adds one write
	// to each acquisition. It must be at most 60s.
	//
	// Defaults to 0, because Consul expires a session a whole TTL after the holder's
	// deadline. If the ACL token cannot use the node dlm-locks, all its locks are
	// also delayed by the session's TTL, up to 60s; see the package documentation.
	LockDelay time.Duration
	// TokenOffset is added to the store's fencing tokens, so that they continue above those
	// of an earlier store. From 0 to 9e15; see [driver.Properties.TokenOffset].
	TokenOffset int64
}

const (
	defaultPrefix    = "dlm/"
	maxPrefixLen     = 128
	defaultMinTTL    = 10 * time.Second
	defaultWaiterTTL = 30 * time.Second
	maxLockDelay     = time.Minute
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
	if err := checkPrefix(opts.Prefix); err != nil {
		return opts, err
	}
	if opts.MinSessionTTL == 0 {
		opts.MinSessionTTL = defaultMinTTL
	}
	if opts.WaiterTTL == 0 {
		opts.WaiterTTL = defaultWaiterTTL
	}
	for _, d := range []struct {
		name        string
		value       time.Duration
		least, most time.Duration
	}{
		{"MinSessionTTL", opts.MinSessionTTL, time.Second, time.Hour},
		{"WaiterTTL", opts.WaiterTTL, time.Second, time.Hour},
		{"LockDelay", opts.LockDelay, 0, maxLockDelay},
	} {
		if d.value < d.least || d.value > d.most {
			return opts, pkg.Invalidf("Options.%s is %v, must be between %v and %v", d.name, d.value, d.least, d.most)
		}
	}
	opts.WaiterTTL = max(opts.WaiterTTL, opts.MinSessionTTL)
	return opts, nil
}

func checkPrefix(prefix string) error {
	if len(prefix) > maxPrefixLen {
		return pkg.Invalidf("Options.Prefix has %d bytes, must have at most %d", len(prefix), maxPrefixLen)
	}
	for _, c := range prefix {
		if c == utf8.RuneError || !strings.ContainsRune("-_.:/", c) && (c < '0' || c > 'z' || c > '9' && c < 'A' || c > 'Z' && c < 'a') {
			return pkg.Invalidf("Options.Prefix is %q, must have only letters, digits and characters of -_.:/", prefix)
		}
	}
	parts := strings.SplitSeq(strings.TrimSuffix(prefix, "/"), "/")
	for part := range parts {
		if part == "" || part == "." || part == ".." {
			return pkg.Invalidf("Options.Prefix is %q, must not begin with a slash, nor have a part that is empty, . or ..", prefix)
		}
	}
	return nil
}

// Config is the connection configuration for [Open]. To use an existing
// [api.Client], call [New] instead.
type Config struct {
	// Addresses lists agents or servers as host:port. After a failure, the next
	// request goes to the next address. Required.
	Addresses []string
	// Token is the ACL token. Defaults to the agent's own.
	Token string
	// TokenSource replaces Token. It is called for each request, so the token can
	// change. Without either, the file that CONSUL_HTTP_TOKEN_FILE names is read for
	// each request, or else CONSUL_HTTP_TOKEN is used.
	TokenSource func() string
	// Datacenter stores the locks. Clients exclude each other only if they use the
	// same one. Defaults to the agent's own.
	Datacenter string
	// TLS enables HTTPS. An empty ServerName defaults to the address's host. Nil
	// means plain HTTP.
	TLS *tls.Config
	// TLSSource replaces TLS. It is called for each new connection, so certificates
	// can change. It must not return nil.
	TLSSource func() *tls.Config
	// Dial connects to a server. Defaults to that of a [net.Dialer].
	Dial func(ctx context.Context, network, address string) (net.Conn, error)
}

const maxAddresses = 64

// Validate checks a configuration and options as [Open] does, and opens nothing.
func (c *Config) Validate(opts *Options) error {
	if len(c.Addresses) == 0 || len(c.Addresses) > maxAddresses {
		return pkg.Invalidf("Config.Addresses has %d addresses, must have between 1 and %d", len(c.Addresses), maxAddresses)
	}
	for i, a := range c.Addresses {
		host, port, err := net.SplitHostPort(a)
		if err != nil || host == "" || port == "" || strings.ContainsAny(a, "/, @") {
			return pkg.Invalidf("Config.Addresses[%d] is %q, must be host:port", i, a)
		}
	}
	for _, f := range []struct{ name, text string }{{"Token", c.Token}, {"Datacenter", c.Datacenter}} {
		for _, r := range f.text {
			if r <= ' ' || r >= 0x7f {
				return pkg.Invalidf("Config.%s must have only printable ASCII characters and no spaces", f.name)
			}
		}
	}
	_, err := opts.withDefaults()
	return err
}
