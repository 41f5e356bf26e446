package pglock

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/go-dlm/dlm/backends/pglock/internal/pgsql"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/doctor"
)

// Names of checks; see [driver.Finding].
const (
	checkConnection    = "connection"
	checkAuth          = "authentication"
	checkTLS           = "TLS"
	checkProduct       = "product"
	checkDatabase      = "database"
	checkVersion       = "version"
	checkRole          = "role"
	checkSchema        = "schema"
	checkPermissions   = "rights"
	checkDurability    = "durability"
	checkReplicas      = "replicas"
	checkPooling       = "pooling"
	checkNotifications = "notifications"
	checkIsolation     = "isolation"
	checkTimeouts      = "timeouts"
	checkClock         = "clock"
	checkCapacity      = "capacity"
	checkRenewals      = "renewals"
)

const (
	// checkTimeout bounds each query of a check.
	checkTimeout = 3 * time.Second
	// maxQueuePercent is the usage of the notification queue from which it is critical.
	maxQueuePercent = 50
)

// check collects the findings about one server.
type check struct {
	doctor.Report
	opts  *Options
	query pgsql.Querier
}

func newCheck(opts *Options, query pgsql.Querier) *check {
	return &check{opts: opts, query: func(ctx context.Context, sql string) ([]pgsql.Row, error) {
		ctx, cancel := context.WithTimeout(ctx, checkTimeout)
		defer cancel()
		rows, err := query.OnPrimary()(ctx, sql)
		return rows, opts.classify(err)
	}}
}

func (c *check) ok(name, format string, args ...any) {
	c.Addf(name, driver.SeverityOK, "", format, args...)
}

func (c *check) critical(name, detail, fix string) {
	c.Addf(name, driver.SeverityCritical, fix, "%s", detail)
}

// settings are readable by any role, also on a standby.
type settings struct {
	addr, version, role, transport                         string
	fsync, fullPageWrites, commit, standbyNames, isolation string
	versionNumber, replicas, lockCapacity                  int64
	standby, readOnly                                      bool
	statementTimeout                                       time.Duration
}

func (c *check) readSettings(ctx context.Context) (settings, error) {
	r := pgsql.One(c.query(ctx, `SELECT host(inet_server_addr()) || ':' || inet_server_port(), current_setting('server_version'), current_user::text,
		coalesce((SELECT 'over TLS' FROM pg_stat_ssl WHERE pid = pg_backend_pid() AND ssl)::text, 'without TLS'),
		current_setting('fsync'), current_setting('full_page_writes'), current_setting('synchronous_commit'),
		current_setting('synchronous_standby_names'), current_setting('default_transaction_isolation'),
		current_setting('server_version_num'), (SELECT count(*) FROM pg_stat_replication),
		current_setting('max_locks_per_transaction')::bigint *
			(current_setting('max_connections')::bigint + current_setting('max_prepared_transactions')::bigint),
		pg_is_in_recovery(), current_setting('default_transaction_read_only'),
		(SELECT setting::bigint * 1000 FROM pg_settings WHERE name = 'statement_timeout')`))
	s := settings{
		addr: r.Text(), version: r.Text(), role: r.Text(), transport: r.Text(),
		fsync: r.Text(), fullPageWrites: r.Text(), commit: r.Text(), standbyNames: r.Text(), isolation: r.Text(),
		versionNumber: r.Int(), replicas: r.Int(), lockCapacity: r.Int(),
		standby: r.Bool(), readOnly: r.Bool(), statementTimeout: r.Micros(),
	}
	return s, r.Err
}

// run makes the checks of both modes, and calls checkMode if the server is usable.
func (c *check) run(ctx context.Context, closed bool, checkMode func(settings)) ([]driver.Finding, error) {
	if ctx.Err() != nil || closed {
		return nil, cmp.Or(ctx.Err(), driver.ErrClosed)
	}
	start := time.Now()
	if s, err := c.readSettings(ctx); err != nil {
		c.failed(err)
	} else if c.server(s, time.Since(start)) {
		checkMode(s)
		c.notifications(ctx)
	}
	// A missed deadline is a finding about a slow server.
	if err := ctx.Err(); errors.Is(err, context.Canceled) {
		return nil, err
	}
	return c.Findings, nil
}

