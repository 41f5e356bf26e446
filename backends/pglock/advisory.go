package pglock

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/backends/pglock/internal/advisory"
	"github.com/go-dlm/dlm/backends/pglock/internal/pgsql"
	"github.com/go-dlm/dlm/driver"
)

// AdvisoryOptions configures advisory mode. Nil means the defaults, and so does the
// zero value of each field.
type AdvisoryOptions struct {
	// Schema and Prefix are as in [Options].
	Schema, Prefix string
	// SessionTimeout is how long the server keeps the locks of an unreachable client:
	// at least this, and up to twice as long. It notices a dead process at once. No
	// lock's deadline is further away, and the client gives up a server that is silent
	// for half of it. It must be between 2s and 1h. Defaults to 30s.
	SessionTimeout time.Duration
	// TokenOffset is added to the store's fencing tokens, so that they continue above those
	// of an earlier store. From 0 to 9e15; see [driver.Properties.TokenOffset].
	TokenOffset int64
}

const (
	defaultSessionTimeout = 30 * time.Second
	minSessionTimeout     = 2 * time.Second
	maxSessionTimeout     = time.Hour
)

// withDefaults checks the options and fills in the defaults.
func (o *AdvisoryOptions) withDefaults() (Options, time.Duration, error) {
	o = cmp.Or(o, &AdvisoryOptions{})
	opts, err := (&Options{Schema: o.Schema, Prefix: o.Prefix, TokenOffset: o.TokenOffset}).withDefaults()
	timeout := cmp.Or(o.SessionTimeout, defaultSessionTimeout)
	if err == nil && (timeout < minSessionTimeout || timeout > maxSessionTimeout) {
		err = pkg.Invalidf("AdvisoryOptions.SessionTimeout is %v, must be between %v and %v", timeout, minSessionTimeout, maxSessionTimeout)
	}
	return opts, timeout, err
}

// CollisionError reports that a key has the same 64-bit hash, and so the same advisory
// lock, as a key in use. It matches [driver.ErrInvalid]. The key can be locked once
// the other is free.
type CollisionError struct{ Key, Other string }

func (e *CollisionError) Error() string {
	return fmt.Sprintf("pglock: key %q has the same advisory lock as key %q, which is in use", e.Key, e.Other)
}

// Unwrap returns [driver.ErrInvalid].
func (e *CollisionError) Unwrap() error { return driver.ErrInvalid }

// Advisory holds advisory locks in one server session, and opens another session when
// that is lost. It is safe for concurrent use.
type Advisory struct {
	locks *advisory.Backend
	pool  *pgxpool.Pool
	opts  Options
}

var _ interface {
	driver.Backend
	driver.Notifier
	driver.Inspector
	driver.Forcer
	driver.Checker
} = (*Advisory)(nil)

// NewAdvisory returns a backend that opens its own connection with the pool's
// configuration; the pool may be closed. It does not contact the server: the first
// call reports any problem with the setup.
func NewAdvisory(pool *pgxpool.Pool, opts *AdvisoryOptions) (*Advisory, error) {
	if pool == nil {
		return nil, pkg.Invalidf("pool is nil")
	}
	o, timeout, err := opts.withDefaults()
	if err != nil {
		return nil, err
	}
	locks := advisory.New(advisory.Config{
		Pool: pool, SessionTimeout: timeout, Name: o.name, Number: o.number, Classify: o.classify, CheckProxy: refusePgpool,
		Verify: func(ctx context.Context, query pgsql.Querier) error {
			return o.verifyAccess(ctx, query, advisoryPrivileges)
		},
		Collision: func(key, other string) error { return &CollisionError{Key: key, Other: other} },
	})
	return &Advisory{locks: locks, pool: pool, opts: o}, nil
}

// NewAdvisoryLockManager returns a manager over a new backend. A nil cfg or nil
// opts mean the defaults.
func NewAdvisoryLockManager(pool *pgxpool.Pool, cfg *dlm.LockConfig, opts *AdvisoryOptions) (*dlm.Manager, error) {
	a, err := NewAdvisory(pool, opts)
	if err != nil {
		return nil, err
	}
	return dlm.NewManager(a, cfg)
}

// number returns the number of a key's advisory lock. To adv_list_v1, 0 means all keys.
func (o *Options) number(key string) int64 {
	return cmp.Or(lockNumber("dlm advisory "+o.Schema+"\x00"+o.Prefix+"\x00"+key), 1)
}

// Properties implements [driver.Backend].
func (a *Advisory) Properties() driver.Properties {
	return driver.Properties{
		Name:          "postgres-advisory",
		Tokens:        driver.TokensStrict,
		TokenOffset:   a.opts.TokenOffset,
		FairQueue:     true,
		SharedMode:    true,
		SessionLeases: true,
	}
}

// Acquire implements [driver.Backend].
func (a *Advisory) Acquire(ctx context.Context, req driver.Request) (driver.Lease, error) {
	return a.locks.Acquire(ctx, req)
}

// Extend implements [driver.Backend]. One heartbeat renews the whole batch.
func (a *Advisory) Extend(ctx context.Context, batch []driver.Renewal) { a.locks.Extend(ctx, batch) }

// Release implements [driver.Backend].
func (a *Advisory) Release(ctx context.Context, lease driver.Lease) error {
	return a.locks.Release(ctx, lease)
}

// Listen implements [driver.Notifier]. Each new session sends EventUp again.
func (a *Advisory) Listen(ctx context.Context, manager string, handle func(driver.Event)) error {
	return a.locks.Listen(ctx, manager, handle)
}

// Inspect implements [driver.Inspector]. The server knows no TTL, so a holder's TTL and
// Remaining are zero.
func (a *Advisory) Inspect(ctx context.Context, key string) (driver.KeyInfo, error) {
	return a.locks.Inspect(ctx, key)
}

// List implements [driver.Inspector]; see [Advisory.Inspect].
func (a *Advisory) List(ctx context.Context, prefix, after string, limit int) ([]driver.KeyInfo, error) {
	return a.locks.List(ctx, prefix, after, limit)
}

// ForceRelease implements [driver.Forcer]. Only the holder's session can unlock, so it
// asks the holder's backend, which first notifies the owner. If that process is paused,
// the call fails after a few seconds and names the server process to terminate.
func (a *Advisory) ForceRelease(ctx context.Context, key string, token int64) ([]driver.HolderInfo, error) {
	return a.locks.ForceRelease(ctx, key, token)
}

// Close implements [driver.Backend]. It ends the session, and with it all grants
// and tickets. The pool stays open.
func (a *Advisory) Close() error { return a.locks.Close() }
