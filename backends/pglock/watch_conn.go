package pglock

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/go-dlm/dlm/backends/pglock/internal/pgsql"
)

// listenConn is the LISTEN connection. Only the listener's goroutine uses it, except
// during a loan. pgx buffers the notifications that arrive meanwhile.
type listenConn struct {
	conn *pgx.Conn
	// available is set if a request may ask for a loan.
	available atomic.Bool
	loans     chan *loan
	closed    chan struct{}
	lent      *loan // the last loan
}

// loan is the LISTEN connection in the hands of a request.
type loan struct {
	pgxConn
	lender            *listenConn
	granted, returned chan struct{}
}

// query avoids the extended protocol, in which a notification makes Pgpool-II hang.
func (c *loan) query(ctx context.Context, mode queryMode, sql string, args []string) ([]pgsql.Row, error) {
	mode.inline = true
	return queryWire(ctx, c.conn, mode, sql, args)
}

func (c *loan) release() {
	c.lender.available.Store(!c.conn.IsClosed())
	close(c.returned)
}

// borrow returns nil if l is nil, closed or in use by another request.
func (l *listenConn) borrow(ctx context.Context) (conn, error) {
	if l == nil || !l.available.CompareAndSwap(true, false) {
		return nil, nil
	}
	c := &loan{pgxConn{conn: l.conn}, l, make(chan struct{}), make(chan struct{})}
	select {
	case l.loans <- c:
		<-c.granted
		return c, nil
	case <-l.closed:
		return nil, nil
	case <-ctx.Done():
		// After a timeout, the listener is probably waiting for a dead connection.
		l.available.Store(errors.Is(context.Cause(ctx), context.Canceled))
		return nil, ctx.Err()
	}
}

// next returns the next notification, or nil if none arrives in time. Meanwhile it
// lends the connection.
func (l *listenConn) next(ctx context.Context, timeout time.Duration) (*pgconn.Notification, error) {
	l.available.Store(true)
	for deadline := time.Now().Add(timeout); ; {
		waitCtx, interrupt := context.WithCancel(ctx)
		asked := make(chan *loan, 1)
		go func() {
			defer interrupt()
			select {
			case c := <-l.loans:
				asked <- c
			case <-waitCtx.Done():
				asked <- nil
			}
		}()
		n, err := nextNotification(waitCtx, l.conn, time.Until(deadline))
		interrupt()
		c := <-asked
		if c == nil {
			return n, err
		}
		l.lent = c
		l.available.Store(false)
		close(c.granted)
		select {
		case <-c.returned:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
		if l.conn.IsClosed() {
			return nil, pgconn.ErrConnClosed
		}
		if n != nil || !time.Now().Before(deadline) {
			return n, nil
		}
	}
}

// close closes the connection, after the request that still uses it.
func (l *listenConn) close() {
	close(l.closed)
	if l.lent != nil {
		select {
		case <-l.lent.returned:
		default:
			go func() {
				<-l.lent.returned
				pgsql.Close(l.conn)
			}()
			return
		}
	}
	pgsql.Close(l.conn)
}
