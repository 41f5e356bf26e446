package secure

import (
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/go-dlm/dlm"
)

// Errors to match with [errors.Is]. Every [*DeniedError] matches ErrDenied and at
// most one of the others. An invalid argument, such as a TTL out of bounds, also
// matches [dlm.ErrInvalid].
var (
	// ErrDenied: the policy refused the call.
	ErrDenied = errors.New("secure: denied")
	// ErrUnknownClient: the context has no client, or the client was rejected.
	ErrUnknownClient = errors.New("secure: unknown client")
	// ErrForbidden: the client may not use the key or does not hold the lock.
	ErrForbidden = errors.New("secure: forbidden")
	// ErrRateLimited: too many calls. DeniedError.RetryAfter is the earliest time
	// at which a retry can succeed.
	ErrRateLimited = errors.New("secure: rate limited")
	// ErrQuota: too many locks or acquisitions. DeniedError.RetryAfter is an estimate.
	ErrQuota = errors.New("secure: quota used up")
)

// Reason names the rule that denied a call. The set is fixed, so it is suitable
// as a metric label.
type Reason string

// The reasons of a [DeniedError], and the sentinels that they match.
const (
	ReasonClient       Reason = "client"        // ErrUnknownClient
	ReasonKey          Reason = "key"           // dlm.ErrInvalid: pattern or length
	ReasonPrefix       Reason = "prefix"        // ErrForbidden
	ReasonTTL          Reason = "ttl"           // dlm.ErrInvalid
	ReasonHold         Reason = "hold"          // dlm.ErrInvalid: AcquireOptions.MaxHold
	ReasonPermits      Reason = "permits"       // dlm.ErrInvalid: AcquireOptions.Limit
	ReasonRate         Reason = "rate"          // ErrRateLimited, of the client
	ReasonTotalRate    Reason = "total-rate"    // ErrRateLimited, of all
	ReasonHeld         Reason = "held"          // ErrQuota, of the client
	ReasonTotalHeld    Reason = "total-held"    // ErrQuota, of all
	ReasonWaiting      Reason = "waiting"       // ErrQuota, of the client
	ReasonTotalWaiting Reason = "total-waiting" // ErrQuota, of all
	ReasonClients      Reason = "clients"       // ErrQuota: Policy.MaxClients
	ReasonWait         Reason = "wait"          // context.DeadlineExceeded: Policy.MaxWait is over
	ReasonNotHolder    Reason = "not-holder"    // ErrForbidden
)

// sentinel is what a reason matches besides ErrDenied, or nil.
func (r Reason) sentinel() error {
	switch r {
	case ReasonClient:
		return ErrUnknownClient
	case ReasonPrefix, ReasonNotHolder:
		return ErrForbidden
	case ReasonKey, ReasonTTL, ReasonHold, ReasonPermits:
		return dlm.ErrInvalid
	case ReasonRate, ReasonTotalRate:
		return ErrRateLimited
	case ReasonHeld, ReasonTotalHeld, ReasonWaiting, ReasonTotalWaiting, ReasonClients:
		return ErrQuota
	}
	return nil
}

// quotaPause is the RetryAfter of quotas. When a lock ends cannot be known.
const quotaPause = time.Second

// DeniedError reports that the policy denied a call. It matches [ErrDenied] and
// the sentinel of its reason. The call did not reach the store, except with
// ReasonWait, which is like an acquisition whose context timed out.
type DeniedError struct {
	// Op is "acquire", "try", "get", "extend", "downgrade" or "release".
	Op string
	// Client is the client's id, truncated if too long, or empty if unknown.
	Client string
	// Key is the call's key, truncated if too long.
	Key string
	// Reason is the rule that denied the call.
	Reason Reason
	// Detail describes the limit and its value in words.
	Detail string
	// RetryAfter is how long to wait before the call is made again, for rates
	// and quotas; otherwise zero.
	RetryAfter time.Duration
	// Err is the error of Policy.Client, or nil.
	Err error
}

func (e *DeniedError) Error() string {
	var b strings.Builder
	fmt.Fprintf(&b, "%v: %s", ErrDenied, e.Op)
	if e.Key != "" {
		fmt.Fprintf(&b, " %q", e.Key)
	}
	if e.Client != "" {
		fmt.Fprintf(&b, " for client %q", e.Client)
	}
	fmt.Fprintf(&b, ": %s", e.Detail)
	if e.RetryAfter > 0 {
		fmt.Fprintf(&b, ", retry after %v", e.RetryAfter)
	}
	if e.Err != nil {
		fmt.Fprintf(&b, ": %v", e.Err)
	}
	return b.String()
}

// Unwrap returns [ErrDenied], the reason's sentinel and Err.
func (e *DeniedError) Unwrap() []error {
	all := []error{ErrDenied}
	if s := e.Reason.sentinel(); s != nil {
		all = append(all, s)
	}
	if e.Err != nil {
		all = append(all, e.Err)
	}
	return all
}

// clip cuts a string that nobody has checked, so that errors stay small.
func clip(s string, n int) string {
	if len(s) <= n {
		return s
	}
	return strings.Clone(s[:n])
}
