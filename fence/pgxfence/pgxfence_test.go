package pgxfence_test

import (
	"context"
	"errors"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/fence"
	"github.com/go-dlm/dlm/fence/pgxfence"
)

// The tests on a real PostgreSQL server are in tests/fence.

// stubTx reports a fixed result for the check's statement, and records how the
// transaction ended. Its other methods panic.
type stubTx struct {
	pgx.Tx
	tag   string
	err   error
	ended string
}

func (s *stubTx) Begin(context.Context) (pgx.Tx, error) { return s, nil }
func (s *stubTx) Commit(context.Context) error          { return s.end("commit") }
func (s *stubTx) Rollback(context.Context) error        { return s.end("rollback") }

func (s *stubTx) end(how string) error {
	if s.ended != "" {
		return pgx.ErrTxClosed
	}
	s.ended = how
	return nil
}

func (s *stubTx) Exec(context.Context, string, ...any) (pgconn.CommandTag, error) {
	return pgconn.NewCommandTag(s.tag), s.err
}

func (*stubTx) QueryRow(_ context.Context, query string, _ ...any) pgx.Row {
	if strings.Contains(query, "advisory") {
		return uncontendedRow{}
	}
	return failingRow{}
}

type uncontendedRow struct{}

func (uncontendedRow) Scan(dest ...any) error {
	*dest[0].(*int64) = 1
	return nil
}

type failingRow struct{}

func (failingRow) Scan(...any) error { return errors.New("connection lost") }

func newGuard(t *testing.T) *pgxfence.Guard {
	t.Helper()
	g, err := pgxfence.New(nil)
	if err != nil {
		t.Fatal(err)
	}
	return g
}

func TestDo(t *testing.T) {
	errServer, errWork := errors.New("server failed"), errors.New("work failed")
	for _, tt := range []struct {
		name   string
		tx     stubTx
		fnErr  error
		want   error
		called bool
		ended  string
	}{
		{"accepted", stubTx{tag: "INSERT 0 1"}, nil, nil, true, "commit"},
		{"function fails", stubTx{tag: "INSERT 0 1"}, errWork, errWork, true, "rollback"},
		{"stale, highest token unreadable", stubTx{tag: "INSERT 0 0"}, nil, fence.ErrStale, false, "rollback"},
		{"check fails", stubTx{err: errServer}, nil, errServer, false, "rollback"},
	} {
		called := false
		err := newGuard(t).Do(t.Context(), &tt.tx, "r", 5, func(pgx.Tx) error {
			called = true
			return tt.fnErr
		})
		if !errors.Is(err, tt.want) || called != tt.called || tt.tx.ended != tt.ended {
			t.Errorf("%s: got %v, called %v, %s; want %v, %v, %s", tt.name, err, called, tt.tx.ended, tt.want, tt.called, tt.ended)
		}
	}
}

func TestInvalidArguments(t *testing.T) {
	g, ctx := newGuard(t), t.Context()
	var (
		unused struct{ pgx.Tx } // panics if it is called
		nilCtx context.Context
	)
	fn := func(pgx.Tx) error { return nil }
	_, tableErr := pgxfence.New(&fence.SQLOptions{Table: "a b"})
	for _, tt := range []struct {
		err  error
		want string
	}{
		{tableErr, "Table"},
		{g.Check(nilCtx, unused, "r", 1), "context is nil"},
		{g.Check(ctx, nil, "r", 1), "transaction is nil"},
		{g.Check(ctx, unused, "", 1), "resource is empty"},
		{g.Check(ctx, unused, "r", 0), "token is 0"},
		{g.Do(nilCtx, unused, "r", 1, fn), "context is nil"},
		{g.Do(ctx, nil, "r", 1, fn), "database is nil"},
		{g.Do(ctx, unused, "r", 1, nil), "function is nil"},
		{g.Do(ctx, unused, "", 1, fn), "resource is empty"},
		{g.Do(ctx, unused, "r", -1, fn), "token is -1"},
	} {
		if !errors.Is(tt.err, dlm.ErrInvalid) || !strings.Contains(tt.err.Error(), tt.want) {
			t.Errorf("got %v, want ErrInvalid with %q", tt.err, tt.want)
		}
	}
}
