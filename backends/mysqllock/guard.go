package mysqllock

import (
	"context"
	"database/sql"
	"slices"
	"strings"

	"github.com/go-dlm/dlm/internal/mysqlurl"
)

// statement is SQL text with a gap for one more condition of its WHERE clause.
type statement struct {
	head, tail string // with lockTable for the table's name
	write      bool
	// fromDual means that the condition is evaluated even if the table has no matching row.
	fromDual bool
	// skipsLocked means that a replica could come to another result if it ran the statement.
	skipsLocked bool
	// server, if not empty, is the server_id without which the statement matches no row.
	server string
}

// lockTable stands for the name of the table, which is unknown before the first call.
const lockTable = "{table}"

// A statement must not run as it is under these conditions. They can change at any time,
// and differ between connections, so each statement tests them itself.
const (
	isReadOnly = mysqlurl.IsReadOnly
	// Under these two, the statement can be part of a transaction that nobody commits.
	isManualCommit = "@@autocommit = 0"
	isChained      = "@@completion_type = 'CHAIN'"
	// isStatementLog means that replicas would evaluate these conditions again, and fail.
	isStatementLog = "(@@log_bin AND @@binlog_format = 'STATEMENT')"
)

// A temporary table hides the table of the same name from its session.
const (
	// notTemporary is true, but MySQL refuses a statement that names a temporary table twice.
	notTemporary = " AND (TRUE OR EXISTS (SELECT 1 FROM (SELECT 1 FROM " + lockTable + " LIMIT 0) AS again))"
	// MariaDB allows that, and tells only whether the session has created any temporary table.
	hasTemporaryTables = "(SELECT VARIABLE_VALUE FROM information_schema.SESSION_STATUS " +
		"WHERE VARIABLE_NAME = 'COM_CREATE_TEMPORARY_TABLE' LIMIT 1) <> '0'"
)

// failIf is true, or else overflows. Unlike a condition that is false, the error differs
// from a conflict. The server raises it before it touches a row, in every sql_mode.
func failIf(conditions ...string) string {
	return "~0 + (" + strings.Join(conditions, " OR ") + ") > 0"
}

// guard has the conditions for one table on one kind of server.
type guard struct {
	table     table
	server    string // the server_id at the verification
	mariaDB   bool
	overrides []override
	// These are FALSE, or empty, where they do not apply.
	isStatementLog, mayBeHidden, notHidden string
	// isPlain fails unless the statement can run as it is.
	isPlain string
}

// newGuard leaves out the search for temporary tables unless the application shares the pool.
func newGuard(t table, v variables, shared bool) *guard {
	g := &guard{table: t, server: v["server_id"], mariaDB: v.mariaDB(), isStatementLog: isStatementLog, mayBeHidden: "FALSE"}
	if v["binlog_format"] == "" { // MySQL has deprecated it
		g.isStatementLog = "FALSE"
	}
	g.overrides = []override{autocommit, binaryLog} // the log can be changed only outside a transaction
	if g.mariaDB {
		g.overrides = append(g.overrides, replication, ownServerID)
	}
	g.overrides = append(g.overrides, t.overrides()...)
	switch {
	case shared && g.mariaDB:
		g.mayBeHidden = hasTemporaryTables
	case shared:
		g.notHidden = notTemporary
	}
	unusual := []string{isReadOnly, isChained, g.isStatementLog}
	for _, o := range g.overrides {
		unusual = append(unusual, o.isNeeded)
	}
	g.isPlain = failIf(unusual...) + g.notHidden
	return g
}

// run runs a statement as a transaction of its own on a writable server. With
// default settings that takes one round trip.
func (g *guard) run(ctx context.Context, c *sql.Conn, st statement) (result, error) {
	if !inTransaction(c) {
		r, err := execute(ctx, c, g.plainText(st), st.write)
		if !mayBlameSession(err) {
			return r, err
		}
	}
	return g.runUnusual(ctx, c, st)
}

// runUnusual finds out what is special about the session, and adapts it or the statement.
func (g *guard) runUnusual(ctx context.Context, c *sql.Conn, st statement) (r result, err error) {
	row, changes, err := readSession(ctx, c, g.overrides, isReadOnly, isChained, g.isStatementLog, g.mayBeHidden, serverID, nowMicros)
	if err != nil {
		return r, err
	}
	readOnly, chained, statementLog, mayBeHidden := row[0] == "1", row[1] == "1", row[2] == "1", row[3] == "1"
	server, now := row[4], row[5]
	switch {
	case readOnly:
		return r, readOnlyError(nil)
	case statementLog && st.skipsLocked:
		return r, errAlone
	case st.server != "" && st.server != server:
		return r, nil
	case slices.ContainsFunc(changes, func(c change) bool { return c.override == autocommit }): // that ends the transaction
	case chained:
		// Like a new transaction, this commits what the last user of the connection left.
		if _, err := c.ExecContext(ctx, "COMMIT AND NO CHAIN NO RELEASE"); err != nil {
			return r, notRun(ctx, err)
		}
	case inTransaction(c):
		return r, errOpenTransaction
	}
	condition := failIf(isReadOnly, isManualCommit, g.isStatementLog) + st.onServer()
	if statementLog { // a replica must come to the same result
		condition = "TRUE"
		st.head = strings.ReplaceAll(st.head, nowMicros, now)
	}
	err = withChanges(ctx, c, changes, func() (err error) {
		if mayBeHidden {
			if err := g.table.refuseTemporary(ctx, c); err != nil {
				return notRun(ctx, err)
			}
		}
		r, err = execute(ctx, c, g.text("", st, condition+g.notHidden), st.write)
		return err
	})
	if errorNumber(err) == erOutOfRange { // a proxy has sent it to another server
		err = readOnlyError(nil)
	}
	return r, err
}

func (st statement) onServer() string {
	if st.server == "" {
		return ""
	}
	return " AND " + serverID + " = " + st.server
}

// plainText returns a statement that fails on an unusual session.
func (g *guard) plainText(st statement) string {
	condition := g.isPlain + st.onServer()
	switch {
	case g.mayBeHidden == "FALSE":
		return g.text("", st, condition)
	case st.fromDual:
		return g.text("", st, condition+" AND "+failIf(g.mayBeHidden))
	}
	// The server would evaluate a subquery only for a row that matches.
	return g.text("IF "+g.mayBeHidden+" THEN SIGNAL SQLSTATE '22003' SET MYSQL_ERRNO = 1690; END IF; ", st, condition)
}

// text completes a statement. A prologue needs MariaDB.
func (g *guard) text(prologue string, st statement, condition string) string {
	text := prologue + strings.ReplaceAll(st.head+condition+st.tail, lockTable, g.table.String())
	if prologue != "" || g.mariaDB && st.write {
		// MariaDB reports success for a commit whose wait for a semi-synchronous replica was
		// killed. A statement after it fails instead.
		text = "BEGIN NOT ATOMIC " + text + "; DO 0; END"
	}
	return text
}
