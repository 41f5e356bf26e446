package pglock

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/go-dlm/dlm/backends/pglock/internal/pgsql"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/task"
)

const (
	// maxDedicatedWait is how long a renewal waits for its preferred pool alone. It then
	// waits for both, so a slow server loses nothing by it.
	maxDedicatedWait = time.Second
	// openAheadPause limits how often acquisitions check that renewals have a connection.
	openAheadPause = 5 * time.Second
	// idleBeforePing is the idle time after which pgx pings a connection.
	idleBeforePing = time.Second
	// Instead of a ping, a renewal reads for peekTime from a connection that has been idle for idleBeforePeek.
	idleBeforePeek = 50 * time.Millisecond
	peekTime       = 5 * time.Millisecond

	renewalDBHint = "set pglock.Options.RenewalDB to a second *sql.DB, or use pglock.New with a pgx pool"
)

var errNoRenewalDB = errors.New("renewals share the application's database/sql pool; " + renewalDBHint)

// openAhead opens the connection for renewals in the background. When the first renewal is
// due, the application may use all of its own, and the server may accept no more.
func (s *connSource) openAhead() {
	if s.ahead == nil || !s.openingAhead.CompareAndSwap(false, true) {
		return
	}
	s.tasks.Go(func() {
		defer s.openingAhead.Store(false)
		ctx, cancel := context.WithTimeout(s.tasks.Context(), pgsql.ConnectTimeout)
		defer cancel()
		if s.ahead.usage().open == 0 {
			if c, err := s.borrowOnce(ctx, s.ahead); err == nil { // otherwise a renewal tries again
				s.release(c)
			}
		}
		_ = task.Sleep(ctx, openAheadPause)
	})
}

// getForRenewal returns a dedicated connection or one of the application's pool. It tries the
// second kind if the first does not come soon.
func (s *connSource) getForRenewal(ctx context.Context) (c conn, err error) {
	wait := maxDedicatedWait
	if deadline, ok := ctx.Deadline(); ok {
		wait = min(wait, time.Until(deadline)/3)
	}
	var dedicatedErr error
	if s.sharedFirst {
		c, err, dedicatedErr = s.getSharedFirst(ctx, wait)
	} else {
		c, dedicatedErr, err = firstConn(ctx, s.getDedicated, wait, s.getShared)
	}
	if err != nil {
		return nil, fmt.Errorf("%w (no dedicated renewal connection: %s)", err, reason(dedicatedErr))
	}
	return c, nil
}

// getSharedFirst does not fall back once the application has closed its pool.
func (s *connSource) getSharedFirst(ctx context.Context, wait time.Duration) (_ conn, sharedErr, dedicatedErr error) {
	get := s.getShared
	if s.dedicated.usage().open > 0 {
		get = s.borrow // with a connection in reserve, it need not take one from another request
	}
	closed := make(chan error, 1)
	shared := func(ctx context.Context) (conn, error) {
		c, err := get(ctx)
		if errors.Is(err, driver.ErrClosed) {
			closed <- err
		}
		return c, err
	}
	return firstConn(ctx, shared, wait, func(ctx context.Context) (conn, error) {
		select {
		case err := <-closed:
			return nil, err
		default:
			return s.getDedicated(ctx)
		}
	})
}

// onlyShared reports whether the driver hides the configuration for a dedicated connection.
func (s *connSource) onlyShared() bool { return s.sharedFirst && s.pool.config() == nil }

func (s *connSource) getDedicated(ctx context.Context) (conn, error) {
	if s.onlyShared() {
		return nil, errNoRenewalDB
	}
	return s.borrowLive(ctx, s.dedicated)
}

// skipPingKey marks the context of a renewal that takes an idle connection without a ping. On a
// slow server, the ping would double the time that the renewal needs.
type skipPingKey struct{}

// honorSkipPing configures one of the backend's own pools.
func honorSkipPing(config *pgxpool.Config) *pgxpool.Config {
	if config.ShouldPing != nil {
		return config
	}
	config.ShouldPing = func(ctx context.Context, idle pgxpool.ShouldPingParams) bool {
		if ctx.Value(skipPingKey{}) == nil {
			return idle.IdleDuration > idleBeforePing
		}
		return idle.IdleDuration > idleBeforePeek && !quiet(idle.Conn.PgConn())
	}
	return config
}

// quiet reports whether the server has neither closed an idle connection nor sent anything on it.
func quiet(c *pgconn.PgConn) bool {
	if c.Conn().SetReadDeadline(time.Now().Add(peekTime)) != nil {
		return false
	}
	_, err := c.ReceiveMessage(context.Background())
	return c.Conn().SetReadDeadline(time.Time{}) == nil && pgconn.Timeout(err)
}
