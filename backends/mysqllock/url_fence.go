package mysqllock

import (
	"context"
	"database/sql"
	"fmt"
	"strings"

	"github.com/go-dlm/dlm/internal/fencetable"
)

const createFenceSQL = "CREATE TABLE IF NOT EXISTS " + fencetable.Name + fencetable.MySQL

// explainFenceSQL needs the permissions and the columns that a guard needs.
const explainFenceSQL = "EXPLAIN INSERT INTO " + fencetable.Name + " (resource, token) VALUES ('', 1) " +
	"ON DUPLICATE KEY UPDATE token = GREATEST(token, 1)"

// safeFenceSQL counts 2 if the table is transactional, and has the right key and types.
const safeFenceSQL = `SELECT COUNT(*) FROM information_schema.COLUMNS
	WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = '` + fencetable.Name + `'
	AND (COLUMN_NAME, DATA_TYPE, COLUMN_KEY = 'PRI') IN (('resource', 'varbinary', 1), ('token', 'bigint', 0))
	AND EXISTS (SELECT 1 FROM information_schema.TABLES
		WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = '` + fencetable.Name + `' AND ENGINE = 'InnoDB') LIMIT 1`

// Fence implements fencetable.Host.
func (m *mysqlURL) Fence() fencetable.Table { return fenceTable{m} }

type fenceTable struct{ url *mysqlURL }

func fenceStatements(accounts []string) ([]string, error) {
	statements := []string{createFenceSQL}
	for _, account := range accounts {
		grant, err := grantOn(fencetable.Name, fencetable.Privileges, account)
		if err != nil {
			return nil, err
		}
		statements = append(statements, grant)
	}
	return statements, nil
}

func (fenceTable) SQL(accounts ...string) (string, error) {
	statements, err := fenceStatements(accounts)
	if err != nil {
		return "", err
	}
	return strings.Join(statements, ";\n\n") + ";\n", nil
}

func (t fenceTable) Apply(ctx context.Context, accounts ...string) error {
	statements, err := fenceStatements(accounts)
	if err != nil {
		return err
	}
	db := sql.OpenDB(t.url)
	defer db.Close()
	s, err := newStore(db, &t.url.opts)
	if err != nil {
		return err
	}
	// CREATE TABLE needs its privilege even if the table exists.
	if state, _ := t.Check(ctx); state == fencetable.Ready {
		statements = statements[1:]
	}
	for _, statement := range statements {
		if err := s.administer(ctx, statement, "CREATE and GRANT OPTION on the database"); err != nil {
			return fmt.Errorf("the table %s: %w", fencetable.Name, err)
		}
	}
	return nil
}

func (t fenceTable) Check(ctx context.Context) (fencetable.State, error) {
	db := sql.OpenDB(t.url)
	defer db.Close()
	_, err := db.ExecContext(ctx, explainFenceSQL)
	switch errorNumber(err) {
	case 1146: // no such table
		return fencetable.Missing, nil
	case 1142, 1143: // a command is denied on the table, or on a column
		return fencetable.MissingOrDenied, nil
	case 1054: // no such column
		return fencetable.Unsafe, nil
	}
	if err != nil {
		return 0, err
	}
	var columns int
	if err := db.QueryRowContext(ctx, safeFenceSQL).Scan(&columns); err != nil {
		return 0, err
	}
	if columns != 2 {
		return fencetable.Unsafe, nil
	}
	return fencetable.Ready, nil
}
