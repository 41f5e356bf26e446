package mysqllock

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/driver/cas"
	"github.com/go-dlm/dlm/internal/backend/doctor"
)

// Names of checks; see [driver.Finding].
const (
	checkConnection  = "connection"
	checkVersion     = "version"
	checkCluster     = "cluster"
	checkRole        = "role"
	checkSchema      = "schema"
	checkPermissions = "rights"
	checkDurability  = "durability"
	checkReplicas    = "replicas"
	checkSession     = "session"
)

// checkTimeout bounds all queries of a check together.
const checkTimeout = 10 * time.Second

const fenceHint = "check fencing tokens at the resource, or wait for the longest TTL before a replica is promoted"

// failures has the check and the fix for each problem. The error's text has the details.
var failures = map[Problem]struct{ check, fix string }{
	"":                   {checkConnection, "check the host and the port, that a MySQL server runs there, and what its log says"},
	ProblemNotMySQL:      {"product", "correct the address"},
	ProblemAuth:          {"authentication", "correct the credentials, or the account"},
	ProblemTLS:           {"TLS", "make the TLS parameters match the server"},
	ProblemDatabase:      {"database", "create the database, or name another one"},
	ProblemTooOld:        {checkVersion, "upgrade the server"},
	ProblemMultiPrimary:  {checkCluster, singlePrimaryHint},
	ProblemReadOnly:      {checkRole, "use the address of the primary; if this is the primary, turn read_only off"},
	ProblemPermission:    {checkPermissions, "dlm schema apply --grant USER"},
	ProblemNoSchema:      {checkSchema, "dlm schema apply"},
	ProblemSchemaVersion: {checkSchema, "upgrade dlm"},
	ProblemWrongTable:    {checkSchema, "compare the table with the output of dlm schema print"},
}

// check collects the findings about one server.
type check struct {
	doctor.Report
	*store
	vars variables
}

// Check implements [driver.Checker].
func (b *Backend) Check(ctx context.Context) ([]driver.Finding, error) {
	if ctx.Err() != nil || b.closed.Load() {
		return nil, cmp.Or(ctx.Err(), driver.ErrClosed)
	}
	c := &check{store: b.store}
	limited, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	c.all(limited)
	// A missed deadline is a finding about a slow server.
	if err := ctx.Err(); errors.Is(err, context.Canceled) {
		return nil, err
	}
	return c.Findings, nil
}

func (c *check) ok(name, format string, args ...any) {
	c.Addf(name, driver.SeverityOK, "", format, args...)
}

// passed adds a critical finding unless err is nil.
func (c *check) passed(err error) bool {
	if err == nil {
		return true
	}
	f := failures[problemOf(err)]
	if hasNumber(err, erLockWait) {
		f.check, f.fix = checkSession, lockWaitHint
	}
	if e, ok := errors.AsType[*ServerError](err); ok {
		err = e
	}
	c.Addf(f.check, driver.SeverityCritical, f.fix, "%v", err)
	return false
}

func (c *check) all(ctx context.Context) {
	start := time.Now()
	status, err := c.show(ctx, "SHOW STATUS WHERE Variable_name IN ('Ssl_version', 'Slaves_connected') OR Variable_name LIKE 'Rpl_semi_sync%'")
	latency := time.Since(start).Round(100 * time.Microsecond)
	if err == nil {
		c.vars, err = c.show(ctx, "SHOW VARIABLES")
	}
	if !c.passed(err) {
		return
	}
	c.Server = c.vars["hostname"] + ":" + c.vars["port"]
	c.ok(checkConnection, "responds in %v, with %s", latency, cmp.Or(status["ssl_version"], "no TLS"))
	if !c.passed(c.vars.verifyVersion()) {
		return
	}
	name, version, _ := c.vars.product()
	c.ok(checkVersion, "%s %s", name, version)
	if t, _, err := c.verifyTable(ctx); c.passed(err) {
		c.ok(checkSchema, "the table %s has version %d", t, SchemaVersion)
		if c.passed(c.vars.verify(c.opts.AllowMultiPrimary)) && c.role(ctx) {
			c.permissions(ctx)
	c.clock(ctx)
		}
	}
	c.cluster()
	c.durability()
	c.replicas(ctx, status)
	c.session()
}

// role reports whether the server accepts the statements of a lock.
func (c *check) role(ctx context.Context) bool {
	if _, err := c.Get(ctx, cas.FloorKey); !c.passed(err) {
		return false
	}
	// The first column is the state of the thread that receives changes.
	rows, err := c.query(ctx, "SHOW REPLICA STATUS")
	switch {
	case slices.ContainsFunc(rows, func(row []string) bool { return row[0] != "" }):
		c.Addf(checkRole, driver.SeverityCritical, "use the address of the primary, and turn read_only on for its replicas",
			"the server accepts writes but replicates from another one, whose clients can take the same locks")
	case err != nil:
		c.ok(checkRole, "writable; the account may not see whether it is also a replica")
	default:
		c.ok(checkRole, "a primary")
	}
	return true
}

