package fence_test

import (
	"database/sql"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/go-dlm/dlm/fence"
	"github.com/go-dlm/dlm/fence/pgxfence"
	"github.com/go-dlm/dlm/tests/servers"
)

// Tokens that differ in both halves, in opposite directions.
const (
	oldToken = 7<<32 | 0xffff_fff0
	newToken = 8<<32 | 1
)

// fencedWrite checks a token for the resource "r", calls inside with a function that runs
// statements in the transaction, and commits.
type fencedWrite func(token int64, inside func(exec func(string) error) error) error

func writeNothing(func(string) error) error { return nil }

func pgxWriter(t *testing.T, url string, opts *fence.SQLOptions) fencedWrite {
	t.Helper()
	pool, poolErr := pgxpool.New(t.Context(), url)
	g, err := pgxfence.New(opts)
	if err := errors.Join(poolErr, err); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(pool.Close)
	return func(token int64, inside func(func(string) error) error) error {
		return g.Do(t.Context(), pool, "r", token, func(tx pgx.Tx) error {
			return inside(func(query string) error { _, err := tx.Exec(t.Context(), query); return err })
		})
	}
}

func (d *database) writer(t *testing.T, opts *fence.SQLOptions) fencedWrite {
	t.Helper()
	g, err := fence.NewSQL(d.dialect, opts)
	if err != nil {
		t.Fatal(err)
	}
	d.exec(t, g.Schema())
	return func(token int64, inside func(func(string) error) error) error {
		return d.write(t.Context(), g, sql.LevelDefault, "r", token, func(tx *sql.Tx) error {
			return inside(func(query string) error { _, err := tx.ExecContext(t.Context(), query); return err })
		})
	}
}

// overlap makes the second write while the first one is paused in its transaction.
func overlap(first fencedWrite, firstToken int64, second fencedWrite, secondToken int64) (firstErr, secondErr error) {
	secondErr = errors.New("the first check has failed")
	firstErr = first(firstToken, func(func(string) error) error {
		secondErr = second(secondToken, writeNothing)
		return nil
	})
	return firstErr, secondErr
}

