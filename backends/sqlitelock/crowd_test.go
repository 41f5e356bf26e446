package sqlitelock_test

import (
	"fmt"
	"testing"

	"github.com/go-dlm/dlm/backends/sqlitelock"
	"github.com/go-dlm/dlm/driver"
)

type crowdKind int

const (
	waitingWriters crowdKind = iota
	waitingReaders
	permitHolders
)

// crowdedKey is a key with the owners first to first+size.
type crowdedKey struct {
	tb          testing.TB
	b           *sqlitelock.Backend
	kind        crowdKind
	first, size int
}

var crowdedCalls = []struct {
	name string
	kind crowdKind
	run  func(*crowdedKey)
}{
	{"RefreshWriter", waitingWriters, (*crowdedKey).refreshLast},
	{"RefreshReader", waitingReaders, (*crowdedKey).refreshLast},
	{"HandOver", waitingWriters, (*crowdedKey).rotate},
	{"HandOverPermit", permitHolders, (*crowdedKey).rotate},
}

// insertRows runs a statement in which the table numbers has i from 1 to the first argument.
func insertRows(tb testing.TB, b *sqlitelock.Backend, insert string, args ...any) {
	const numbers = "WITH RECURSIVE numbers(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM numbers WHERE i < ?1) "
	if err := b.Exec(tb.Context(), numbers+insert, args...); err != nil {
		tb.Fatal(err)
	}
}

// newCrowdedKey copies the first owner's row in SQL, which is quicker than calls.
func newCrowdedKey(tb testing.TB, kind crowdKind, size int) *crowdedKey {
	k := &crowdedKey{tb: tb, b: openAt(tb, file(tb), newFakeClock("boot")), kind: kind, size: size}
	acquire(tb, k.b, k.request(0))
	insert := `INSERT INTO tickets SELECT key, i, CAST(i AS BLOB), ?2, permits, ttl, since, expires, expires, manager,
		CAST(i AS BLOB) FROM numbers, holds`
	if kind == permitHolders {
		insert = `INSERT INTO holds SELECT key, CAST(i AS BLOB), i, ?2, permits, ttl, since, renewed, expires, manager, 0, 0,
			CAST(i AS BLOB) FROM numbers, holds`
	}
	insertRows(tb, k.b, insert, size-1, k.request(1).Mode)
	k.refreshLast()
	return k
}

func (k *crowdedKey) request(i int) driver.Request {
	req := of(fmt.Sprint(i), ask("k", fmt.Sprint(i)))
	if k.kind == permitHolders {
		req.Limit = k.size
	} else if k.kind == waitingReaders && i > 0 {
		req.Mode = driver.Shared
	}
	return req
}

func (k *crowdedKey) refreshLast() {
	req := k.request(k.first + k.size)
	if got, want := refused(k.tb, k.b, req).Position, k.size+1-req.Limit; got != want {
		k.tb.Fatalf("position %d, want %d", got, want)
	}
}

// rotate releases the oldest grant and adds a waiter.
func (k *crowdedKey) rotate() {
	release(k.tb, k.b, driver.Lease{Key: "k", Owner: fmt.Sprint(k.first)})
	k.first++
	k.refreshLast()
}

func openWithLocks(tb testing.TB, size int) *sqlitelock.Backend {
	b := openAt(tb, file(tb), newFakeClock("boot"))
	acquire(tb, b, ask("0", "owner"))
	insertRows(tb, b, `INSERT INTO holds SELECT CAST(i AS BLOB), owner, i, mode, permits, ttl, since,
		renewed, expires, manager, 0, 0, party FROM numbers, holds`, size-1)
	return b
}

func listAll(tb testing.TB, b *sqlitelock.Backend, size, pageSize int) {
	for after := ""; size > 0; size -= pageSize {
		page, err := b.List(tb.Context(), "", after, pageSize)
		if err != nil || len(page) != pageSize {
			tb.Fatalf("%d keys after %q, want %d (%v)", len(page), after, pageSize, err)
		}
		after = page[pageSize-1].Key
	}
}
