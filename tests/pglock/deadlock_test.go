package pglock_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/longtest"
	"github.com/go-dlm/dlm/tests/servers"
)

// of is a request of a party that waits.
func of(party, key string) driver.Request {
	req := alone(key, party+"."+key)
	req.Party, req.Enqueue = party, true
	return req
}

// crossing is two parties that hold a key each, k1 and k2, and the first of which
// waits for that of the second.
func crossing(r *fixture, b driver.Backend) {
	r.Helper()
	for _, req := range []driver.Request{of("a", "k1"), of("b", "k2")} {
		if _, err := b.Acquire(r.Context(), req); err != nil {
			r.Fatal(err)
		}
	}
	if _, err := b.Acquire(r.Context(), of("a", "k2")); !errors.Is(err, driver.ErrHeld) {
		r.Fatal(err)
	}
}

// wantCircle checks that an error is a deadlock of these owners.
func wantCircle(t *testing.T, err error, owners ...string) {
	t.Helper()
	deadlock, ok := errors.AsType[*driver.DeadlockError](err)
	if !ok {
		t.Errorf("%v, want a DeadlockError", err)
		return
	}
	var got []string
	for _, w := range deadlock.Circle {
		got = append(got, w.Owner)
	}
	if !slices.Equal(got, owners) {
		t.Errorf("the circle is %q, want %q", got, owners)
	}
}

// Two who close a circle at the same time do not see each other's ticket. The younger
// finds it as it asks again, and only that one.
func TestDeadlockAtOnce(t *testing.T) {
	t.Parallel()
	r := newFixture(t, nil)
	b := r.backend()
	for _, req := range []driver.Request{of("a", "k1"), of("b", "k2")} {
		if _, err := b.Acquire(t.Context(), req); err != nil {
			t.Fatal(err)
		}
	}
	conn, err := pgx.Connect(t.Context(), r.s.URL("postgres"))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close(context.Background())
	tx, err := conn.Begin(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	var status int
	err = tx.QueryRow(t.Context(), `select status from dlm.acquire_v2('k2', 'a.k2', 60000000, '', 0, 1, 15000000, 60000000, 'a')`).Scan(&status)
	if err != nil || status != 2 {
		t.Fatal(status, err)
	}
	if _, err := b.Acquire(t.Context(), of("b", "k1")); !errors.Is(err, driver.ErrHeld) {
		t.Fatal(err)
	}
	if err := tx.Commit(t.Context()); err != nil {
		t.Fatal(err)
	}
	if _, err := b.Acquire(t.Context(), of("a", "k2")); !errors.Is(err, driver.ErrHeld) {
		t.Error(err)
	}
	_, err = b.Acquire(t.Context(), of("b", "k1"))
	wantCircle(t, err, "b.k1", "a.k2")
	r.queued(b, "k1", 0)
	r.queued(b, "k2", 1)
}

// The search waits for nobody: not for those who work on the keys and tickets of the
// circle.
func TestDeadlockSearchWaitsForNobody(t *testing.T) {
	t.Parallel()
	r := newFixture(t, nil)
	b := r.backend()
	crossing(r, b)
	conn, err := pgx.Connect(t.Context(), r.s.URL("postgres"))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close(context.Background())
	tx, err := conn.Begin(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	for _, table := range []string{"keys where key = 'k2'", "tickets"} {
		if _, err := tx.Exec(t.Context(), "select * from dlm."+table+" for update"); err != nil {
			t.Fatal(err)
		}
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	_, err = b.Acquire(ctx, of("b", "k1"))
	wantCircle(t, err, "b.k1", "a.k2")
	if err := tx.Rollback(t.Context()); err != nil {
		t.Error(err)
	}
}

// Whatever the isolation level is by default.
func TestDeadlockIsolation(t *testing.T) {
	t.Parallel()
	for _, level := range []string{"repeatable read", "serializable"} {
		t.Run(level, func(t *testing.T) {
			t.Parallel()
			r := newFixture(t, &servers.PostgresConfig{Settings: []string{"default_transaction_isolation=" + level}})
			b := r.backend()
			crossing(r, b)
			_, err := b.Acquire(t.Context(), of("b", "k1"))
			wantCircle(t, err, "b.k1", "a.k2")
		})
	}
}

// A backend of version 3 that was running as the tables came to version 4 takes keys
// for nobody's party, whoever had them before.
func TestDeadlockOlderClient(t *testing.T) {
	t.Parallel()
	r := newFixture(t, nil)
	b := r.backend()
	for _, key := range []string{"k1", "k3"} {
		lease, err := b.Acquire(t.Context(), of("a", key))
		if err == nil {
			err = b.Release(t.Context(), lease)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	for _, call := range []string{
		"status from dlm.acquire_v1('k1', 'old', 60000000, '', 0, 1, 0, 60000000)",
		"place from dlm.acquire_many_v1('" + hexed("k3") + "', '" + hexed("old") + "', '60000000', '', 60000000)",
	} {
		if got := r.s.MustDo("postgres", "select "+call); fmt.Sprint(got) != "[[1]]" {
			t.Fatal(call, got)
		}
	}
	if _, err := b.Acquire(t.Context(), of("b", "k2")); err != nil {
		t.Fatal(err)
	}
	for _, req := range []driver.Request{of("a", "k2"), of("b", "k1"), of("b", "k3")} {
		if _, err := b.Acquire(t.Context(), req); !errors.Is(err, driver.ErrHeld) {
			t.Errorf("%+v: %v", req, err)
		}
	}
}

func hexed(s string) string { return fmt.Sprintf("%x", s) }

// Many take keys that are simply free at the same time, in batches: their party is
// known all the same.
func TestDeadlockInBatch(t *testing.T) {
	t.Parallel()
	r := newFixture(t, nil)
	b := r.backend()
	pairs := longtest.Pick(40, 200)
	var wg sync.WaitGroup
	for i := range pairs {
		for _, party := range []string{"a", "b"} {
			wg.Go(func() {
				if _, err := b.Acquire(t.Context(), of(fmt.Sprint(party, i), fmt.Sprint(party, i))); err != nil {
					t.Error(err)
				}
			})
		}
	}
	wg.Wait()
	if t.Failed() {
		return
	}
	for i := range pairs {
		first, second := fmt.Sprint("a", i), fmt.Sprint("b", i)
		if _, err := b.Acquire(t.Context(), of(first, second)); !errors.Is(err, driver.ErrHeld) {
			t.Fatal(err)
		}
		_, err := b.Acquire(t.Context(), of(second, first))
		wantCircle(t, err, second+"."+first, first+"."+second)
	}
}
