package sqlitelock_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/go-dlm/dlm/backends/sqlitelock"
	"github.com/go-dlm/dlm/driver"
)

// of is a request of a party.
func of(party string, req driver.Request) driver.Request {
	req.Party = party
	return req
}

// deadlocked checks that a request is refused for a circle, and returns it.
func deadlocked(t *testing.T, b driver.Backend, req driver.Request) string {
	t.Helper()
	_, err := b.Acquire(t.Context(), req)
	deadlock, ok := errors.AsType[*driver.DeadlockError](err)
	if !ok {
		t.Fatalf("Acquire(%q, %q): %v, want a DeadlockError", req.Key, req.Owner, err)
	}
	var list []string
	for _, w := range deadlock.Circle {
		list = append(list, w.Owner+" on "+w.Key)
	}
	return strings.Join(list, ", ")
}

// A file of version 1 is brought up to date, with the locks and waiters in it. A
// process of version 1 that has it open goes on, and has no part in circles.
func TestFileOfVersion1(t *testing.T) {
	path := file(t)
	old := open(t, path, nil)
	lease := acquire(t, old, ask("k1", "a"))
	refused(t, old, ask("k1", "b"))
	db := raw(t, path)
	dropIndexes(t, db)
	for _, q := range []string{
		"DROP INDEX tickets_party", "ALTER TABLE holds DROP COLUMN party", "ALTER TABLE tickets DROP COLUMN party", "PRAGMA user_version = 1",
	} {
		mustExec(t, db, q)
	}
	closeBackend(t, old)

	for range 2 {
		b := open(t, path, nil)
		if got := owners(inspect(t, b, "k1")); got != "a / b" {
			t.Fatal(got)
		}
		var version int
		if err := db.QueryRowContext(t.Context(), "PRAGMA user_version").Scan(&version); err != nil || version != sqlitelock.SchemaVersion {
			t.Fatal(version, err)
		}
	}
	b := open(t, path, nil)
	acquire(t, b, of("p2", ask("k2", "p2")))
	refused(t, b, of("p1", ask("k2", "p1")))
	// As version 1 writes.
	mustExec(t, db, `INSERT INTO holds (key, owner, token, mode, permits, ttl, since, renewed, expires, manager, ticket, provisional)
		SELECT CAST('k3' AS BLOB), CAST('o' AS BLOB), token + 1000, mode, permits, ttl, since, renewed, expires, manager, 0, 0 FROM holds WHERE key = CAST('k1' AS BLOB)`)
	refused(t, b, of("p2", ask("k3", "p2")))
	acquire(t, b, of("p1", ask("k4", "p1")))
	if got := deadlocked(t, b, of("p2", ask("k4", "p2"))); got != "p2 on k4, p1 on k2" {
		t.Error(got)
	}
	release(t, b, lease)
	acquire(t, b, ask("k1", "b"))
}

// The search goes through long queues, and gives up where too many wait.
func TestCircleInCrowds(t *testing.T) {
	for _, tt := range []struct {
		chain int
		found bool
	}{{10, true}, {900, true}, {1100, false}} {
		t.Run(fmt.Sprint(tt.chain), func(t *testing.T) {
			clock := newFakeClock("boot")
			b := openAt(t, file(t), clock)
			name := func(i int) string { return fmt.Sprint("p", i) }
			// Party i holds key i and waits for the next. SQL adds the rows faster than calls.
			acquire(t, b, of(name(0), ask("k0", name(0))))
			insertRows(t, b, `INSERT INTO holds SELECT CAST('k' || i AS BLOB), CAST('p' || i AS BLOB), i, mode, permits, ttl,
				since, renewed, expires, manager, 0, 0, CAST('p' || i AS BLOB) FROM numbers, holds`, tt.chain-1)
			insertRows(t, b, `INSERT INTO tickets SELECT CAST('k' || i AS BLOB), i, owner, mode, permits, ttl, since, expires,
				expires, manager, party FROM numbers CROSS JOIN holds ON key = CAST('k' || (i - 1) AS BLOB)`, tt.chain-1)
			last := of(name(tt.chain-1), ask("k0", name(tt.chain-1)))
			if !tt.found {
				refused(t, b, last)
				return
			}
			if got := strings.Count(deadlocked(t, b, last), " on "); got != tt.chain {
				t.Errorf("a circle of %d, want %d", got, tt.chain)
			}
		})
	}
	t.Run("queue", func(t *testing.T) {
		const waiters = 1500
		b := newCrowdedKey(t, waitingWriters, waiters).b
		acquire(t, b, of("last", ask("other", "last")))
		refused(t, b, of("last", ask("k", "last")))
		if got := deadlocked(t, b, of("0", ask("other", "holder"))); got != "holder on other, last on k" {
			t.Error(got)
		}
		if got := len(inspect(t, b, "k").Waiters); got != waiters+1 {
			t.Errorf("%d wait, want %d", got, waiters+1)
		}
	})
}
