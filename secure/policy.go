package secure

import (
	"context"
	"fmt"
	"math"
	"regexp"
	"strings"
	"time"

	"github.com/go-dlm/dlm"
)

// Unlimited disables a limit, in the fields of [Policy] and [Limits] that allow it.
const Unlimited = -1

// MaxClientLen is the greatest length of a client's id in bytes.
const MaxClientLen = 256

// maxCount bounds what is counted, and the burst of a rate.
const maxCount = 1 << 30

// Policy says what clients may do. A nil *Policy means the defaults, and so does
// the zero value of each field. It is copied when the wrapper is made. Its
// functions must be safe for concurrent use.
type Policy struct {
	// Client returns the id of the calling client. An error denies the call, and
	// an empty id selects Anonymous. For ReleaseLock the context is never
	// cancelled, so that a lock can be released after its client has disconnected.
	// Defaults to [ClientFromContext].
	Client func(ctx context.Context) (string, error)
	// Anonymous is the id for callers without one. They share its limits and can
	// release each other's locks, so no real client should have this id. By default
	// such callers are denied.
	Anonymous string
	// MaxClients limits the clients that are tracked, at under a kilobyte each.
	// At the limit, the least recently seen client without locks or acquisitions is
	// evicted, which resets its rate limit. If there is none, the new client is
	// denied. From 1 to 2^30. Defaults to 10,000.
	MaxClients int

	// KeyPattern is a regular expression (see [regexp/syntax]) that must match the
	// whole key. Defaults to printable characters without spaces,
	// `[\pL\pM\pN\pP\pS]+`.
	KeyPattern string
	// MaxKeyLen is the greatest length of a key in bytes, from 1 to
	// [dlm.MaxKeyLen], which is the default.
	MaxKeyLen int
	// Prefix returns the prefix that a client's keys must have, or false to deny
	// all keys. End it in a separator, since "a" also matches the keys of "ab"; see
	// [OwnPrefix]. The prefix is checked, not added to the key. By default every
	// client may use every key.
	Prefix func(client string) (prefix string, ok bool)

	// MinTTL and MaxTTL bound the TTL of acquisitions and extensions. A store with
	// a minimum TTL may grant more. From 1ms to [dlm.MaxTTL]. They default to 1s
	// and 5m.
	MinTTL, MaxTTL time.Duration
	// MaxWait bounds how long an acquisition may take, waiting in the queue
	// included. From 1ms to [dlm.MaxTTL], or Unlimited. Defaults to 1m.
	MaxWait time.Duration
	// MaxHold limits how long a lock is held, including renewals. The lock is then
	// lost with [dlm.ReasonMaxHold]. It overrides the manager's LockConfig.MaxHold,
	// and a caller may only request less. From 1ms to [dlm.MaxTTL]. By default
	// the policy sets no limit.
	MaxHold time.Duration
	// MaxPermits bounds AcquireOptions.Limit, the capacity of semaphores. From
	// 1 to 2^30. Defaults to 1,000.
	MaxPermits int
	// Resize lets clients change the capacity of a semaphore that is in use. By
	// default, [dlm.Semaphore.Resize] waits until the semaphore is idle.
	Resize bool

	// PerClient limits each client. Defaults to 100 calls a second, 1,000 locks and
	// 100 acquisitions in progress.
	PerClient Limits
	// Total limits all clients together. Defaults to 10,000 calls a second,
	// 100,000 locks and 10,000 acquisitions in progress.
	Total Limits

	// Observer receives events. It may be nil.
	Observer Observer
}

// Limits holds the rate limit and quotas of one client, or of all together. A zero
// field means the default. Rate, Held and Waiting can be [Unlimited].
type Limits struct {
	// Rate is the sustained number of calls per second. Acquisitions and GetLock
	// count, even if they fail. ExtendLock counts only per client, so that no
	// client can make another lose its locks. ReleaseLock does not count.
	Rate float64
	// Burst is the size of the rate's token bucket, from 1 to 2^30. It defaults to
	// Rate, rounded up, and must be zero if Rate is Unlimited.
	Burst int
	// Held limits the locks held plus the acquisitions in progress, up to 2^30.
	Held int
	// Waiting limits the acquisitions in progress, queued or not, up to 2^30.
	Waiting int
}

var (
	defaultPerClient = Limits{Rate: 100, Held: 1_000, Waiting: 100}
	defaultTotal     = Limits{Rate: 10_000, Held: 100_000, Waiting: 10_000}
)

const (
	defaultKeyPattern = `[\pL\pM\pN\pP\pS]+`
	defaultMaxClients = 10_000
	defaultMinTTL     = time.Second
	defaultMaxTTL     = 5 * time.Minute
	defaultMaxWait    = time.Minute
	defaultMaxPermits = 1_000
)

