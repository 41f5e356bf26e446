package mysqllock

import (
	"context"
	"database/sql"
	"fmt"
	"reflect"
	"strings"

	"github.com/go-dlm/dlm/internal/backend/storeerr"
)

// statement is SQL text with a gap for one more condition of its WHERE clause.
type statement struct {
	head, tail string
	write      bool
	// server, if not empty, is the server_id without which the statement matches no row.
	server string
}

// A statement must not run as it is under these conditions. They can change at any time,
// and differ between connections, so each statement tests them itself.
const (
	// isReadOnly is needed because the server does not enforce read_only for administrators.
	isReadOnly = "(CONCAT(@@read_only) NOT IN ('0', 'OFF') OR @@innodb_read_only)"
	// Under these two, the statement can be part of a transaction that nobody commits.
	isManualCommit = "@@autocommit = 0"
	isChained      = "@@completion_type = 'CHAIN'"
	// isStatementLog means that replicas would evaluate these conditions again, and fail.
	isStatementLog = "(@@log_bin AND @@binlog_format = 'STATEMENT')"
)

// failIf is true, or else overflows. Unlike a condition that is false, the error differs
// from a conflict. The server raises it before it touches a row, in every sql_mode.
func failIf(conditions ...string) string {
	return "~0 + (" + strings.Join(conditions, " OR ") + ") > 0"
}

// guard has the conditions for one kind of server.
type guard struct {
	isStatementLog, failIfAny string
	mariaDB                   bool
}

func newGuard(v variables) *guard {
	g := &guard{isStatementLog: isStatementLog, mariaDB: v.mariaDB()}
	if v["binlog_format"] == "" { // MySQL has deprecated it
		g.isStatementLog = "FALSE"
	}
	g.failIfAny = failIf(isReadOnly, isManualCommit, isChained, g.isStatementLog)
	return g
}

// run runs a statement as a transaction of its own on a writable server. With
// default settings that takes one round trip.
func (g *guard) run(ctx context.Context, c *sql.Conn, st statement) (result, error) {
	if g.mariaDB && st.write {
		// MariaDB reports success for a commit whose wait for a semi-synchronous replica was
		// killed. A statement after it fails instead.
		st.head, st.tail = "BEGIN NOT ATOMIC "+st.head, st.tail+"; DO 0; END"
	}
	onServer := ""
	if st.server != "" {
		onServer = " AND @@server_id = " + st.server
	}
	if !inTransaction(c) {
		r, err := execute(ctx, c, st.head+g.failIfAny+onServer+st.tail, st.write)
		if errorNumber(err) != erOutOfRange {
			return r, err
		}
	}
	row, err := queryRow(ctx, c, "SELECT "+strings.Join([]string{isReadOnly, isManualCommit, isChained, g.isStatementLog, "@@server_id"}, ", ")+" LIMIT 1"+toPrimary)
	if err != nil {
		return result{}, storeerr.NotApplied(classify(ctx, err))
	}
	readOnly, manualCommit, chained, statementLog := row[0] == "1", row[1] == "1", row[2] == "1", row[3] == "1"
	switch {
	case readOnly:
		return result{}, readOnlyError(nil)
	case st.server != "" && st.server != row[4]:
		return result{}, nil
	case manualCommit, chained:
		// Like a new transaction, this commits what the last user of the connection left.
		prepare := "COMMIT AND NO CHAIN NO RELEASE"
		if manualCommit {
			prepare = "SET autocommit = 1"
			defer func() {
				if _, err := c.ExecContext(ctx, "SET autocommit = 0"); err != nil {
					discard(c)
				}
			}()
		}
		if _, err := c.ExecContext(ctx, prepare); err != nil {
			return result{}, storeerr.NotApplied(classify(ctx, err))
		}
	case inTransaction(c):
		return result{}, storeerr.NotApplied(fmt.Errorf("%s: the pool has a connection with an open transaction; "+
			"begin transactions with DB.BeginTx, not with a BEGIN statement", pkg))
	}
	condition := failIf(isReadOnly, isManualCommit, g.isStatementLog) + onServer
	if statementLog {
		condition = "TRUE"
	}
	r, err := execute(ctx, c, st.head+condition+st.tail, st.write)
	if errorNumber(err) == erOutOfRange { // a proxy has sent it to another server
		err = readOnlyError(nil)
	}
	return r, err
}

// inTransaction reads the server's status flag, which MySQL does not offer in SQL and the
// driver does not export. It is false for a driver with a wrapper.
func inTransaction(c *sql.Conn) (open bool) {
	_ = c.Raw(func(conn any) error { // the next statement reports a closed connection
		if v := reflect.Indirect(reflect.ValueOf(conn)); v.Kind() == reflect.Struct && v.Type().PkgPath() == "github.com/go-sql-driver/mysql" {
			status := v.FieldByName("status")
			open = status.CanUint() && status.Uint()&1 != 0
		}
		return nil
	})
	return open
}
