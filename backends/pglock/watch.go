package pglock

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/go-dlm/dlm/backends/pglock/internal/pgsql"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/events"
	"github.com/go-dlm/dlm/internal/backend/task"
)

const (
	// subscribeTimeout covers connecting and several statements.
	subscribeTimeout = 30 * time.Second
	// probeTimeout bounds the delivery of a test notification through a pooler.
	probeTimeout = 2 * time.Second
	// probeInterval is the pause after a test notification did not arrive.
	probeInterval = 10 * time.Minute
	// pingInterval is the idle time before a ping, and the least time that the ping gets.
	pingInterval = 3 * time.Second
	pingTimeout  = 10 * time.Second
)

var errNoNotifications = errors.New("notifications do not pass through a pooler in transaction mode; " +
	"waiters poll every Options.PollInterval")

// Listen implements [driver.Notifier]. It keeps a connection outside the pool.
func (b *Backend) Listen(ctx context.Context, manager string, handle func(driver.Event)) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(b.tasks.Context(), cancel)()
	err := pgsql.Admit(ctx, b.tasks)
	if next := b.nextProbe.Load(); err == nil && next != nil {
		err = task.Sleep(ctx, time.Until(*next))
	}
	if err == nil {
		err = b.listen(ctx, b.opts.channel(manager), handle)
	}
	if b.tasks.Stopped() {
		return driver.ErrClosed
	}
	return cmp.Or(ctx.Err(), b.opts.classify(err))
}

func (b *Backend) listen(ctx context.Context, channel string, handle func(driver.Event)) error {
	setupCtx, cancel := context.WithTimeout(ctx, subscribeTimeout)
	defer cancel()
	l, err := b.openListener(setupCtx)
	if err != nil {
		return err
	}
	defer l.close()
	defer b.conns.listener.CompareAndSwap(l, nil)
	c := l.conn
	if err := b.probePooler(setupCtx, c); err != nil {
		return err
	}
	standbys, err := pgsql.On(c).OnPrimary().Int(setupCtx, "select length(current_setting('synchronous_standby_names'))")
	if err != nil {
		return err
	}
	if _, err := pgsql.On(c)(setupCtx, "listen "+pgsql.Quote(channel)); err != nil {
		return err
	}
	handle(driver.Event{Kind: driver.EventUp})
	for {
		n, err := l.next(ctx, pingInterval)
		if err != nil {
			return err
		}
		if n == nil {
			if err := b.pingPrimary(ctx, c); err != nil {
				return fmt.Errorf("checking the LISTEN connection: %w", err)
			}
			if b.owned != nil {
				b.owned.trim(0)
			}
		} else if event, ok := parseEvent(n.Payload); ok {
			if event.Kind == driver.EventGrant && standbys > 0 {
				// The server also notifies after a commit that it has not replicated. The
				// waiter's own request waits for the standby.
				event = driver.Event{Kind: driver.EventWake, Lease: driver.Lease{Key: event.Lease.Key, Owner: event.Lease.Owner}}
			}
			handle(event)
		}
	}
}

// openListener takes a connection out of an owned pool, and otherwise opens one.
func (b *Backend) openListener(ctx context.Context) (*listenConn, error) {
	l := &listenConn{loans: make(chan *loan), closed: make(chan struct{})}
	if b.owned == nil {
		c, err := pgsql.Dial(ctx, b.pool)
		if err != nil {
			return nil, err
		}
		l.conn = c
		b.conns.listener.Store(l)
		return l, nil
	}
	c, err := b.conns.borrowLive(ctx, b.owned.pgxPool)
	if err != nil {
		return nil, err
	}
	pooled := c.(pooledConn)
	l.conn = pooled.conn
	l.available.Store(b.prepare.Load()) // no request should wait for the probe of a pooler
	b.conns.listener.Store(l)
	pooled.pooled.Hijack()
	return l, nil
}

// nextNotification returns nil if none arrives in time.
func nextNotification(ctx context.Context, c *pgx.Conn, timeout time.Duration) (*pgconn.Notification, error) {
	waitCtx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	n, err := c.WaitForNotification(waitCtx)
	if errors.Is(err, context.DeadlineExceeded) && !c.IsClosed() {
		return nil, ctx.Err()
	}
	return n, err
}

// pingPrimary fails unless the server responds and is writable. After a switchover,
// the old primary sends no more notifications.
func (b *Backend) pingPrimary(ctx context.Context, c *pgx.Conn) error {
	ctx, cancel := context.WithTimeout(ctx, pingTimeout)
	defer cancel()
	ctx, stop := b.conns.untilDead(ctx, pingInterval)
	defer stop()
	row := pgsql.One(pgsql.On(c).OnPrimary()(ctx, "SHOW transaction_read_only"))
	if row.Bool() {
		return pgsql.ErrReadOnly
	}
	if row.Err != nil && errors.Is(context.Cause(ctx), errDeadConn) {
		return &driver.UnreachableError{Err: errDeadConn}
	}
	return row.Err
}

// probePooler fails if a pooler drops notifications. A connection would receive its own
// even in transaction mode, so another one sends. The channel is random, because the
// UNLISTEN may reach a different server session.
func (b *Backend) probePooler(ctx context.Context, c *pgx.Conn) error {
	query := pgsql.On(c).OnPrimary()
	if pid, err := query.Int(ctx, "select pg_backend_pid()"); err != nil || pid == int64(c.PgConn().PID()) {
		return err
	}
	channel := "dlm_" + rand.Text()
	if _, err := query(ctx, "listen "+pgsql.Quote(channel)); err != nil {
		return err
	}
	defer func() { _, _ = query(ctx, "unlisten "+pgsql.Quote(channel)) }()
	if err := b.notifyProbe(ctx, "notify "+pgsql.Quote(channel)); err != nil {
		return err
	}
	for {
		switch n, err := nextNotification(ctx, c, probeTimeout); {
		case err != nil:
			return err
		case n == nil:
			b.nextProbe.Store(new(time.Now().Add(probeInterval)))
			return errNoNotifications
		case n.Channel == channel:
			return nil
		}
	}
}

// notifyProbe runs a statement on a second connection. An owned pool would keep that
// open, and with it a session of the pooler.
func (b *Backend) notifyProbe(ctx context.Context, sql string) error {
	if b.owned == nil {
		_, err := b.queryText(ctx, sql)
		return err
	}
	c, err := pgsql.Dial(ctx, b.pool)
	if err != nil {
		return err
	}
	defer pgsql.Close(c)
	_, err = pgsql.On(c)(ctx, sql)
	return err
}

// parseEvent reads a payload of tell_v1.
func parseEvent(payload string) (event driver.Event, ok bool) {
	f := pgsql.Split(payload, " ")
	kind, ticket := f.Text(), f.Int()
	lease := driver.Lease{Token: f.Int(), TTL: f.Micros(), Mode: driver.Mode(f.Int()), Owner: f.Hex(), Key: f.Hex()}
	ok = f.Err == nil && len(f.Row) == 0 && lease.Mode <= driver.Shared
	if kind == "l" {
		return events.Lost(lease.Key, lease.Owner, lease.Token, driver.ReasonGone), ok
	}
	return driver.Event{Kind: driver.EventGrant, Ticket: ticket, Lease: lease}, ok && kind == "g"
}