// permissions runs each kind of write so that it matches no row.
func (c *check) permissions(ctx context.Context) {
	none := c.whereVersion("\xff", "")
	for _, head := range []string{
		"INSERT INTO " + lockTable + " SELECT * FROM " + lockTable + none,
		"UPDATE " + lockTable + " SET version = version, data = data, written = written" + none,
		"DELETE FROM " + lockTable + none,
	} {
		if _, err := c.run(ctx, statement{head: head, write: true}); !c.passed(err) {
			return
		}
	}
	c.ok(checkPermissions, "the account can read and write the table")
}

func (c *check) cluster() {
	reported := slices.ContainsFunc(c.Findings, func(f driver.Finding) bool { return f.Check == checkCluster })
	switch kind := c.vars.multiPrimary(); {
	case reported:
	case kind != "":
		c.Addf(checkCluster, driver.SeverityCritical, singlePrimaryHint, "the server belongs to %s, which can grant a lock twice", kind)
	case c.vars["group_replication_group_name"] != "" && slices.Contains([]string{"EVENTUAL", "AFTER"}, c.vars["group_replication_consistency"]):
		c.Addf(checkCluster, driver.SeverityWarning, "group_replication_consistency = BEFORE_ON_PRIMARY_FAILOVER",
			"group_replication_consistency is %s: a new primary may return outdated rows", c.vars["group_replication_consistency"])
	default:
		c.ok(checkCluster, "neither Galera nor a multi-primary group")
	}
}

func (c *check) durability() {
	const risk = "loses the latest locks, and grants them again while their holders still work"
	switch flush := c.vars["innodb_flush_log_at_trx_commit"]; {
	case flush == "0":
		c.Addf(checkDurability, driver.SeverityWarning, "innodb_flush_log_at_trx_commit = 1",
			"innodb_flush_log_at_trx_commit is 0: a crash of the server %s", risk)
	case flush == "2":
		c.Addf(checkDurability, driver.SeverityWarning, "innodb_flush_log_at_trx_commit = 1",
			"innodb_flush_log_at_trx_commit is 2: a crash of the machine %s", risk)
	case c.vars["log_bin"] == "ON" && c.vars["sync_binlog"] != "1":
		c.Addf(checkDurability, driver.SeverityWarning, "sync_binlog = 1",
			"sync_binlog is %s: a crash of the machine %s", c.vars["sync_binlog"], risk)
	default:
		c.ok(checkDurability, "commits are flushed to disk")
	}
}

func (c *check) replicas(ctx context.Context, status variables) {
	const risk = "a failover to a lagging replica loses the latest locks, and grants them again"
	switch {
	case c.vars["log_bin"] != "ON":
		c.ok(checkReplicas, "there is no binary log, and so no replica")
	case c.vars["rpl_semi_sync_source_enabled"] == "ON" && status["rpl_semi_sync_source_status"] != "ON":
		c.Addf(checkReplicas, driver.SeverityWarning, "restore the replicas; "+fenceHint,
			"semi-synchronous replication has fallen back to asynchronous: %s", risk)
	case c.vars["rpl_semi_sync_source_enabled"] == "ON":
		c.Addf(checkReplicas, driver.SeverityWarning, "raise the timeout; "+fenceHint,
			"replication is semi-synchronous, but a commit succeeds without a replica after %s ms: then %s",
			c.vars["rpl_semi_sync_source_timeout"], risk)
	default:
		connected, err := status["slaves_connected"] != "0", error(nil)
		if status["slaves_connected"] == "" { // only MariaDB tells every account
			var rows [][]string
			rows, err = c.query(ctx, "SHOW REPLICAS")
			connected = len(rows) > 0
		}
		switch {
		case err != nil:
			c.Addf(checkReplicas, driver.SeverityUnknown, "run the check with an account that has REPLICATION SLAVE",
				"the replicas could not be listed; if there are any, %s", risk)
		case connected:
			c.Addf(checkReplicas, driver.SeverityWarning, fenceHint, "replication is asynchronous: %s", risk)
		default:
			c.ok(checkReplicas, "no asynchronous replicas are connected")
		}
	}
}

func (c *check) session() {
	var setting, fix string
	switch {
	case c.vars["autocommit"] == "OFF":
		setting, fix = "autocommit is off", "add autocommit=1 to the DSN of the pool for locks"
	case c.vars["completion_type"] == "CHAIN":
		setting, fix = "completion_type is CHAIN", "add completion_type=NO_CHAIN to the DSN of the pool for locks"
	case c.vars["log_bin"] == "ON" && c.vars["binlog_format"] == "STATEMENT":
		setting, fix = "binlog_format is STATEMENT", "binlog_format = ROW or MIXED"
	default:
		c.ok(checkSession, "each statement takes one round trip")
		return
	}
	c.Addf(checkSession, driver.SeverityWarning, fix, "%s: locks work, but each statement takes up to five round trips", setting)
}
