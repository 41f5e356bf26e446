package fence_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/go-dlm/dlm/backends/pglock"
	"github.com/go-dlm/dlm/tests/servers"
)

// lockTx begins a transaction on a new connection, and returns a call of LockTx in it.
func lockTx(t *testing.T, url string) (pgx.Tx, func(context.Context) error) {
	t.Helper()
	conn, err := pgx.Connect(t.Context(), url)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close(context.Background()) })
	tx, err := conn.Begin(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	return tx, func(ctx context.Context) error { return pglock.LockTx(ctx, tx, t.Name()) }
}

// LockTx gives up on a holder that is idle for 30s, unless the caller has its own limit.
func TestPausedHolderOfLockTx(t *testing.T) {
	t.Parallel()
	_, s := postgres(t)
	url := s.URL("postgres")
	pooled := servers.StartPgBouncer(t, s, "transaction", 4).URL("postgres") + "&default_query_exec_mode=exec"
	s.MustDo("postgres", "CREATE ROLE other LOGIN")
	for _, c := range []struct {
		name, holder, waiter string
		working, deadline    bool
		givesUp              bool
	}{
		{name: "paused", holder: url, waiter: url, givesUp: true},
		{name: "PgBouncer", holder: pooled, waiter: pooled, givesUp: true},
		{name: "another role", holder: url, waiter: s.URLFor("other", "", "postgres"), givesUp: true},
		{name: "working", holder: url, waiter: url, working: true},
		{name: "own deadline", holder: url, waiter: url, deadline: true},
		{name: "own lock_timeout", holder: url, waiter: url + "&lock_timeout=1h"},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			holder, hold := lockTx(t, c.holder)
			waiter, wait := lockTx(t, c.waiter)
			if err := hold(t.Context()); err != nil {
				t.Fatal(err)
			}
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			defer time.AfterFunc(3*time.Minute, cancel).Stop() // ends a test that hangs
			if c.givesUp {
				if e, ok := errors.AsType[*pgconn.PgError](wait(ctx)); !ok || e.Code != "55P03" {
					t.Errorf("got %v, want SQLSTATE 55P03", e)
				}
				if err := holder.Commit(ctx); err != nil {
					t.Errorf("the holder's commit: %v", err)
				}
				return
			}
			if c.deadline {
				ctx, cancel = context.WithTimeout(ctx, time.Hour)
				defer cancel()
			}
			done := make(chan error, 1)
			go func() { done <- wait(ctx) }()
			const longHold = 33 * time.Second
			if !c.working {
				time.Sleep(longHold)
			} else if _, err := holder.Exec(ctx, "SELECT pg_sleep($1)", longHold.Seconds()); err != nil {
				t.Error(err)
			}
			if len(done) > 0 {
				t.Error("the wait ended before the holder's commit")
			}
			if err := errors.Join(holder.Commit(ctx), <-done); err != nil {
				t.Fatal(err)
			}
			var unchanged bool
			err := waiter.QueryRow(ctx, "SELECT setting = reset_val FROM pg_settings WHERE name = 'lock_timeout'").Scan(&unchanged)
			if err != nil || !unchanged {
				t.Errorf("lock_timeout has changed: %v", err)
			}
		})
	}
}
