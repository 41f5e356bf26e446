package mysqllock

import (
	"context"
	"database/sql"
	sqldriver "database/sql/driver"
	"errors"
	"time"
)

// handshakeRoundTrips bounds the round trips that open a connection, with TLS and settings.
const handshakeRoundTrips = 8

type priorityKey struct{}

// withPriority lets a statement have the next connection that any other has finished with.
func withPriority(ctx context.Context) context.Context {
	return context.WithValue(ctx, priorityKey{}, true)
}

// connect returns the kept connection if it is free, and otherwise asks the pool. A statement
// with priority takes the connection of another instead, if that ends first.
func (p *pool) connect(ctx context.Context) (*sql.Conn, error) {
	r := p.reserve
	if c := r.take(); c != nil && p.isOpen(ctx, c) {
		return c, nil
	}
	if r == nil || ctx.Value(priorityKey{}) == nil || p.db.Stats().InUse == 0 {
		return p.db.Conn(ctx)
	}

	var (
		lent     *sql.Conn
		err      error
		answered = make(chan struct{})
	)
	opening := !p.exhausted()
	asking, cancel := context.WithCancel(context.WithoutCancel(ctx))
	go func() {
		defer close(answered)
		defer cancel()
		defer context.AfterFunc(r.tasks.Context(), cancel)()
		defer pkg.Recover(&err)
		lent, err = p.db.Conn(asking)
	}()
	var c *sql.Conn
	select {
	case <-answered:
		return lent, err
	case c = <-r.kept:
	case c = <-r.wanted:
	case <-ctx.Done():
	}

	// A handshake goes on, for the next statement. On a slow server none would finish otherwise,
	// and each aborted one counts towards max_connect_errors.
	var limit time.Duration
	if opening {
		limit = handshakeRoundTrips * max(p.responses.Slowest(), time.Second)
	}
	timeout := time.AfterFunc(limit, cancel)
	go func() {
		defer timeout.Stop()
		<-answered
		if lent != nil {
			r.giveBack(lent)
		}
	}()
	if c == nil {
		return nil, ctx.Err()
	}
	return c, nil
}

// cancelled lets isOpen ask a pool for a connection without getting one.
var cancelled = func() context.Context {
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	return ctx
}()

// isOpen makes the checks that a pool makes before it lends a connection, and closes one that fails.
func (p *pool) isOpen(ctx context.Context, c *sql.Conn) bool {
	// A pool reports that the application has closed it before it looks at the context.
	if _, err := p.db.Conn(cancelled); !errors.Is(err, context.Canceled) {
		discard(c)
		return false
	}
	return c.Raw(func(conn any) error {
		if resetter, ok := conn.(sqldriver.SessionResetter); ok && resetter.ResetSession(ctx) != nil {
			return sqldriver.ErrBadConn
		}
		return nil
	}) == nil
}
