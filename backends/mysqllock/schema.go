package mysqllock

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/go-dlm/dlm/internal/backend/storeerr"
	"github.com/go-dlm/dlm/internal/mysqlurl"
)

// SchemaVersion is the version of the table that this package uses.
const SchemaVersion = 1

// commentPrefix is followed by the version in the table's comment, which is created with
// the table and survives TRUNCATE.
const commentPrefix = "dlm schema "

// columns are compared as bytes, and are wide enough that nothing is ever truncated.
var columns = []struct {
	name, kind string
	key        bool
}{
	{"prefix", "varbinary(128)", true},
	{"lock_key", "varbinary(512)", true},
	{"version", "varbinary(32)", false},
	{"data", "mediumblob", false},
	{"written", "datetime(6)", false},
}

// SchemaSQL returns the statement that creates the table if it is missing.
func SchemaSQL(opts *Options) (string, error) {
	o, err := opts.withDefaults()
	if err != nil {
		return "", err
	}
	return createStatement(o.quotedTable()) + ";\n", nil
}

func createStatement(quotedTable string) string {
	var b strings.Builder
	fmt.Fprintf(&b, "CREATE TABLE IF NOT EXISTS %s (\n", quotedTable)
	for _, c := range columns {
		fmt.Fprintf(&b, "  %s %s NOT NULL,\n", c.name, strings.ToUpper(c.kind))
	}
	fmt.Fprintf(&b, "  PRIMARY KEY (prefix, lock_key)\n) ENGINE = InnoDB COMMENT = '%s%d'", commentPrefix, SchemaVersion)
	return b.String()
}

// GrantSQL returns the statement that lets an account use locks. The account is USER or
// USER@HOST, and must exist.
func GrantSQL(account string, opts *Options) (string, error) {
	o, err := opts.withDefaults()
	if err != nil {
		return "", err
	}
	text, err := o.grantStatement(account)
	if err != nil {
		return "", err
	}
	return text + ";\n", nil
}

func (o *Options) grantStatement(account string) (string, error) {
	return grantOn(o.quotedTable(), "SELECT, INSERT, UPDATE, DELETE", account)
}

func grantOn(quotedTable, privileges, account string) (string, error) {
	text, err := mysqlurl.Grant(quotedTable, privileges, account)
	if err != nil {
		return "", pkg.Invalidf("%w", err)
	}
	return text, nil
}

// CreateSchema creates the table if it is missing, for which the account needs CREATE.
// Several clients may call it at once. It returns a [*ServerError] if a table of that name
// is not dlm's, or is newer. See also [GrantSQL].
func CreateSchema(ctx context.Context, db *sql.DB, opts *Options) error {
	s, err := newStore(db, opts)
	if err != nil {
		return err
	}
	return s.createSchema(ctx)
}

func (s *store) createSchema(ctx context.Context) error {
	t, _, err := s.verifyTable(ctx)
	if problemOf(err) != ProblemNoSchema {
		return err
	}
	if err := s.administer(ctx, createStatement(t.String()), "CREATE on the database", t.overrides()...); err != nil {
		return fmt.Errorf("creating the table: %w", err)
	}
	_, _, err = s.verifyTable(ctx)
	return err
}

// administer runs DDL, but not on a replica, where an administrator could.
func (s *store) administer(ctx context.Context, text, privilege string, overrides ...override) error {
	return s.withConn(ctx, func(ctx context.Context, c *sql.Conn) error {
		row, changes, err := readSession(ctx, c, append(overrides, binaryLog), isReadOnly)
		if err != nil {
			return err
		}
		if row[0] == "1" {
			return readOnlyError(nil)
		}
		err = withChanges(ctx, c, changes, func() error {
			_, err := c.ExecContext(ctx, text)
			return err
		})
		if problemOf(classify(ctx, err)) == ProblemPermission {
			return problem(ProblemPermission, err, "use an account that has %s", privilege)
		}
		return err
	})
}

// oracleTypes undoes MariaDB's sql_mode=ORACLE.
var oracleTypes = strings.NewReplacer("raw(", "varbinary(", "blob(16777215)", "mediumblob")

// verifyTable refuses a table that could lose a write, or confuse two keys. It returns the
// table's name and the server's variables as far as it has found them, also with an error.
func (s *store) verifyTable(ctx context.Context) (t table, vars variables, err error) {
	err = s.withConn(ctx, func(ctx context.Context, c *sql.Conn) (err error) {
		if t, err = s.locate(ctx, c); err != nil {
			return err
		}
		listing, changes, err := readSession(ctx, c, append(t.overrides(), allRows), t.listing())
		if err != nil {
			return err
		}
		return withChanges(ctx, c, changes, func() (err error) {
			if vars, err = readVariables(ctx, c); err != nil {
				return err
			}
			found, err := queryRows(ctx, c, "SHOW COLUMNS FROM "+t.String())
			if err == nil && listing[0] == "" { // another client may just have created the table
				listing, _, err = readSession(ctx, c, nil, t.listing())
			}
			if err != nil {
				return err
			}
			err = t.verify(listing[0], found)
			if err != nil && errors.Is(t.refuseTemporary(ctx, c), errTemporaryTable) {
				return errTemporaryTable
			}
			return err
		})
	})
	return t, vars, err
}

// listing is a subquery for the table's engine and comment.
func (t table) listing() string {
	return "(SELECT CONCAT_WS(' ', ENGINE, TABLE_COMMENT) FROM information_schema.TABLES " +
		"WHERE TABLE_SCHEMA = _utf8mb4 " + literal(t.database) + " AND TABLE_NAME = '" + t.name + "' LIMIT 1)"
}

// verify takes the table's listing, and the result of SHOW COLUMNS.
func (t table) verify(listing string, found [][]string) error {
	if listing == "" {
		return storeerr.NotApplied(fmt.Errorf("%s: information_schema does not list %s; a proxy may have asked a lagging replica", pkg, t))
	}
	engine, comment, _ := strings.Cut(listing, " ")
	number, ours := strings.CutPrefix(comment, commentPrefix)
	switch version, _ := strconv.Atoi(number); {
	case !ours || version < 1:
		return problem(ProblemWrongTable, nil, "%s is not dlm's, as its comment is not '%s%d'; choose another name "+
			"(table= in the URL, Options.Table in Go)", t, commentPrefix, SchemaVersion)
	case version > SchemaVersion:
		return problem(ProblemSchemaVersion, nil, "%s has version %d, but this program supports %d; upgrade dlm", t, version, SchemaVersion)
	case !strings.EqualFold(engine, "InnoDB"):
		return problem(ProblemWrongTable, nil, "%s uses the engine %s; run ALTER TABLE %[1]s ENGINE = InnoDB", t, engine)
	}
	for _, c := range columns {
		if !slices.ContainsFunc(found, func(row []string) bool {
			return row[0] == c.name && oracleTypes.Replace(row[1]) == c.kind && (row[3] == "PRI") == c.key
		}) {
			return t.changed("the column " + c.name + " is not " + strings.ToUpper(c.kind) + ", or the primary key differs")
		}
	}
	if len(found) != len(columns) {
		return t.changed("it has further columns")
	}
	return nil
}

func (t table) changed(how string) error {
	return problem(ProblemWrongTable, nil, "%s was changed: %s; restore the definition that `dlm schema print` shows", t, how)
}
