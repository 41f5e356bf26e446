package pglock

import (
	"context"
	"database/sql"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/backends/pglock/internal/pgsql"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/driver/flow"
	"github.com/go-dlm/dlm/internal/backend/batch"
	"github.com/go-dlm/dlm/internal/backend/probe"
	"github.com/go-dlm/dlm/internal/backend/storeerr"
	"github.com/go-dlm/dlm/internal/backend/task"
	"github.com/go-dlm/dlm/internal/pace"
)

// backend is table mode over either kind of pool.
type backend struct {
	opts    Options
	st      statements
	tasks   *task.Group
	conns   connSource
	clock   serverClock
	latency pace.Estimate

	setup *task.Setup // runs verify
	// prepare is set if the connections reach the server without a pooler.
	prepare atomic.Bool
	// explicitTx is set if the default isolation level is not READ COMMITTED.
	explicitTx atomic.Bool

	// turns admits one acquire per key. Otherwise the holder's release would queue
	// behind all waiters at the row lock.
	turns    *flow.Turns
	inFlight inFlight
	acquires *batch.Sender[acquireCall, int64]
	releases *batch.Sender[driver.Lease, bool]

	// renewalUnanswered is set from when a renewal is sent until one gets a response.
	renewalUnanswered atomic.Bool

	sweepScheduled, sweeping atomic.Bool
}

// Backend keeps locks in tables, through a pgx pool. It is safe for concurrent use.
type Backend struct {
	*backend
	pool  *pgxpool.Pool
	owned *ownedPool // nil if the pool is the application's
	// nextProbe is when Listen may test again whether a pooler passes notifications.
	nextProbe atomic.Pointer[time.Time]
}

// DB keeps locks in tables, through any driver for database/sql. That has no
// notifications, so waiters poll every [Options.PollInterval]. It is safe for
// concurrent use.
type DB struct {
	*backend
	db *sql.DB
}

var (
	_    driver.Notifier = (*Backend)(nil)
	_, _ interface {
		driver.Backend
		driver.Inspector
		driver.Forcer
		driver.Downgrader
		driver.MultiAcquirer
		driver.Resizer
		driver.Checker
	} = (*Backend)(nil), (*DB)(nil)
)

// New returns a backend over a pool, which the caller closes. It does not contact
// the server: the first call reports any problem with the setup. Renewals use a
// separate connection with the pool's configuration, which Close closes.
func New(pool *pgxpool.Pool, opts *Options) (*Backend, error) {
	if pool == nil {
		return nil, pkg.Invalidf("pool is nil")
	}
	o, err := opts.withDefaults()
	if err != nil {
		return nil, err
	}
	b := &Backend{backend: newBackend(o, newPgxPool(pool)), pool: pool}
	b.conns.dedicated = &sidePool{application: newPgxPool(pool), tasks: b.tasks, size: maxRenewalConns}
	b.conns.spare = &sidePool{application: newPgxPool(pool), tasks: b.tasks, size: 1}
	b.conns.ahead = b.conns.dedicated
	return b, nil
}

// newOwning is [New] for a pool from pgurl.NewPool that nothing else uses.
func newOwning(pool *pgxpool.Pool, opts *Options) (*Backend, error) {
	b, err := New(pool, opts)
	if err != nil {
		return nil, err
	}
	config := pool.Config()
	b.owned = &ownedPool{
		pgxPool:  newPgxPool(pool),
		renewals: &sidePool{application: newPgxPool(pool), tasks: b.tasks, size: maxRenewalConns},
		keepOpen: config.MinConns+config.MinIdleConns > 0,
		listener: &b.conns.listener,
	}
	b.conns.pool, b.conns.dedicated, b.conns.spare = b.owned, sharedRenewals{b.owned.renewals, b.owned}, nil
	b.conns.ahead = nil
	b.tasks.Go(func() { b.owned.trimWithoutListener(b.tasks.Context()) })
	return b, nil
}

