package mysqllock

import (
	"context"
	"database/sql"
	"strings"
	"unicode/utf8"
)

// table is the full name of the lock table. Every statement uses it, so that it reaches the
// same locks whichever database the application has selected on the connection.
type table struct{ database, name string }

// String quotes the name.
func (t table) String() string {
	return "`" + strings.ReplaceAll(t.database, "`", "``") + "`.`" + t.name + "`"
}

// overrides returns what a session needs to understand the name.
func (t table) overrides() []override {
	if utf8.RuneCountInString(t.database) == len(t.database) {
		return nil
	}
	return []override{utf8Names}
}

// locate finds the table's database. The first call that verifies the table fixes the result.
// The DSN counts before the session, which the application may have changed already.
func (s *store) locate(ctx context.Context, c *sql.Conn) (table, error) {
	if g := s.guard.Load(); g != nil {
		return g.table, nil
	}
	if database, name, ok := strings.Cut(s.opts.Table, "."); ok {
		return table{database, name}, nil
	}
	if database := configuredDatabase(c); database != "" {
		return table{database, s.opts.Table}, nil
	}
	row, err := queryRow(ctx, c, "SELECT CAST(DATABASE() AS BINARY) LIMIT 1"+toPrimary)
	if err != nil {
		return table{}, err
	}
	if row[0] == "" {
		return table{}, problem(ProblemDatabase, nil, "no database is selected; name one in the DSN, or set Options.Table to DATABASE.NAME")
	}
	return table{row[0], s.opts.Table}, nil
}

// refuseTemporary fails if the session has a temporary table that hides this one.
func (t table) refuseTemporary(ctx context.Context, c *sql.Conn) error {
	row, err := queryRow(ctx, c, "SHOW CREATE TABLE "+t.String())
	if err == nil && strings.HasPrefix(row[1], "CREATE TEMPORARY") {
		return errTemporaryTable
	}
	return err
}
