package fence_test

import (
	"context"
	"database/sql"
	"errors"
	"strings"
	"testing"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/fence"
)

// What the statements do is tested on real databases, in tests/fence. Here it is
// about what needs none.

func TestNewSQL(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name    string
		dialect fence.Dialect
		table   string
		want    string // part of the schema, or "" if it is refused
	}{
		{"default", fence.PostgreSQL, "", `"dlm_fence" (`},
		{"a reserved word", fence.SQLite, "order", `"order" (`},
		{"with a schema", fence.PostgreSQL, "app.fence_2", `"app"."fence_2" (`},
		{"the longest name", fence.PostgreSQL, strings.Repeat("x", 63), strings.Repeat("x", 63)},
		{"no dialect", 0, "", ""},
		{"unknown dialect", 99, "", ""},
		{"too long", fence.PostgreSQL, strings.Repeat("x", 64), ""},
		{"capital letters", fence.PostgreSQL, "Fence", ""},
		{"a quote", fence.PostgreSQL, `f"`, ""},
		{"a space", fence.SQLite, "f x", ""},
		{"a digit first", fence.SQLite, "1f", ""},
		{"two dots", fence.SQLite, "a.b.c", ""},
		{"a dot at the end", fence.SQLite, "a.", ""},
		{"a newline at the end", fence.SQLite, "a\n", ""},
	} {
		g, err := fence.NewSQL(c.dialect, &fence.SQLOptions{Table: c.table})
		if c.want == "" {
			if !errors.Is(err, dlm.ErrInvalid) {
				t.Errorf("%s: %v", c.name, err)
			}
		} else if err != nil || !strings.Contains(g.Schema(), c.want) {
			t.Errorf("%s: %v", c.name, err)
		}
	}
}

func TestDialectString(t *testing.T) {
	t.Parallel()
	for dialect, want := range map[fence.Dialect]string{
		fence.PostgreSQL: "PostgreSQL", fence.SQLite: "SQLite", fence.MySQL: "MySQL", 0: "Dialect(0)",
	} {
		if got := dialect.String(); got != want {
			t.Errorf("%s, want %s", got, want)
		}
	}
}

// noTx fails the test if it is used.
type noTx struct {
	fence.Tx
	t *testing.T
}

func (n noTx) ExecContext(context.Context, string, ...any) (sql.Result, error) {
	n.t.Error("the database was asked")
	return nil, errors.ErrUnsupported
}

func TestSQLInvalid(t *testing.T) {
	t.Parallel()
	g, err := fence.NewSQL(fence.PostgreSQL, nil)
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range invalids {
		if err := g.Check(t.Context(), noTx{t: t}, c.resource, c.token); !errors.Is(err, dlm.ErrInvalid) {
			t.Errorf("%s: %v", c.name, err)
		}
		if _, _, err := g.Statement(c.resource, c.token); !errors.Is(err, dlm.ErrInvalid) {
			t.Errorf("%s: %v", c.name, err)
		}
	}
	//lint:ignore SA1012 nil is what is tested
	if err := g.Check(nil, noTx{t: t}, "r", 1); !errors.Is(err, dlm.ErrInvalid) {
		t.Errorf("no context: %v", err)
	}
	if err := g.Check(t.Context(), nil, "r", 1); !errors.Is(err, dlm.ErrInvalid) {
		t.Errorf("no transaction: %v", err)
	}
}

// stubExecutor returns fixed results.
type stubExecutor struct {
	rows, highest     int64
	execErr, queryErr error
}

func (s stubExecutor) Exec(context.Context, string, ...any) (int64, error) { return s.rows, s.execErr }

func (s stubExecutor) QueryInt64(_ context.Context, query string, _ ...any) (int64, error) {
	if strings.Contains(query, "advisory") {
		return 1, nil // no other transaction has the turn
	}
	return s.highest, s.queryErr
}

func TestCheckWith(t *testing.T) {
	t.Parallel()
	errDown := errors.New("database down")
	for _, tt := range []struct {
		name    string
		dialect fence.Dialect
		tx      fence.Executor
		want    error
		highest int64
	}{
		{"no transaction", fence.PostgreSQL, nil, dlm.ErrInvalid, 0},
		{"accepted", fence.PostgreSQL, stubExecutor{rows: 1}, nil, 0},
		{"stale", fence.PostgreSQL, stubExecutor{highest: 6}, fence.ErrStale, 6},
		{"stale, lookup fails", fence.SQLite, stubExecutor{queryErr: errDown}, fence.ErrStale, 0},
		{"statement fails", fence.PostgreSQL, stubExecutor{rows: 1, execErr: errDown}, errDown, 0},
		{"MySQL, same token", fence.MySQL, stubExecutor{highest: 5}, nil, 0},
		{"MySQL, stale", fence.MySQL, stubExecutor{rows: 1, highest: 6}, fence.ErrStale, 6},
		{"MySQL, lookup fails", fence.MySQL, stubExecutor{rows: 1, queryErr: errDown}, errDown, 0},
	} {
		t.Run(tt.name, func(t *testing.T) {
			g, err := fence.NewSQL(tt.dialect, nil)
			if err != nil {
				t.Fatal(err)
			}
			err = g.CheckWith(t.Context(), tt.tx, "r", 5)
			if errors.Is(tt.want, fence.ErrStale) {
				isStale(t, err, fence.StaleError{Resource: "r", Token: 5, Highest: tt.highest})
			} else if !errors.Is(err, tt.want) {
				t.Errorf("got %v, want %v", err, tt.want)
			}
		})
	}
}

// Guards of all releases share the table, so its definition must not change.
func TestSchemaIsStable(t *testing.T) {
	t.Parallel()
	for dialect, want := range map[fence.Dialect]string{
		fence.PostgreSQL: `"dlm_fence" (resource bytea PRIMARY KEY, token bigint NOT NULL)`,
		fence.SQLite:     `"dlm_fence" (resource BLOB PRIMARY KEY, token INTEGER NOT NULL) WITHOUT ROWID`,
		fence.MySQL:      "`dlm_fence` (resource VARBINARY(512) NOT NULL PRIMARY KEY, token BIGINT NOT NULL) ENGINE=InnoDB",
	} {
		g, err := fence.NewSQL(dialect, nil)
		if err != nil {
			t.Fatal(err)
		}
		if got := g.Schema(); got != "CREATE TABLE IF NOT EXISTS "+want {
			t.Errorf("%v: %s", dialect, got)
		}
	}
}

func TestStatementMySQL(t *testing.T) {
	t.Parallel()
	g, err := fence.NewSQL(fence.MySQL, nil)
	if err != nil {
		t.Fatal(err)
	}
	if _, _, err := g.Statement("r", 1); !errors.Is(err, errors.ErrUnsupported) {
		t.Errorf("%v, want %v", err, errors.ErrUnsupported)
	}
}

func TestAffected(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		rows int64
		want error
	}{
		{1, nil},
		{2, nil},
		{0, fence.ErrStale},
		{-1, errors.ErrUnsupported},
	} {
		if err := fence.Affected("r", 5, c.rows); !errors.Is(err, c.want) {
			t.Errorf("%d rows: %v, want %v", c.rows, err, c.want)
		}
	}
	isStale(t, fence.Affected("r", 5, 0), fence.StaleError{Resource: "r", Token: 5})
}
