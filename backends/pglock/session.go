package pglock

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/go-dlm/dlm/backends/pglock/internal/pgsql"
	"github.com/go-dlm/dlm/internal/backend/probe"
	"github.com/go-dlm/dlm/internal/backend/task"
)

// reserveTimeout is how long a connection is reserved for the retry of a renewal. It ends
// no request: a later retry waits for the next free connection.
const reserveTimeout = time.Second

// conn is a connection borrowed from a pool, for one goroutine.
type conn interface {
	query(ctx context.Context, mode queryMode, sql string, args []string) ([]pgsql.Row, error)
	// script runs several statements without parameters.
	script(ctx context.Context, sql string) error
	// pid is the process ID reported at login, or 0 if the driver hides it.
	pid() uint32
	// discard closes the connection, so that release does not return it to the pool.
	discard()
	release()
}

type queryMode struct {
	prepare     bool // the statement may be prepared
	primaryOnly bool // the connection is closed afterwards if the server is read-only
	inline      bool // it needs the simple protocol, with its arguments in the text
	explicitTx  bool // it needs a READ COMMITTED transaction around it
}

// connPool is a pool of either kind.
type connPool interface {
	borrow(ctx context.Context) (conn, error)
	// borrowIdle borrows all idle connections.
	borrowIdle(ctx context.Context) []conn
	usage() poolUsage
	// config returns nil if the driver hides it.
	config() *pgconn.Config
}

// poolUsage counts the connections of a pool.
type poolUsage struct{ open, idle, limit int }

// connSource provides connections, and gives renewals priority.
type connSource struct {
	opts      *Options
	tasks     *task.Group
	pool      connPool // the application's
	dedicated connPool // only for renewals
	spare     connPool // replaces pool while dead connections fill that; may be nil
	// ahead is dedicated, or nil if pool is the backend's own and so keeps a connection.
	ahead        connPool
	openingAhead atomic.Bool
	// sharedFirst is set if dedicated only imitates pool, whose hooks database/sql hides.
	sharedFirst bool
	// toRenewal and toRelease pass a connection from another request to one that waits.
	toRenewal, toRelease chan conn
	prober               *probe.Prober
	reserving            atomic.Bool
	listener             atomic.Pointer[listenConn]
	released             chan struct{}             // has room for one signal
	refusal              atomic.Pointer[error]     // why the server last had no room; nil after a success
	silentAt             atomic.Pointer[time.Time] // when a ping in pool last timed out
}

// get returns a connection of the application's pool, after any renewal or release that waits.
func (s *connSource) get(ctx context.Context) (conn, error) {
	for {
		c, err := s.borrow(ctx)
		if err != nil {
			return nil, err
		}
		select {
		case s.toRenewal <- c:
			continue
		default:
		}
		select {
		case s.toRelease <- c:
		default:
			return c, nil
		}
	}
}

// getShared returns a connection of the application's pool for a renewal.
func (s *connSource) getShared(ctx context.Context) (conn, error) {
	c, err := s.getFirst(ctx, s.toRenewal)
	if errors.Is(err, context.DeadlineExceeded) && s.reserving.CompareAndSwap(false, true) {
		s.tasks.Go(s.reserve)
	}
	return c, err
}

// getForRelease does not queue behind acquisitions and reads.
func (s *connSource) getForRelease(ctx context.Context) (conn, error) {
	var c conn
	var err error
	if s.pool.usage().idle > 0 {
		c, err = s.borrow(ctx)
	} else {
		c, err = s.getFirst(ctx, s.toRelease)
	}
	if err != nil {
		return nil, err
	}
	select {
	case s.toRenewal <- c:
		return s.getForRelease(ctx)
	default:
		return c, nil
	}
}

// getFirst goes ahead of the backend's other requests, which can be stuck behind a
// locked row for longer than a lease lasts.
func (s *connSource) getFirst(ctx context.Context, handedOver <-chan conn) (c conn, err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	borrowed, failed := make(chan conn), make(chan error, 1)
	go func() {
		c, err := s.borrow(ctx)
		if err != nil {
			failed <- err
			return
		}
		offer(ctx, c, borrowed)
	}()
	select {
	case c = <-borrowed:
	case c = <-handedOver:
	case err = <-failed:
	case <-ctx.Done():
		err = pgsql.NotSent("a connection", ctx.Err())
	}
	return c, err
}

// reserve keeps the next free connection for the retry of a renewal that timed out.
func (s *connSource) reserve() {
	defer s.reserving.Store(false)
	ctx, cancel := context.WithTimeout(s.tasks.Context(), reserveTimeout)
	defer cancel()
	select {
	case c := <-s.toRenewal:
		offer(ctx, c, s.toRenewal)
	case <-ctx.Done():
	}
}

// offer sends a connection, or releases it when ctx ends.
func offer(ctx context.Context, c conn, to chan<- conn) {
	select {
	case to <- c:
	case <-ctx.Done():
		c.release()
	}
}
