package mysqllock

import (
	"context"
	"database/sql"
	"slices"
	"strings"
)

// override is a session variable that the application may have changed on a shared pool, and
// that the backend sets for the duration of its own statements.
type override struct {
	variable string
	isNeeded string // a condition in SQL
	value    string
}

var (
	// Without autocommit, a statement is part of a transaction that nobody may commit. Like a
	// new transaction, turning it on commits what the last user of the connection left.
	autocommit = override{"autocommit", isManualCommit, "1"}
	// Under these, a commit waits for no replica, or never reaches one. The last two are MariaDB's.
	binaryLog   = override{"sql_log_bin", "(@@log_bin AND NOT @@sql_log_bin)", "1"}
	replication = override{"skip_replication", "@@skip_replication", "0"}
	ownServerID = override{"server_id", "@@server_id <> @@GLOBAL.server_id", "@@GLOBAL.server_id"}
	// SHOW has no LIMIT clause that would replace the session's limit.
	allRows = override{"sql_select_limit", "@@sql_select_limit < 10000", "10000"}
	// The name of a database has no notation that is independent of the character set.
	utf8Names = override{"character_set_client", "@@character_set_client NOT LIKE 'utf8%'", "utf8mb4"}
)

// change is an override that a session needs, and the value that it replaces.
type change struct {
	override
	old string
}

// readSession returns the values of some expressions, and the changes that the session
// needs. It takes one round trip.
func readSession(ctx context.Context, c *sql.Conn, overrides []override, expressions ...string) (values []string, changes []change, err error) {
	columns := slices.Clone(expressions)
	for _, o := range overrides {
		columns = append(columns, "CASE WHEN "+o.isNeeded+" THEN @@"+o.variable+" END")
	}
	row, err := queryRow(ctx, c, "SELECT "+strings.Join(columns, ", ")+" LIMIT 1"+toPrimary)
	if err != nil {
		return nil, nil, notRun(ctx, err)
	}
	for i, old := range row[len(expressions):] {
		if old != "" {
			changes = append(changes, change{overrides[i], old})
		}
	}
	return row[:len(expressions)], changes, nil
}

// withChanges makes the changes in order, calls use, and undoes them. It closes a connection
// whose settings it cannot put back.
func withChanges(ctx context.Context, c *sql.Conn, changes []change, use func() error) error {
	for _, change := range changes {
		defer func() {
			if _, err := c.ExecContext(ctx, "SET "+change.variable+" = "+change.old); err != nil {
				discard(c)
			}
		}()
		if _, err := c.ExecContext(ctx, "SET "+change.variable+" = "+change.value); err != nil {
			return notRun(ctx, err)
		}
	}
	return use()
}
