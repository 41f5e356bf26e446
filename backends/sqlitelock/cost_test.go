package sqlitelock_test

import (
	"database/sql"
	"errors"
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/go-dlm/dlm/backends/sqlitelock"
	"github.com/go-dlm/dlm/driver"
)

// pagesRead returns how many database pages work visits.
func pagesRead(t *testing.T, b *sqlitelock.Backend, work func()) int {
	t.Helper()
	before, err1 := b.PagesRead(t.Context())
	work()
	after, err2 := b.PagesRead(t.Context())
	if err := errors.Join(err1, err2); err != nil || after == before {
		t.Fatalf("%d pages were read (%v)", after-before, err)
	}
	return after - before
}

func TestCallsOnACrowdedKeyStayFlat(t *testing.T) {
	for _, c := range crowdedCalls {
		t.Run(c.name, func(t *testing.T) {
			cost := func(size int) int {
				k := newCrowdedKey(t, c.kind, size)
				return pagesRead(t, k.b, func() { c.run(k) })
			}
			small, large := cost(300), cost(3000)
			if t.Logf("%d pages with 300 owners, %d with 3,000", small, large); large > small*3/2 {
				t.Error("the cost grows with the number of owners")
			}
		})
	}
}

func TestListCostIsThatOfItsPage(t *testing.T) {
	b := openWithLocks(t, 3000)
	cost := func(after string, limit int) int {
		return pagesRead(t, b, func() {
			if page, err := b.List(t.Context(), "", after, limit); err != nil || len(page) != limit {
				t.Fatalf("%d keys after %q, want %d (%v)", len(page), after, limit, err)
			}
		})
	}
	if first, late, long := cost("", 1), cost("990", 1), cost("", 1000); late > first+2 || first > long/2 {
		t.Errorf("pages read: %d for the first key, %d for a late one, %d for 1,000 keys", first, late, long)
	}
}

// dropIndexes gives a file the schema that earlier releases created.
func dropIndexes(t *testing.T, db *sql.DB) {
	mustExec(t, db, `DROP INDEX holds_concurrent; DROP INDEX tickets_key_expires; DROP INDEX tickets_writers;
		DROP TRIGGER permit_added; DROP TRIGGER permit_removed; DROP TRIGGER ticket_added; DROP TRIGGER ticket_removed;
		DROP TABLE permit_counts; DROP TABLE queue_blocks`)
}

// The derived counts include rows that are older than they are, and the writes of
// a connection that does not know of them.
func TestCountsIncludeOtherWriters(t *testing.T) {
	path, clock := file(t), newFakeClock("boot")
	permit := func(owner int) driver.Request {
		req := ask("k", fmt.Sprint(owner))
		req.Limit = 2
		return req
	}
	b := openAt(t, path, clock)
	acquire(t, b, permit(1))
	acquire(t, b, permit(2))
	refused(t, b, permit(3))
	closeBackend(t, b)
	other := raw(t, path)
	dropIndexes(t, other)
	remove, err := other.PrepareContext(t.Context(), "DELETE FROM holds WHERE owner = CAST('1' AS BLOB)")
	if err != nil {
		t.Fatal(err)
	}
	defer remove.Close()

	b = openAt(t, path, clock)
	if held := refused(t, b, permit(4)); held.Position != 2 {
		t.Errorf("position %d, want 2", held.Position)
	}
	if _, err := remove.ExecContext(t.Context()); err != nil {
		t.Fatal(err)
	}
	if held, got := refused(t, b, permit(4)), owners(inspect(t, b, "k")); held.Position != 1 || got != "2 3 / 4" {
		t.Errorf("position %d in %q, want 1 in \"2 3 / 4\"", held.Position, got)
	}
}

// Waiters in several blocks arrive, withdraw, lapse and return.
func TestPositionAgreesWithAPlainCount(t *testing.T) {
	rnd, clock := rand.New(rand.NewPCG(1, 0)), newFakeClock("boot")
	b := openAt(t, file(t), clock)
	acquire(t, b, ask("k", "holder"))
	for step := range 500 {
		clock.advance(40 * time.Millisecond)
		owner := fmt.Sprint(rnd.IntN(300))
		if rnd.IntN(5) == 0 {
			release(t, b, driver.Lease{Key: "k", Owner: owner})
			continue
		}
		held := refused(t, b, ask("k", owner))
		want, err := b.Number(t.Context(), "SELECT count(*) FROM tickets WHERE ticket <= ? AND expires > ?", held.Ticket, clock.ns.Load())
		if err != nil || int64(held.Position) != want {
			t.Fatalf("step %d: position %d, want %d (%v)", step, held.Position, want, err)
		}
	}
	clock.advance(time.Hour)
	permit := ask("other", "o")
	permit.Limit = 2
	release(t, b, acquire(t, b, permit))
	if n, err := b.Number(t.Context(), "SELECT (SELECT count(*) FROM queue_blocks) + count(*) FROM permit_counts"); err != nil || n != 0 {
		t.Errorf("%d counts are left (%v)", n, err)
	}
}
