package pglock

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/go-dlm/dlm/driver"
)

// What a check looks at, see [driver.Finding].
const (
	checkConnection    = "connection"
	checkAuth          = "authentication"
	checkTLS           = "TLS"
	checkProduct       = "product"
	checkDatabase      = "database"
	checkVersion       = "version"
	checkRole          = "role"
	checkSchema        = "schema"
	checkRights        = "rights"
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
	// askPatience bounds each answer of the server to a check.
	askPatience = 3 * time.Second
	// leastTimeout is the shortest bound of a statement that leaves room for a
	// busy server.
	leastTimeout = time.Second
	// queueTight is the used share of the server's queue of notifications that
	// is too much: when it is full, nothing can be handed over.
	queueTight = 0.5
)

// check is the check of one server.
type check struct {
	opts *Options
	// query makes a statement, and says how the session is called by the other side.
	query func(ctx context.Context, text string) (rows []row, pid uint32, err error)
	// advisory is the backend that is asked, if it is one of this kind.
	advisory *Advisory
	// patient says that the pool waits for a connection to be made as long as it may.
	patient  bool
	server   string
	findings []driver.Finding
}

// settingsSQL asks for what anybody may know. The role comes first, as a standby
// cannot be asked for everything.
const settingsSQL = `SELECT coalesce(host(inet_server_addr()) || ':' || inet_server_port(), ''),
	current_setting('server_version_num'), current_setting('server_version'), pg_is_in_recovery()::text,
	current_setting('default_transaction_read_only'), current_setting('fsync'), current_setting('full_page_writes'),
	current_setting('synchronous_commit'), current_setting('synchronous_standby_names'),
	(SELECT count(*) FROM pg_stat_replication), current_setting('default_transaction_isolation'),
	(SELECT setting FROM pg_settings WHERE name = 'statement_timeout'),
	pg_backend_pid(), (SELECT count(*) FROM pg_stat_ssl WHERE pid = pg_backend_pid() AND ssl), current_user::text`

// Check implements [driver.Checker]. It needs no rights beyond those that locks
// need.
func (b *backend) Check(ctx context.Context) ([]driver.Finding, error) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	if b.ended.Load() {
		return nil, driver.ErrClosed
	}
	c := &check{opts: &b.opts, query: func(ctx context.Context, text string) ([]row, uint32, error) {
		s, err := b.calls.connect(ctx)
		if err != nil {
			return nil, 0, err
		}
		pid := s.pid()
		rows, err := b.calls.on(ctx, s, "", &statement{sql: text})
		return rows, pid, err
	}}
	if d, ok := b.calls.db.(*pgxDatabase); ok {
		c.patient = d.pool.Config().ConnConfig.ConnectTimeout <= 0
	}
	if d, ok := b.calls.db.(*sqlDatabase); ok && b.opts.RenewalDB == nil && d.db.Stats().MaxOpenConnections > 0 {
		c.add(checkRenewals, driver.SeverityWarning,
			"renewals share a bounded database/sql pool: locks can expire while the application uses all its connections", renewalDBHint)
	}
	return c.findAll(ctx)
}

// findAll looks at everything.
func (c *check) findAll(ctx context.Context) ([]driver.Finding, error) {
	c.run(ctx)
	// A deadline that has passed is a server that was too slow.
	if err := ctx.Err(); errors.Is(err, context.Canceled) {
		return nil, err
	}
	return c.findings, nil
}

func (c *check) add(name string, severity driver.Severity, detail, fix string) {
	c.findings = append(c.findings, driver.Finding{Check: name, Severity: severity, Server: c.server, Detail: detail, Fix: fix})
}

func (c *check) ok(name, format string, args ...any) {
	c.add(name, driver.SeverityOK, fmt.Sprintf(format, args...), "")
}

// ask makes a statement, for which it does not wait for ever.
func (c *check) ask(ctx context.Context, text string) (rows []row, pid uint32, err error) {
	ctx, cancel := context.WithTimeout(ctx, askPatience)
	defer cancel()
	return c.query(ctx, text)
}

