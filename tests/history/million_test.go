//go:build long

package history_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/go-dlm/dlm/history"
)

// TestMillion prints the times of queries on a million holds, one every two seconds. Half of
// them have one key. One in a thousand lasts a day, and another has expired.
func TestMillion(t *testing.T) {
	onBothJournals(t, map[string]func(*site){"million": func(s *site) {
		j := s.open("")
		s.write(j)
		load := fmt.Sprintf(`INSERT INTO TABLE_holds (lock_key, token, owner, state, start_known, started, ended, planned, folded_key,
				folded_holder, mode, permits, ttl, waited, expires, detached, exit_status, label, client, reason, note, forced_by, writer, owner_suffix)
			WITH RECURSIVE n(i) AS (SELECT CAST(1 AS bigint) UNION ALL SELECT i + 1 FROM n WHERE i < 1000000),
			r AS (SELECT i, %d - (1000000 - i) * 2000000 AS t, CAST('' AS BYTES) AS e,
				CAST(CASE WHEN i %% 2 = 0 THEN 'jobs/hot' ELSE 'orders/customer-' || i END AS BYTES) AS k,
				CAST('web-' || (i %% 50) || '/6jq2zkxg3tln5wyhbvdc' || i AS BYTES) AS o FROM n)
			SELECT k, i, o, CASE WHEN i %% 1000 = 1 THEN 9 ELSE 7 END, 2, t, t + CASE WHEN i %% 1000 = 0 THEN 86400000000 ELSE 50000 END, 0, k,
				o, 0, 1, 30000000, 0, 0, 0, 0, CAST('web' AS BYTES), e, e, e, e, e, e FROM r`, began.UnixMicro())
		if strings.HasPrefix(s.url, "sqlite") {
			s.exec("PRAGMA cache_size = -500000; " + strings.ReplaceAll(load, "BYTES", "blob"))
		} else {
			s.exec(strings.ReplaceAll(load, "BYTES", "bytea") + "; ANALYZE TABLE_holds")
		}
		reader, err := history.OpenReader(s.Context(), s.url)
		check(s, err)
		defer reader.Close()
		instant := ago(500 * time.Hour)
		for _, c := range []struct {
			name  string
			q     history.Query
			holds int
		}{
			{"first page", history.Query{}, 100},
			{"late page", history.Query{After: history.Cursor(history.Hold{Start: instant})}, 100},
			{"rare key", history.Query{Key: "orders/customer-1043"}, 1},
			{"frequent key", history.Query{Key: "jobs/hot"}, 100},
			{"instant", history.Query{Since: instant, Until: instant}, 44},
			{"frequent key at an instant", history.Query{Key: "jobs/hot", Since: instant, Until: instant}, 44},
			{"lost", history.Query{Lost: true}, 100},
			{"lost, frequent key", history.Query{Lost: true, Key: "jobs/hot"}, 0},
			{"narrow prefix", history.Query{Prefixes: []string{"orders/customer-1042", "none"}}, 55},
			{"wide prefix", history.Query{Prefixes: []string{"orders/"}}, 100},
			{"wide prefix of old holds", history.Query{Prefixes: []string{"orders/customer-1", "none"}}, 100},
			{"frequent holder", history.Query{Holder: "WEB-7/"}, 100},
			{"search without a match", history.Query{Search: "nothing"}, 0},
		} {
			start := time.Now()
			page, err := reader.History(s.Context(), c.q)
			check(s, err)
			s.Logf("%-28s %v", c.name, time.Since(start).Round(100*time.Microsecond))
			s.equal(c.name, len(page.Holds), c.holds)
		}

		holds := make([]history.Hold, 500)
		for i := range holds {
			holds[i] = released(fmt.Sprint("orders/customer-", i*1999), time.Second, 0)
		}
		start := time.Now()
		s.write(j, holds...)
		s.Logf("%-28s %v", "write 500 holds", time.Since(start))
		start = time.Now()
		more, err := s.open("max_size=100MB").Prune(s.Context())
		s.Logf("%-28s %v", "first step of retention", time.Since(start))
		check(s, err)
		s.equal("more to prune", more, true)
	}})
}