// OwnPrefix returns a Policy.Prefix that gives each client the keys that start
// with its id and the separator, such as "billing:". A client whose id contains
// the separator gets no keys, because "a:b:" would overlap "a:". With an empty
// separator, no client gets any.
func OwnPrefix(separator string) func(client string) (string, bool) {
	return func(client string) (string, bool) {
		return client + separator, separator != "" && !strings.Contains(client, separator)
	}
}

// withDefaults checks the policy and fills in the defaults.
func (p *Policy) withDefaults() (Policy, *regexp.Regexp, error) {
	var out Policy
	if p != nil {
		out = *p
	}
	if out.Client == nil {
		out.Client = func(ctx context.Context) (string, error) { return ClientFromContext(ctx), nil }
	}
	if out.Anonymous != "" {
		if fault := clientFault(out.Anonymous); fault != "" {
			return out, nil, invalidf("Policy.Anonymous %q %s", clip(out.Anonymous, MaxClientLen), fault)
		}
	}
	if out.KeyPattern == "" {
		out.KeyPattern = defaultKeyPattern
	}
	// By itself first: "a)|(b" would be well-formed within the brackets.
	if _, err := regexp.Compile(out.KeyPattern); err != nil {
		return out, nil, invalidf("Policy.KeyPattern is not a valid regular expression: %w", err)
	}
	pattern, err := regexp.Compile(`\A(?:` + out.KeyPattern + `)\z`)
	if err != nil {
		return out, nil, invalidf("Policy.KeyPattern is not a valid regular expression: %w", err)
	}
	for _, f := range []struct {
		name     string
		value    *int
		def, max int
	}{
		{"MaxClients", &out.MaxClients, defaultMaxClients, maxCount},
		{"MaxKeyLen", &out.MaxKeyLen, dlm.MaxKeyLen, dlm.MaxKeyLen},
		{"MaxPermits", &out.MaxPermits, defaultMaxPermits, maxCount},
	} {
		if *f.value == 0 {
			*f.value = f.def
		}
		if *f.value < 1 || *f.value > f.max {
			return out, nil, invalidf("Policy.%s is %d, must be between 1 and %d", f.name, *f.value, f.max)
		}
	}
	for _, f := range []struct {
		name  string
		value *time.Duration
		def   time.Duration
		off   bool // may be Unlimited
	}{
		{"MinTTL", &out.MinTTL, defaultMinTTL, false},
		{"MaxTTL", &out.MaxTTL, defaultMaxTTL, false},
		{"MaxWait", &out.MaxWait, defaultMaxWait, true},
		{"MaxHold", &out.MaxHold, 0, false},
	} {
		if *f.value == 0 {
			*f.value = f.def
		}
		if v := *f.value; v != f.def && (v < time.Millisecond || v > dlm.MaxTTL) && !(f.off && v == Unlimited) {
			or := ""
			if f.off {
				or = ", or Unlimited"
			}
			return out, nil, invalidf("Policy.%s is %v, must be between 1ms and %v%s", f.name, v, dlm.MaxTTL, or)
		}
	}
	if out.MinTTL > out.MaxTTL {
		return out, nil, invalidf("Policy.MinTTL is %v, must be at most Policy.MaxTTL, which is %v", out.MinTTL, out.MaxTTL)
	}
	if out.PerClient, err = out.PerClient.withDefaults("Policy.PerClient", defaultPerClient); err != nil {
		return out, nil, err
	}
	if out.Total, err = out.Total.withDefaults("Policy.Total", defaultTotal); err != nil {
		return out, nil, err
	}
	return out, pattern, nil
}

func (l Limits) withDefaults(name string, def Limits) (Limits, error) {
	if l.Rate == 0 {
		l.Rate = def.Rate
	}
	if l.Rate != Unlimited && !(l.Rate > 0 && l.Rate <= maxCount) {
		return l, invalidf("%s.Rate is %v, must be above 0 and at most %d, or Unlimited", name, l.Rate, maxCount)
	}
	switch {
	case l.Rate == Unlimited && l.Burst != 0:
		return l, invalidf("%s.Burst is %d, but Rate is Unlimited", name, l.Burst)
	case l.Rate != Unlimited && l.Burst == 0:
		l.Burst = int(math.Ceil(l.Rate))
	}
	if l.Burst < 0 || l.Burst > maxCount {
		return l, invalidf("%s.Burst is %d, must be between 0 and %d", name, l.Burst, maxCount)
	}
	for _, f := range []struct {
		name  string
		value *int
		def   int
	}{
		{"Held", &l.Held, def.Held},
		{"Waiting", &l.Waiting, def.Waiting},
	} {
		if *f.value == 0 {
			*f.value = f.def
		}
		if *f.value != Unlimited && (*f.value < 1 || *f.value > maxCount) {
			return l, invalidf("%s.%s is %d, must be between 1 and %d, or Unlimited", name, f.name, *f.value, maxCount)
		}
	}
	return l, nil
}

// invalidf says what is wrong with an argument.
func invalidf(format string, args ...any) error {
	return fmt.Errorf("%w: "+format, append([]any{dlm.ErrInvalid}, args...)...)
}
