package dlm

import (
	"cmp"
	"context"
	"strings"
	"time"

	"github.com/go-dlm/dlm/driver"
)

// AcquireOptions configures one call of [Manager.Acquire]. A nil *AcquireOptions
// requests an exclusive lock and waits for it.
type AcquireOptions struct {
	// NoWait fails with [ErrHeld] instead of waiting for the key.
	NoWait bool
	// Shared requests a read lock. A key can have any number of shared locks, but
	// not while it has an exclusive one. On a store without shared locks, the
	// error matches [errors.ErrUnsupported].
	Shared bool
	// Limit is the number of holders that the key admits at a time, as in a
	// [Semaphore]. Concurrent users of a key must pass the same limit, or they get
	// a [*LimitError]. Zero means 1. A limit above 1 cannot be combined with Shared.
	Limit int
	// Resize replaces the key's current limit with Limit for all its users; see
	// [Semaphore.Resize]. If either limit is 1, or the store's Properties lack
	// Resize, a mismatch is still a [*LimitError]. It cannot be combined with NoWait.
	Resize bool
	// MaxHold, if not zero, overrides LockConfig.MaxHold for this lock. Nested
	// locks (see [WithOwner]) all end when the first of their limits is reached.
	MaxHold time.Duration
	// Label, if not empty, overrides LockConfig.Label for this lock. Re-entry
	// ignores it, because nested locks share one value.
	Label string
	// MaxWait, if not zero, limits how long the call waits, as a deadline of its
	// context would. The error then matches [context.DeadlineExceeded], and also
	// [ErrHeld] if the key was held. It does not limit the life of the lock.
	MaxWait time.Duration

	role string // follows the label in the lock's value; see package internal/sharing
}

// limitWait returns the context for an acquisition. The options must be valid.
func (o *AcquireOptions) limitWait(ctx context.Context) (context.Context, context.CancelFunc) {
	if o == nil || o.MaxWait == 0 {
		return ctx, func() {}
	}
	return context.WithTimeout(ctx, o.MaxWait)
}

// labelOr returns the label of the lock's value, given the manager's own.
func (o *AcquireOptions) labelOr(fallback string) string {
	label := cmp.Or(o.Label, fallback)
	if room := maxLabelLen - len(o.role); len(label) > room {
		label = strings.ToValidUTF8(label[:room], "")
	}
	return label + o.role
}

// request validates the options against the backend's properties and builds its request.
func (o *AcquireOptions) request(key string, ttl time.Duration, p *driver.Properties) (driver.Request, error) {
	var opts AcquireOptions
	if o != nil {
		opts = *o
	}
	req := driver.Request{Key: key, TTL: max(ttl, p.MinTTL), Limit: 1, Enqueue: !opts.NoWait}
	if opts.Limit < 0 || opts.Limit > maxLimit {
		return req, invalidf("AcquireOptions.Limit is %d, must be between 0 and %d", opts.Limit, maxLimit)
	}
	if opts.Resize && opts.NoWait {
		return req, invalidf("AcquireOptions.Resize is true, must be false with NoWait")
	}
	if opts.MaxHold < 0 || opts.MaxHold > MaxTTL {
		return req, invalidf("AcquireOptions.MaxHold is %v, must be between 0 and %v", opts.MaxHold, MaxTTL)
	}
	if opts.MaxWait < 0 {
		return req, invalidf("AcquireOptions.MaxWait is %v, must not be negative", opts.MaxWait)
	}
	if err := checkLabel("AcquireOptions.Label", opts.Label); err != nil {
		return req, err
	}
	if opts.Limit > 1 {
		if opts.Shared {
			return req, invalidf("AcquireOptions.Limit is %d, must be 0 or 1 for a shared lock", opts.Limit)
		}
		if !p.Permits {
			return req, unsupported("%s has no locks with a limit above 1", p.Name)
		}
		req.Limit = opts.Limit
	}
	if opts.Shared {
		if !p.SharedMode {
			return req, unsupported("%s has no shared locks", p.Name)
		}
		req.Mode = driver.Shared
	}
	return req, nil
}
