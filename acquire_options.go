package dlm

import (
	"time"

	"github.com/go-dlm/dlm/driver"
)

// AcquireOptions changes one acquisition. Nil means a plain exclusive lock
// that waits.
type AcquireOptions struct {
	// NoWait refuses at once, with an error matching [ErrHeld], if the key
	// cannot be granted now.
	NoWait bool
	// Shared asks for a shared lock: any number of shared locks of a key may
	// be held together, but none beside an exclusive one. Backends that
	// cannot do it return an error matching [errors.ErrUnsupported].
	Shared bool
	// Limit is how many exclusive locks of the key may be held at once.
	// Whoever uses the key at the same time must ask for the same limit, or
	// gets a [*LimitError]. Zero means 1. It cannot be combined with Shared.
	Limit int
	// Resize puts Limit in force in the place of another one, for all who use the key,
	// as [Semaphore.Resize] says. If one of the two is 1, or if the store cannot do it (see
	// Resize in its Properties), there is a [*LimitError] as without it. It cannot be
	// combined with NoWait.
	Resize bool
	// MaxHold replaces LockConfig.MaxHold for this lock if it is not zero. On
	// re-entry, the nearest end counts for all nested locks.
	MaxHold time.Duration
	// Label replaces LockConfig.Label for this lock if it is not empty. On
	// re-entry it is ignored: the lock keeps its value.
	Label string
}

// request builds the backend's request and refuses what the backend cannot do.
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