func TestPausedTransactionPostgreSQL(t *testing.T) {
	t.Parallel()
	d, s := postgres(t)
	url := s.URL("postgres")
	pooled := servers.StartPgBouncer(t, s, "transaction", 4).URL("postgres") + "&default_query_exec_mode=exec"
	s.MustDo("postgres", "CREATE ROLE app LOGIN; CREATE ROLE other LOGIN; ALTER DEFAULT PRIVILEGES GRANT ALL ON TABLES TO app, other")
	app, other := s.URLFor("app", "", "postgres"), s.URLFor("other", "", "postgres")
	quick := fence.SQLOptions{Grace: 10 * time.Millisecond}
	impatient := fence.SQLOptions{Grace: 10 * time.Millisecond, MaxWait: 3 * time.Second}
	for _, c := range []struct {
		name          string
		first, second string // URLs; empty for database/sql
		opts          fence.SQLOptions
		token         int64
		ended         bool
	}{
		{"defaults", app, app, fence.SQLOptions{}, newToken, true},
		{"database/sql", "", "", quick, newToken, true},
		{"mixed drivers", "", url, quick, oldToken + 1, true},
		{"simple protocol", url, url + "&default_query_exec_mode=simple_protocol", quick, newToken, true},
		{"serializable", url, url + "&default_transaction_isolation=serializable", quick, newToken, true},
		{"PgBouncer", pooled, pooled, quick, newToken, true},
		{"short lock_timeout", url, url + "&lock_timeout=4s", fence.SQLOptions{Grace: time.Hour}, newToken, true},
		{"short statement_timeout", url, url + "&statement_timeout=8s", fence.SQLOptions{Grace: time.Hour}, newToken, true},
		{"same token", url, url, impatient, oldToken, false},
		{"lower token", url, url, impatient, oldToken - 1, false},
		{"another role", app, other, impatient, newToken, false},
		{"no grace", url, url, fence.SQLOptions{Grace: -1, MaxWait: impatient.MaxWait}, newToken, false},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			c.opts.Table = newTable("fence_")
			patient := c.opts
			patient.MaxWait = 0
			first, second := d.writer(t, &patient), d.writer(t, &c.opts)
			if c.first != "" {
				first = pgxWriter(t, c.first, &patient)
			}
			if c.second != "" {
				second = pgxWriter(t, c.second, &c.opts)
			}
			firstErr, secondErr := overlap(first, oldToken, second, c.token)
			if c.ended && (firstErr == nil || secondErr != nil) {
				t.Errorf("the paused holder got %v, and the next one %v; want an error and success", firstErr, secondErr)
			}
			if !c.ended && (firstErr != nil || !errors.Is(secondErr, fence.ErrBlocked)) {
				t.Errorf("the slow holder got %v, and the other one %v; want success and ErrBlocked", firstErr, secondErr)
			}
		})
	}

	t.Run("another table", func(t *testing.T) {
		t.Parallel()
		s.MustDo("postgres", "CREATE SCHEMA a; CREATE SCHEMA b")
		d.writer(t, &fence.SQLOptions{Table: "a.dlm_fence"})
		d.writer(t, &fence.SQLOptions{Table: "b.dlm_fence"})
		a, b := pgxWriter(t, url+"&search_path=a", &quick), pgxWriter(t, url+"&search_path=b", &quick)
		if err := errors.Join(overlap(a, oldToken, b, newToken)); err != nil {
			t.Error(err)
		}
	})

	t.Run("the wait leaves lock_timeout as it was", func(t *testing.T) {
		t.Parallel()
		opts := &fence.SQLOptions{Table: newTable("fence_"), Grace: time.Hour}
		first, second := d.writer(t, opts), pgxWriter(t, url+"&lock_timeout=7min&application_name=second", opts)
		done := make(chan error, 1)
		err := first(oldToken, func(func(string) error) error {
			go func() {
				done <- second(newToken, func(exec func(string) error) error {
					return exec("SELECT 1 / (current_setting('lock_timeout') = '7min')::int")
				})
			}()
			servers.Until(t, "the second check waits", func() bool {
				return len(s.MustDo("postgres", "SELECT 1 FROM pg_stat_activity WHERE application_name = 'second' AND wait_event_type = 'Lock'")) > 0
			})
			return nil
		})
		if err := errors.Join(err, <-done); err != nil {
			t.Error(err)
		}
	})

	t.Run("many resources take few locks", func(t *testing.T) {
		t.Parallel()
		g := d.guard(t)
		err := d.write(t.Context(), g, sql.LevelDefault, "r", 1, func(tx *sql.Tx) error {
			for i := range 100 {
				if err := g.Check(t.Context(), tx, fmt.Sprint(i), 1); err != nil {
					return err
				}
			}
			var locks int
			err := tx.QueryRowContext(t.Context(), "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid()").Scan(&locks)
			if locks != 3*16 {
				t.Errorf("the transaction has %d advisory locks, want 48", locks)
			}
			return err
		})
		if err != nil {
			t.Error(err)
		}
	})
}

// The check gives up, unless the DSN has the setting that the documentation names.
func TestPausedTransactionMySQL(t *testing.T) {
	t.Parallel()
	for setting, start := range map[string]func(servers.TB, ...string) *servers.MySQL{
		"idle_write_transaction_timeout=5": servers.StartMariaDB, "wait_timeout=5": servers.StartMySQL,
	} {
		t.Run(setting, func(t *testing.T) {
			t.Parallel()
			s := start(t)
			d := mariaDB(t, s)
			firstErr, secondErr := overlap(d.writer(t, nil), oldToken, d.writer(t, &fence.SQLOptions{MaxWait: time.Second}), newToken)
			if firstErr != nil || !errors.Is(secondErr, fence.ErrBlocked) {
				t.Errorf("the slow holder got %v, and the next one %v; want success and ErrBlocked", firstErr, secondErr)
			}
			firstErr, secondErr = overlap(mariaDB(t, s, setting).writer(t, nil), oldToken, d.writer(t, nil), newToken)
			if firstErr == nil || secondErr != nil {
				t.Errorf("the paused holder got %v, and the next one %v; want an error and success", firstErr, secondErr)
			}
		})
	}
}

// SQLite's busy_timeout ends the wait.
func TestPausedTransactionSQLite(t *testing.T) {
	t.Parallel()
	d := sqliteFile(t)
	d.db = openDB(t, "sqlite", "file:"+t.TempDir()+"/data.db?_pragma=busy_timeout(100)")
	write := d.writer(t, nil)
	firstErr, secondErr := overlap(write, oldToken, write, newToken)
	if firstErr != nil || !d.again(secondErr) {
		t.Errorf("the slow holder got %v, and the next one %v; want success and SQLITE_BUSY", firstErr, secondErr)
	}
}
