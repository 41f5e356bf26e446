package pglock_test

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/go-dlm/dlm/backends/pglock"
	"github.com/go-dlm/dlm/driver"
)

// growthSQL creates 3,000 locks, permits and waiters, and an advisory session 1.
const growthSQL = `
	create temp view n as select i, int4send(i) as id, (extract(epoch from now()) * 1e6)::bigint + 3e9 as ends from generate_series(1, 3000) i;
	select dlm.acquire_v2('permits', 'first', 3000000000, '', 0, 3001, 0, 1, null), dlm.acquire_v2('queue', 'first', 3000000000, '', 0, 1, 0, 1, null);
	insert into dlm.holds select 'permits', id, i, 3e9, 0, ends, '' from n;
	insert into dlm.tickets select 'queue', i, id, 0, 1, 3e9, 0, 3e9, ends, ends, '' from n;
	update dlm.keys set waiting = true where key = 'queue';
	insert into dlm.keys select 'k' || id, 1, 0, ends, false, false, 0, 1, id, 1, 3e9, 0, ends, '' from n;
	insert into dlm.adv_holds select i, i, 'k' || id, id, 0, 1, 0, 0 from n;
	insert into dlm.adv_holds select -1, -i, 'readers', id, 1, 1, 0, 0 from n;
	insert into dlm.adv_tickets select -2, i, 'queue', id, 1, 1, 0 from n;
	set jit = off; set dlm_adv.session = 1`

// A call reads few rows, however many there are. Only a queue position is counted.
func TestRowsReadStayFlat(t *testing.T) {
	t.Parallel()
	r := newFixture(t, nil)
	tx := r.begin(growthSQL)
	exec := func(text string) {
		_, err := tx.Exec(t.Context(), text)
		r.Must(err)
	}
	rowsRead := func() (n int) {
		r.Must(tx.QueryRow(t.Context(), `select sum(pg_stat_get_xact_tuples_returned(oid))::int
			from pg_class where relnamespace = 'dlm'::regnamespace`).Scan(&n))
		return n
	}
	for _, call := range []string{
		"list_v1('', null, '', 10)",
		"list_v1('k', 'k' || int4send(2), '', 5)",
		"acquire_v2('permits', 'refused', 60000000, '', 0, 3001, 0, 1, null)",
		"extend_v1(array[encode('permits', 'hex')], array['00000064'], array['100'], array['1'], 1)",
		"release_v1('permits', int4send(#), #, 1)",
		"acquire_v2('permits', 'new#', 60000000, '', 0, 3001, 0, 1, null)",
		"acquire_v2('permits', 'waits#', 60000000, '', 0, 3001, 60000000, 1, null)",
		"acquire_v2('queue', 'refused', 60000000, '', 0, 1, 0, 1, null)",
		"release_v1('queue', int4send(2000 + #), 0, 1)",
		"release_v1(key, owner, token, 1) from dlm.keys where key = 'queue'",
		"adv_list_v1(1, 0, '', null, '', 10)",
		"adv_acquire_v1(1, -1, 'readers', 'new#', 1, 2, 0, 0)",
		"adv_acquire_v1(1, -2, 'queue', 'new#', 1, 2, 2000 + #, 1)",
		"adv_blocked_v1(1, -2, 0, 0)",
	} {
		if strings.HasPrefix(call, "adv_") {
			exec("set enable_seqscan = off; set enable_bitmapscan = off") // as in an advisory session
		}
		var counts []int
		for i := 1; i <= 12; i++ {
			before := rowsRead()
			exec("select dlm." + strings.ReplaceAll(call, "#", strconv.Itoa(i)))
			counts = append(counts, rowsRead()-before)
		}
		// Plans can change after five calls. Holders are recounted once a second.
		if n := max(slices.Min(counts[:5]), slices.Min(counts[7:])); n == 0 || n > 150 {
			t.Errorf("%s read %v rows", call, counts)
		}
	}
}

