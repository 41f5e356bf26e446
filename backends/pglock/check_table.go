package pglock

import (
	"context"
	"fmt"
	"time"

	"github.com/go-dlm/dlm/driver"
)

// minStatementTimeout leaves room for a busy server.
const minStatementTimeout = time.Second

// Check implements [driver.Checker]. It needs no permissions beyond those of locks.
func (b *Backend) Check(ctx context.Context) ([]driver.Finding, error) {
	c := newCheck(&b.opts, b.queryText)
	return c.run(ctx, b.tasks.Stopped(), func(s settings) {
		c.Clock(ctx, c.serverTime)
		if c.tableMode(ctx, s, b.pool.Config().ConnConfig.ConnectTimeout <= 0) {
			b.checkPooler(ctx, c)
		}
	})
}

func (b *backend) checkPooler(ctx context.Context, c *check) {
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	switch direct, _, err := b.probeSession(ctx); {
	case err != nil:
		c.failed(err)
	case direct:
		c.ok(checkPooling, "connected directly, without a pooler")
	default:
		c.ok(checkPooling, "connected through a pooler: statements are not prepared")
	}
}

// Check implements [driver.Checker]. It needs no permissions beyond those of locks.
func (b *DB) Check(ctx context.Context) ([]driver.Finding, error) {
	c := newCheck(&b.opts, b.queryText)
	return c.run(ctx, b.tasks.Stopped(), func(s settings) {
		c.Clock(ctx, c.serverTime)
		if b.conns.onlyShared() && b.db.Stats().MaxOpenConnections > 0 {
			c.Addf(checkRenewals, driver.SeverityWarning, renewalDBHint,
				"renewals share a bounded database/sql pool: locks can expire while the application uses all its connections")
		}
		if !c.tableMode(ctx, s, false) {
			return
		}
		switch overPgx, err := b.usesPgx(ctx); {
		case err != nil:
			c.failed(err)
			return
		case overPgx:
			b.checkPooler(ctx, c)
			return
		case s.standbyNames != "":
			c.Addf(checkReplicas, driver.SeverityWarning, "use pgx/stdlib without a wrapper, or pglock.New",
				"this database/sql driver hides the server's warnings: a lock whose commit is cancelled while it waits for the standby counts as held")
		}
		c.Addf(checkPooling, driver.SeverityUnknown, "", "a pooler cannot be detected through this database/sql driver")
	})
}

// usesPgx reports whether the driver exposes a pgx connection.
func (b *DB) usesPgx(ctx context.Context) (bool, error) {
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	c, err := b.conns.get(ctx)
	if err != nil {
		return false, err
	}
	defer c.release()
	return c.pid() != 0, nil
}

// tableMode reports whether the schema is usable.
func (c *check) tableMode(ctx context.Context, s settings, noConnectTimeout bool) bool {
	c.durability(s)
	if s.standbyNames != "" && s.commit != "off" && s.commit != "local" {
		c.ok(checkReplicas, "commits wait for replicas: synchronous_standby_names is %q", s.standbyNames)
	} else {
		c.replicas(s, "set synchronous_standby_names, and promote only a replica named there",
			"and commits do not wait for them: a failover loses the latest locks, and grants them again while their holders still work")
	}
	if s.isolation != "read committed" {
		s.isolation += ": each call is a transaction that sets read committed, which costs the server a little more"
	}
	c.ok(checkIsolation, "default_transaction_isolation is %s", s.isolation)
	c.timeouts(s.statementTimeout, noConnectTimeout)
	return c.schema(ctx, s.role, false)
}

func (c *check) timeouts(statement time.Duration, noConnectTimeout bool) {
	switch {
	case statement > 0 && statement < minStatementTimeout:
		c.Addf(checkTimeouts, driver.SeverityWarning,
			fmt.Sprintf("ALTER ROLE … SET statement_timeout = '%v' or more for the user that takes locks", minStatementTimeout),
			"statement_timeout is %v: while the server is busy, renewals fail and locks can be lost", statement)
	case noConnectTimeout:
		c.Addf(checkTimeouts, driver.SeverityWarning, "set connect_timeout in the URL, or ConnConfig.ConnectTimeout, to between 5 and 20 seconds",
			"connect_timeout is not set: an unresponsive server blocks the pool for minutes, and locks can be lost")
	default:
		c.ok(checkTimeouts, "statement_timeout and connect_timeout are suitable")
	}
}
