package pglock_test

import (
	"testing"
	"time"

	"github.com/go-dlm/dlm/tests/rig"
)

// The backend's search path leads to a clock_timestamp that only the test moves.
func TestExactLeases(t *testing.T) {
	t.Parallel()
	r := newFixture(t, nil)
	r.s.MustDo("postgres", `create table public.clock as select now() as at;
		create function public.clock_timestamp() returns timestamptz language sql as 'select at from public.clock'`)
	admin := r.pool("")
	rig.ExactLeases(t, r.tables(r.pool("&search_path=public,pg_catalog"), nil), func(d time.Duration) {
		if _, err := admin.Exec(t.Context(), "update public.clock set at = at + $1", d); err != nil {
			t.Error(err)
		}
	})
}