// run looks at one thing after the other, as far as it is of use.
func (c *check) run(ctx context.Context) {
	began := time.Now()
	rows, pid, err := c.ask(ctx, settingsSQL)
	if err != nil {
		c.failed(err)
		return
	}
	took := time.Since(began)
	if len(rows) != 1 || len(rows[0]) != 15 {
		c.failed(errStrange)
		return
	}
	f := &scanner{row: rows[0]}
	c.server = f.text()
	number, version := f.int(), f.text()
	standby, readOnly := f.text() == "true", f.text() == "on"
	fsync, pages, commit, names, replicas := f.text(), f.text(), f.text(), f.text(), f.int()
	isolation, statement := f.text(), f.int()
	serverPid, ssl, role := f.int(), f.int(), f.text()

	how := "without TLS"
	if ssl > 0 {
		how = "over TLS"
	}
	c.ok(checkConnection, "responds in %v, %s", took.Round(100*time.Microsecond), how)
	if number < oldest {
		c.add(checkVersion, driver.SeverityCritical, fmt.Sprintf("PostgreSQL %s, must be %d or later", version, oldest/10000),
			"upgrade the server")
		return
	}
	c.ok(checkVersion, "PostgreSQL %s", version)
	switch {
	case standby:
		c.add(checkRole, driver.SeverityCritical, "a standby: locks cannot be taken here",
			"use the address of the primary, or list all hosts in the URL and add target_session_attrs=read-write")
		return
	case readOnly:
		c.add(checkRole, driver.SeverityCritical, "default_transaction_read_only is on: locks cannot be taken",
			"connect to the current primary; if this is the primary, turn default_transaction_read_only off")
		return
	}
	c.ok(checkRole, "a primary")
	if c.advisory == nil {
		c.durability(fsync, pages, commit)
		c.replicas(commit, names, replicas)
		if isolation == "read committed" {
			c.ok(checkIsolation, "default_transaction_isolation is read committed")
		} else {
			c.ok(checkIsolation, "default_transaction_isolation is %s: each call is a transaction that sets read committed, "+
				"which costs the server a little more", isolation)
		}
		c.timeouts(time.Duration(statement) * time.Millisecond)
	} else {
		c.durability(fsync, pages, "on") // the session turns synchronous_commit on
		c.failover(replicas)
		c.capacity(ctx)
	}
	c.clock(ctx)
	if !c.schema(ctx, role) {
		return
	}
	if c.advisory != nil {
		c.session(ctx)
		c.notifications(ctx)
		return
	}
	pooled := pid != 0 && int64(pid) != serverPid
	switch {
	case pooled:
		c.ok(checkPooling, "connected through a pooler: statements are not prepared")
	case pid != 0:
		c.ok(checkPooling, "connected directly, without a pooler")
	default:
		c.add(checkPooling, driver.SeverityUnknown, "a pooler cannot be detected through database/sql", "")
	}
	c.notifications(ctx)
}

// failed adds the finding for a server that does not serve us.
func (c *check) failed(err error) {
	var problem Problem
	if e, ok := errors.AsType[*ServerError](err); ok {
		problem = e.Problem
	}
	cause := reason(err)
	switch {
	case problem == ProblemAuth:
		c.add(checkAuth, driver.SeverityCritical, "authentication failed: "+cause,
			"check user and password, and the lines of pg_hba.conf for this user, database and address")
	case problem == ProblemTLS:
		c.add(checkTLS, driver.SeverityCritical, "TLS negotiation failed: "+cause,
			"set sslmode to match the server, and sslrootcert to its CA certificate")
	case problem == ProblemNotPostgres:
		c.add(checkProduct, driver.SeverityCritical, "the server does not speak the PostgreSQL protocol: "+cause, "check host and port")
	case problem == ProblemDatabase:
		c.add(checkDatabase, driver.SeverityCritical, "there is no such database: "+cause, "create it, or name another one")
	case errors.Is(err, context.DeadlineExceeded):
		c.add(checkConnection, driver.SeverityCritical, "timed out: "+cause,
			"check that the server is running, that no firewall blocks it, and that the pool has free connections")
	default:
		c.add(checkConnection, driver.SeverityCritical, "the server cannot be reached or used: "+cause,
			"check that the server runs, that host and port are right, and what its log says")
	}
}

// reason is the text of an error without what every one begins with.
func reason(err error) string {
	if e, ok := errors.AsType[*ServerError](err); ok && e.Err != nil {
		err = e.Err
	}
	s := err.Error()
	for _, prefix := range []string{driver.ErrNotApplied.Error() + ": ", driver.ErrInvalid.Error() + ": ", "pglock: "} {
		s = strings.TrimPrefix(s, prefix)
	}
	return strings.Join(strings.FieldsFunc(s, func(r rune) bool { return r < ' ' || r == 0x7f }), " ")
}

