package fence_test

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"net/url"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/go-dlm/dlm/fence"
	"github.com/go-dlm/dlm/fence/pgxfence"
	"github.com/go-dlm/dlm/tests/servers"
)

// mixed has a database/sql guard and a pgx guard on one table.
type mixed struct {
	*database
	url  string
	pool *pgxpool.Pool
	std  *fence.SQL
	pgx  *pgxfence.Guard
}

func pgxSuite(t *testing.T, d *database, s *servers.Postgres) {
	m := &mixed{database: d, url: s.URL("postgres")}
	opts := &fence.SQLOptions{Table: "public." + newTable("fence_")}
	var errs [3]error
	m.pool, errs[0] = pgxpool.New(t.Context(), m.url)
	m.std, errs[1] = fence.NewSQL(fence.PostgreSQL, opts)
	m.pgx, errs[2] = pgxfence.New(opts)
	if err := errors.Join(errs[:]...); err != nil {
		t.Fatal(err)
	}
	defer m.pool.Close()
	d.exec(t, m.pgx.Schema())

	t.Run("Alternating", m.alternating)
	t.Run("Atomic", m.atomic)
	t.Run("Blocking", m.blocking)
	t.Run("OldSnapshot", m.oldSnapshot)
	if n := m.pool.Stat().AcquiredConns(); n != 0 {
		t.Errorf("%d connections were not returned to the pool", n)
	}
}

func noWrite(pgx.Tx) error { return nil }

// Each guard sees the other's records, in every query mode of pgx. The name has
// bytes that a text encoding of bytea would change.
func (m *mixed) alternating(t *testing.T) {
	ctx := t.Context()
	for _, mode := range []string{"cache_statement", "cache_describe", "describe_exec", "exec", "simple_protocol"} {
		conn, err := pgx.Connect(ctx, withParam(t, m.url, "default_query_exec_mode", mode))
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = conn.Close(context.Background()) })
		for _, c := range runs {
			for first := range 2 {
				resource := fmt.Sprintf("\\x41'ä\x00 %s %s %d", mode, c.name, first)
				var highest int64
				for i, token := range c.tokens {
					if (first+i)%2 == 0 {
						err = m.pgx.Do(ctx, conn, resource, token, noWrite)
					} else {
						err = m.write(ctx, m.std, sql.LevelDefault, resource, token, nil)
					}
					if c.refused[i] {
						isStale(t, err, fence.StaleError{Resource: resource, Token: token, Highest: highest})
					} else if err != nil {
						t.Errorf("%q: token %d: %v", resource, token, err)
					}
					highest = max(highest, token)
				}
			}
		}
	}
}

func withParam(t *testing.T, address, name, value string) string {
	t.Helper()
	u, err := url.Parse(address)
	if err != nil {
		t.Fatal(err)
	}
	query := u.Query()
	query.Set(name, value)
	u.RawQuery = query.Encode()
	return u.String()
}

// The token and the data are committed together or not at all.
func (m *mixed) atomic(t *testing.T) {
	ctx, table := t.Context(), newTable("journal_")
	m.exec(t, "CREATE TABLE "+table+" (token bigint)")
	errWork := errors.New("work failed")
	for _, step := range []struct {
		token       int64
		fnErr, want error
	}{
		{5, nil, nil},
		{9, errWork, errWork},
		{6, nil, nil}, // 9 was rolled back
		{5, nil, fence.ErrStale},
	} {
		err := m.pgx.Do(ctx, m.pool, table, step.token, func(tx pgx.Tx) error {
			_, err := tx.Exec(ctx, "INSERT INTO "+table+" VALUES ($1)", step.token)
			return errors.Join(err, step.fnErr)
		})
		if !errors.Is(err, step.want) {
			t.Errorf("token %d: got %v, want %v", step.token, err, step.want)
		}
	}
	var written string
	err := m.pool.QueryRow(ctx, "SELECT array_agg(token ORDER BY token)::text FROM "+table).Scan(&written)
	if err != nil || written != "{5,6}" {
		t.Errorf("written: %s, %v; want {5,6}", written, err)
	}
}

// An open transaction of either driver blocks the other driver's check.
func (m *mixed) blocking(t *testing.T) {
	type write func(resource string, token int64, inside func()) error
	viaPgx := func(resource string, token int64, inside func()) error {
		return m.pgx.Do(t.Context(), m.pool, resource, token, func(pgx.Tx) error { inside(); return nil })
	}
	viaSQL := func(resource string, token int64, inside func()) error {
		return m.write(t.Context(), m.std, sql.LevelDefault, resource, token, func(*sql.Tx) error { inside(); return nil })
	}
	for name, pair := range map[string][2]write{"pgx first": {viaPgx, viaSQL}, "database/sql first": {viaSQL, viaPgx}} {
		for token, want := range map[int64]error{4: fence.ErrStale, 6: nil} {
			resource := fmt.Sprint(name, token)
			second := make(chan error, 1)
			err := pair[0](resource, 5, func() {
				go func() { second <- pair[1](resource, token, func() {}) }()
				m.awaitBlocked(t, second)
			})
			if err != nil {
				t.Fatal(err)
			}
			if err := <-second; !errors.Is(err, want) {
				t.Errorf("%s, token %d after 5: got %v, want %v", name, token, err, want)
			}
		}
	}
}

// A transaction whose snapshot is older than the later holder's write is not accepted.
func (m *mixed) oldSnapshot(t *testing.T) {
	ctx := t.Context()
	for _, level := range []pgx.TxIsoLevel{pgx.ReadCommitted, pgx.RepeatableRead, pgx.Serializable} {
		resource := string(level)
		err := pgx.BeginTxFunc(ctx, m.pool, pgx.TxOptions{IsoLevel: level}, func(tx pgx.Tx) error {
			if _, err := tx.Exec(ctx, "SELECT 1"); err != nil {
				return err
			}
			if err := m.write(ctx, m.std, sql.LevelDefault, resource, 6, nil); err != nil {
				t.Error(err)
			}
			return m.pgx.Check(ctx, tx, resource, 5)
		})
		if level == pgx.ReadCommitted {
			isStale(t, err, fence.StaleError{Resource: resource, Token: 5, Highest: 6})
		} else if e, ok := errors.AsType[*pgconn.PgError](err); !ok || e.Code != "40001" {
			t.Errorf("%s: got %v, want a serialization failure", level, err)
		}
	}
}