// server reports whether the server is a supported, writable primary.
func (c *check) server(s settings, latency time.Duration) bool {
	c.Server = s.addr
	c.ok(checkConnection, "responds in %v, %s", latency.Round(100*time.Microsecond), s.transport)
	if s.versionNumber < minServerVersion {
		c.critical(checkVersion, fmt.Sprintf("PostgreSQL %s, must be %d or later", s.version, minServerVersion/10000), "upgrade the server")
		return false
	}
	c.ok(checkVersion, "PostgreSQL %s", s.version)
	switch {
	case s.standby:
		c.critical(checkRole, "a standby: locks cannot be taken here",
			"use the address of the primary, or list all hosts in the URL and add target_session_attrs=read-write")
		return false
	case s.readOnly:
		c.critical(checkRole, "default_transaction_read_only is on: locks cannot be taken",
			"connect to the current primary; if this is the primary, turn default_transaction_read_only off")
		return false
	}
	c.ok(checkRole, "a primary")
	return true
}

// failed adds the finding for a failed request.
func (c *check) failed(err error) {
	problem, cause := problemOf(err), reason(err)
	switch {
	case unknownParameter(err), invalidParameter(err):
		c.critical(checkConnection, cause, "correct or remove the parameter")
	// Table mode waits for a connection until the check times out, and quotes the refusal.
	case tooManyConnections(err), strings.Contains(cause, "SQLSTATE "+stateTooManyConns):
		c.critical(checkConnection, "no connection is free: "+cause,
			"raise max_connections, or the connection limit of the role, the database or the pooler")
	case problem == ProblemAuth:
		c.critical(checkAuth, "authentication failed: "+cause,
			"check user and password, and the lines of pg_hba.conf for this user, database and address")
	case problem == ProblemTLS:
		c.critical(checkTLS, "TLS negotiation failed: "+cause,
			"set sslmode to match the server, and sslrootcert to its CA certificate")
	case problem == ProblemNotPostgres:
		c.critical(checkProduct, "the server does not speak the PostgreSQL protocol: "+cause, "check host and port")
	case problem == ProblemDatabase:
		c.critical(checkDatabase, "there is no such database: "+cause, "create it, or name another one")
	case errors.Is(err, context.DeadlineExceeded):
		c.critical(checkConnection, "timed out: "+cause,
			"check that the server is running, that no firewall blocks it, and that the pool has free connections")
	default:
		c.critical(checkConnection, "the server cannot be reached or used: "+cause,
			"check that the server runs, that host and port are right, and what its log says")
	}
}

func (c *check) durability(s settings) {
	switch {
	case s.fsync == "off" || s.fullPageWrites == "off":
		c.Addf(checkDurability, driver.SeverityWarning, "fsync = on and full_page_writes = on in postgresql.conf",
			"fsync is %s and full_page_writes is %s: a crash of the machine can destroy the database, locks and tokens with it", s.fsync, s.fullPageWrites)
	case s.commit == "off":
		c.Addf(checkDurability, driver.SeverityWarning, "ALTER ROLE … SET synchronous_commit = on for the user that takes locks",
			"synchronous_commit is off: a crash of the server loses the latest locks, and grants them again while their holders still work")
	default:
		c.ok(checkDurability, "commits are flushed to disk")
	}
}

// replicas warns of a risk if there are any.
func (c *check) replicas(s settings, fix, risk string) {
	if s.replicas == 0 {
		c.ok(checkReplicas, "no replicas are connected")
		return
	}
	c.Addf(checkReplicas, driver.SeverityWarning, fix, "%d replicas are connected, %s", s.replicas, risk)
}

func (c *check) serverTime(ctx context.Context) (time.Time, error) {
	micros, err := c.query.Int(ctx, "SELECT "+pgsql.ClockSQL)
	return time.UnixMicro(micros), err
}

func (c *check) notifications(ctx context.Context) {
	switch percent, err := c.query.Int(ctx, "SELECT floor(pg_notification_queue_usage() * 100)::bigint"); {
	case err != nil:
		c.Addf(checkNotifications, driver.SeverityUnknown, "", "the usage of the notification queue could not be read")
	case percent < maxQueuePercent:
		c.ok(checkNotifications, "the notification queue is %d %% full", percent)
	default:
		c.Addf(checkNotifications, driver.SeverityCritical, "find the LISTEN session with an open transaction in pg_stat_activity, and terminate it",
			"the notification queue is %d %% full: when it is full, no lock can be handed over", percent)
	}
}