// The cached number of holders follows changes that do not maintain it.
func TestHolderCountCache(t *testing.T) {
	t.Parallel()
	r := newFixture(t, nil)
	b := r.backend()
	permit := func(owner string) driver.Request {
		return driver.Request{Key: "k", Owner: owner, TTL: time.Hour, Limit: 3}
	}
	r.Granted(b, permit("a"))
	r.Granted(b, permit("b"))
	// A grant by an earlier revision of the functions.
	r.s.MustDo("postgres", `update dlm.keys set last = last + 1;
		insert into dlm.holds select key, 'old', token + 1, ttl, since, expires, '' from dlm.holds where owner = 'b'`)
	r.Refused(b, permit("c"))

	// An invalid request deletes an expired holder, and does not save the key.
	r.s.MustDo("postgres", "update dlm.holds set expires = 0 where owner = 'old'")
	if _, err := b.Acquire(t.Context(), alone("k", "a")); !errors.Is(err, driver.ErrInvalid) {
		t.Fatalf("got %v, want ErrInvalid", err)
	}
	r.Granted(b, permit("c"))
	r.Refused(b, permit("d"))

	r.s.MustDo("postgres", "delete from dlm.holds where owner = 'a'")
	r.Until("the deleted permit is free", func() bool {
		_, err := b.Acquire(t.Context(), permit("d"))
		return err == nil
	})
	r.Refused(b, permit("e"))
}

// By default, released keys leave no rows after about a minute, although no request follows.
// Their tokens still rise after the clock was set back. An explicit KeepTokens keeps rows.
func TestReleasedKeysLeaveNothing(t *testing.T) {
	t.Parallel()
	for _, schema := range []string{"current", releases[0]} {
		t.Run(schema, func(t *testing.T) {
			t.Parallel()
			r := newFixture(t, nil)
			if schema != "current" {
				r.installRelease(schema)
			}
			pool := r.pool("")
			b, keeping := r.tables(pool, nil), r.tables(pool, &pglock.Options{KeepTokens: time.Hour})
			r.Must(keeping.Release(t.Context(), r.Granted(keeping, alone("kept", "a"))))
			held := r.Granted(b, driver.Request{Key: "held", Owner: "a", TTL: time.Hour, Limit: 1})
			var requests []driver.Request
			for _, ttl := range []time.Duration{30 * time.Second, time.Minute, 24 * time.Hour} {
				for _, req := range []driver.Request{{Limit: 1}, {Limit: 2}, {Limit: 1, Mode: driver.Shared}} {
					req.Key, req.Owner, req.TTL = fmt.Sprint("order", len(requests)), "a", ttl
					requests = append(requests, req)
					r.Must(b.Release(t.Context(), r.Granted(b, req)))
				}
			}
			// Adds more rows than one sweep deletes, lets 80 s pass, and sets the clock back by a day.
			last, err := strconv.ParseInt(r.s.MustDo("postgres", `
				insert into dlm.keys select key || int4send(i), last, head, stays - i * 1000, waiting, many, mode, permits, owner, token, ttl, since, expires, manager
				from dlm.keys, generate_series(1, 5000) i where key = 'order0';
				update dlm.keys set stays = stays - 80000000, last = last + 86400000000;
				select max(last) from dlm.keys where key > 'order'`)[0][0], 10, 64)
			r.Must(err)
			r.Until("only two rows are left", func() bool {
				var keys string
				r.Must(pool.QueryRow(t.Context(), `select string_agg(encode(key, 'escape'), ' ') from (select key from dlm.keys order by 1 limit 3) k,
					pg_sleep(0.1)`).Scan(&keys))
				return keys == "held kept"
			})
			r.Must(renew(t.Context(), b, held))
			for _, req := range requests {
				if token := r.Granted(b, req).Token; token <= last {
					t.Errorf("%s: token %d follows %d", req.Key, token, last)
				}
			}
		})
	}
}

func TestAdvisoryReleasedKeysLeaveNothing(t *testing.T) {
	t.Parallel()
	r := newFixture(t, nil)
	a := r.advisory(r.pool(""), nil)
	for i := range 10 {
		req := alone(fmt.Sprint("order", i), "a")
		req.Mode = []driver.Mode{driver.Exclusive, driver.Shared}[i%2]
		r.Must(a.Release(t.Context(), r.Granted(a, req)))
	}
	r.unlocked(1)
}
