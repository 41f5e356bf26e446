package mysqllock_test

import (
	"database/sql"
	"fmt"
	"slices"
	"strings"

	"github.com/go-dlm/dlm/tests/rig"
)

// distinctKeys are equal under some collation, or break some way of quoting. They are sorted.
var distinctKeys = []string{"Job", "a'b\"c`\\", "job", "job ", "job%", "jöb", strings.Repeat("k", 511) + "a", strings.Repeat("k", 511) + "b", "😀", "😁"}

func testKeysAreBytes(f *fixture) {
	base := f.opts.Prefix
	for _, prefix := range []string{"p", "P", "p "} {
		f.opts.Prefix = base + prefix
		b := f.backend()
		for _, key := range distinctKeys {
			f.Granted(b, request(key, prefix+"owner"))
		}
		for _, c := range []struct {
			prefix, after string
			want          []string
		}{{"", "", distinctKeys}, {"job", "", distinctKeys[2:5]}, {"job", "job", distinctKeys[3:5]}, {"job%", "", distinctKeys[4:5]}} {
			list, err := b.List(f.Ctx(), c.prefix, c.after, 100)
			f.Must(err)
			var keys []string
			for _, info := range list {
				keys = append(keys, info.Key)
			}
			if !slices.Equal(keys, c.want) {
				f.Errorf("List(%q, %q) = %q, want %q", c.prefix, c.after, keys, c.want)
			}
		}
	}
}

func testTokensAfterDeletion(f *fixture) {
	for name, statement := range map[string]string{
		"row":      "DELETE FROM %s WHERE lock_key = 'k'",
		"floor":    "DELETE FROM %s WHERE lock_key = ''",
		"both":     "DELETE FROM %s",
		"truncate": "TRUNCATE %s",
	} {
		f.run(name, func(f *fixture) {
			f.createTable(rig.Namespace())
			known := f.backend()
			var last int64
			for i := range 6 {
				b := known
				if i%3 == 2 {
					b = f.backend()
				}
				lease := f.Granted(b, request("k", fmt.Sprint("owner", i)))
				if lease.Token <= last {
					f.Fatalf("token %d follows %d", lease.Token, last)
				}
				last = lease.Token
				if i%2 == 0 || name == "floor" {
					f.Must(b.Release(f.Ctx(), lease))
				}
				f.do(fmt.Sprintf(statement, f.opts.Table))
			}
		})
	}
}

func testReleasedKeysLeaveNoRows(f *fixture) {
	b := f.backend()
	for _, key := range []string{"a", "b", "c"} {
		f.Must(b.Release(f.Ctx(), f.Granted(b, request(key, "a"))))
	}
	f.Granted(b, request("held", "a"))
	f.Must(b.Close())
	if got := fmt.Sprint(f.do("SELECT lock_key FROM dlm_locks WHERE prefix = '" + f.opts.Prefix + "' ORDER BY 1")); got != "[[] [held]]" {
		f.Errorf("the rows are %s, want the floor and the held key", got)
	}
}

// sessionStatus reads a counter of a pool with one connection.
func (f *fixture) sessionStatus(db *sql.DB, name string) (n int) {
	f.Helper()
	f.Must(db.QueryRowContext(f.Ctx(), "SHOW SESSION STATUS LIKE '"+name+"'").Scan(&name, &n))
	return n
}

func testOneStatement(f *fixture) {
	db := f.db()
	db.SetMaxOpenConns(1)
	b := f.over(db)
	f.Must(b.Release(f.Ctx(), f.Granted(b, request("k", "first"))))
	const rounds = 10
	before := f.sessionStatus(db, "Questions")
	for i := range rounds {
		lease := f.Granted(b, request("k", fmt.Sprint("owner", i)))
		f.Must(f.extend(b, lease))
		f.Must(b.Release(f.Ctx(), lease))
	}
	if got := f.sessionStatus(db, "Questions") - before - 1; got != 3*rounds {
		f.Errorf("%d statements for %d calls", got, 3*rounds)
	}
	if n := f.sessionStatus(db, "Com_stmt_prepare"); n != 0 {
		f.Errorf("%d statements were prepared", n)
	}
}