// NewDB is [New] for database/sql, with any driver that has parameters of the form
// $1 and errors with a method SQLState, such as pgx/stdlib and lib/pq.
//
// With synchronous standbys, use pgx/stdlib without a wrapper. Other drivers hide the
// server's warning that a commit was cancelled before it was replicated, so a lock
// from such a commit counts as held, and a failover can grant it again.
func NewDB(db *sql.DB, opts *Options) (*DB, error) {
	if db == nil {
		return nil, pkg.Invalidf("db is nil")
	}
	o, err := opts.withDefaults()
	if err != nil {
		return nil, err
	}
	if o.RenewalDB == db {
		return nil, pkg.Invalidf("Options.RenewalDB is db itself, must be a second *sql.DB")
	}
	pool := &sqlPool{db: db, opts: &o}
	b := &DB{backend: newBackend(o, pool), db: db}
	if o.RenewalDB != nil {
		b.conns.dedicated = &sqlPool{db: o.RenewalDB}
	} else {
		b.conns.dedicated = &sidePool{application: pool, tasks: b.tasks, size: maxRenewalConns}
		b.conns.sharedFirst = true
	}
	b.conns.ahead = b.conns.dedicated
	return b, nil
}

// NewLockManager returns a manager over a pool, which the caller closes. A nil cfg
// or nil opts mean the defaults.
func NewLockManager(pool *pgxpool.Pool, cfg *dlm.LockConfig, opts *Options) (*dlm.Manager, error) {
	b, err := New(pool, opts)
	if err != nil {
		return nil, err
	}
	return dlm.NewManager(b, cfg)
}

func newBackend(o Options, pool connPool) *backend {
	b := &backend{opts: o, st: o.statements(), tasks: task.NewGroup()}
	b.clock.Backend = string(pkg)
	b.conns = connSource{opts: &b.opts, tasks: b.tasks, pool: pool, released: make(chan struct{}, 1)}
	b.conns.toRenewal, b.conns.toRelease = make(chan conn), make(chan conn)
	b.conns.prober = probe.New(b.tasks, b.conns.probeServer)
	b.setup = task.NewSetup(b.tasks, b.verify)
	b.turns = flow.NewTurns(1)
	b.initBatches()
	return b
}

// Properties implements [driver.Backend].
func (b *backend) Properties() driver.Properties {
	return driver.Properties{
		Name:           "postgres",
		Tokens:         driver.TokensStrict,
		TokenOffset:    b.opts.TokenOffset,
		LivenessWindow: b.opts.LivenessWindow,
		FairQueue:      true,
		SharedMode:     true,
		Permits:        true,
		Downgrade:      true,
		MultiAcquire:   true,
		Resize:         true,
		Deadlocks:      true,
		PollInterval:   b.opts.PollInterval,
	}
}

// Close implements [driver.Backend]. Pool and DB stay open.
func (b *backend) Close() error {
	b.tasks.Stop()
	b.acquires.Close()
	b.releases.Close()
	b.tasks.Wait()
	return nil
}

// enter begins a call. It verifies the server and the schema until that succeeds once.
func (b *backend) enter(ctx context.Context) error {
	b.scheduleSweep()
	if err := pgsql.Admit(ctx, b.tasks); err != nil {
		return err
	}
	return storeerr.NotApplied(b.setup.Wait(ctx, b.setupTimedOut))
}

// setupTimedOut is the error of a call whose context ended during verify.
func (b *backend) setupTimedOut(ctx context.Context) error {
	return b.conns.withRefusal(pgsql.NotSent("a connection and the check of the server", ctx.Err()))
}

func (b *backend) verify(ctx context.Context) error {
	direct, isolation, err := b.probeSession(ctx)
	if err != nil {
		return err
	}
	b.prepare.Store(direct)
	b.explicitTx.Store(isolation != "read committed")
	if err := b.opts.verify(ctx, b.queryText, tablePrivileges); err != nil {
		return err
	}
	return b.clock.refresh(ctx, b.queryText)
}

// probeSession detects a pooler by the process ID that it invents.
func (b *backend) probeSession(ctx context.Context) (direct bool, isolation string, err error) {
	c, err := b.conns.get(ctx)
	if err != nil {
		return false, "", err
	}
	pid := int64(c.pid())
	row := pgsql.One(b.execOn(ctx, c, request{sql: pgsql.PrimaryHint + "SELECT pg_backend_pid(), current_setting('default_transaction_isolation')"}))
	direct, isolation = row.Int() == pid, row.Text()
	return direct, isolation, row.Err
}
