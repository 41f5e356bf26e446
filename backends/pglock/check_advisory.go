package pglock

import (
	"cmp"
	"context"

	"github.com/jackc/pgx/v5"

	"github.com/go-dlm/dlm/backends/pglock/internal/pgsql"
	"github.com/go-dlm/dlm/driver"
)

// Check implements [driver.Checker]. It opens one more connection, and needs no
// permissions beyond those of locks.
func (a *Advisory) Check(ctx context.Context) ([]driver.Finding, error) {
	var pg *pgx.Conn
	defer func() {
		if pg != nil {
			pgsql.Close(pg)
		}
	}()
	c := newCheck(&a.opts, func(ctx context.Context, sql string) (rows []pgsql.Row, err error) {
		if pg == nil || pg.IsClosed() {
			if pg, err = pgsql.Dial(ctx, a.pool); err != nil {
				return nil, cmp.Or(contextError(ctx, err), err)
			}
		}
		return pgsql.On(pg)(ctx, sql)
	})
	return c.run(ctx, a.locks.Closed(), func(s settings) {
		s.commit = "on" // the session sets it
		c.durability(s)
		c.replicas(s, "use table mode, or check the fencing token at the resource",
			"but advisory locks are not replicated: after a failover or switchover, the new primary can grant a lock before its holder notices the loss")
		c.ok(checkCapacity, "the server has room for about %d locks of all kinds and users at a time "+
			"(max_locks_per_transaction times max_connections)", s.lockCapacity)
		c.ok(checkClock, "advisory locks do not expire by the server's wall clock")
		if c.schema(ctx, s.role, true) {
			c.session(a.locks.Connect(ctx))
		}
	})
}

// session reports the result of opening a session, which probes a pooler.
func (c *check) session(err error) {
	switch {
	case err == nil:
		c.ok(checkPooling, "the backend has its own server session")
	case problemOf(err) == ProblemPooling:
		c.critical(checkPooling, detailOf(err), "connect directly, or through PgBouncer in session mode")
	default:
		c.failed(err)
	}
}