func (c *check) durability(fsync, pages, commit string) {
	switch {
	case fsync == "off" || pages == "off":
		c.add(checkDurability, driver.SeverityWarning,
			fmt.Sprintf("fsync is %s and full_page_writes is %s: a crash of the machine can destroy the database, locks and tokens with it", fsync, pages),
			"fsync = on and full_page_writes = on in postgresql.conf")
	case commit == "off":
		c.add(checkDurability, driver.SeverityWarning,
			"synchronous_commit is off: a crash of the server loses the latest locks, and grants them again while their holders still work",
			"ALTER ROLE … SET synchronous_commit = on for the user that takes locks")
	default:
		c.ok(checkDurability, "commits are flushed to disk")
	}
}

func (c *check) replicas(commit, names string, count int64) {
	switch {
	case names != "" && commit != "off" && commit != "local":
		c.ok(checkReplicas, "commits wait for replicas: synchronous_standby_names is %q", names)
	case count > 0:
		c.add(checkReplicas, driver.SeverityWarning,
			fmt.Sprintf("%d replicas are connected, and commits do not wait for them: a failover loses the latest locks, "+
				"and grants them again while their holders still work", count),
			"set synchronous_standby_names, and promote only a replica named there")
	default:
		c.ok(checkReplicas, "no replicas are connected")
	}
}

// failover says what becomes of advisory locks, which no replica knows.
func (c *check) failover(replicas int64) {
	if replicas == 0 {
		c.ok(checkReplicas, "no replicas are connected")
		return
	}
	c.add(checkReplicas, driver.SeverityWarning,
		fmt.Sprintf("%d replicas are connected, but advisory locks are not replicated: after a failover or switchover, "+
			"the new primary can grant a lock before its holder notices the loss", replicas),
		"use table mode, or check the fencing token at the resource")
}

// capacity says how many locks there can be.
func (c *check) capacity(ctx context.Context) {
	rows, _, err := c.ask(ctx, `SELECT current_setting('max_locks_per_transaction')::bigint *
		(current_setting('max_connections')::bigint + current_setting('max_prepared_transactions')::bigint)`)
	if err != nil || len(rows) != 1 {
		c.add(checkCapacity, driver.SeverityUnknown, "the size of the server's lock table could not be read", "")
		return
	}
	c.ok(checkCapacity, "the server has room for about %d locks of all kinds and users at a time (max_locks_per_transaction times max_connections)",
		(&scanner{row: rows[0]}).int())
}

func (c *check) timeouts(statement time.Duration) {
	if statement > 0 && statement < leastTimeout {
		c.add(checkTimeouts, driver.SeverityWarning,
			fmt.Sprintf("statement_timeout is %v: while the server is busy, renewals fail and locks can be lost", statement),
			fmt.Sprintf("ALTER ROLE … SET statement_timeout = '%v' or more for the user that takes locks", leastTimeout))
		return
	}
	if c.patient {
		c.add(checkTimeouts, driver.SeverityWarning,
			"connect_timeout is not set: an unresponsive server blocks the pool for minutes, and locks can be lost",
			"set connect_timeout in the URL, or ConnConfig.ConnectTimeout, to about 5 seconds")
		return
	}
	c.ok(checkTimeouts, "statement_timeout and connect_timeout are suitable")
}

// clock compares the clocks, on which locks do not depend.
func (c *check) clock(ctx context.Context) {
	began := time.Now()
	rows, _, err := c.ask(ctx, "SELECT (date_part('epoch', clock_timestamp()) * 1000000)::bigint")
	half := time.Since(began) / 2
	if err != nil || len(rows) != 1 {
		c.add(checkClock, driver.SeverityUnknown, "the server's clock could not be read", "")
		return
	}
	n := (&scanner{row: rows[0]}).int()
	offset := time.UnixMicro(n).Sub(began.Add(half)).Round(time.Millisecond)
	c.ok(checkClock, "%v ahead of this machine's, give or take %v, which locks do not depend on", offset, half.Round(100*time.Microsecond))
}

// notifications looks whether the server can still send them.
func (c *check) notifications(ctx context.Context) {
	rows, _, err := c.ask(ctx, "SELECT (pg_notification_queue_usage() * 1000)::bigint")
	if err != nil || len(rows) != 1 {
		c.add(checkNotifications, driver.SeverityUnknown, "the usage of the notification queue could not be read", "")
		return
	}
	share := float64((&scanner{row: rows[0]}).int()) / 1000
	detail := "the notification queue is " + strconv.Itoa(int(share*100)) + " % full"
	if share < queueTight {
		c.ok(checkNotifications, "%s", detail)
		return
	}
	c.add(checkNotifications, driver.SeverityCritical, detail+": when it is full, no lock can be handed over",
		"find the LISTEN session with an open transaction in pg_stat_activity, and terminate it")
}
