package pglock_test

import (
	"testing"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/tests/rig"
)

// The backend's search path leads to a clock_timestamp that only the test moves. Its
// set_config drops the client's bound on the clock, by which each move would be a step.
func TestExactLeases(t *testing.T) {
	t.Parallel()
	r := newFixture(t, nil)
	r.s.MustDo("postgres", `create table public.clock as select now() as at;
		create function public.clock_timestamp() returns timestamptz language sql as 'select at from public.clock';
		create function public.set_config(text, text, boolean) returns text language sql as 'select $1'`)
	admin := r.pool("")
	rig.ExactLeases(t, r.tables(r.pool("&search_path=public,pg_catalog"), nil), func(d time.Duration) {
		if _, err := admin.Exec(t.Context(), "update public.clock set at = at + $1", d); err != nil {
			t.Error(err)
		}
	})
}

// By its bound on the clock, a renewal that was held up looks like one after a forward step.
// It must not bring back a lease whose holder has given up.
func TestLateRenewalRevivesNothing(t *testing.T) {
	t.Parallel()
	for name, mode := range map[string]driver.Mode{"exclusive": driver.Exclusive, "shared": driver.Shared} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r := newFixture(t, nil)
			admin := r.pool("")
			b := r.tables(r.pool(""), nil)
			lease := r.Granted(b, driver.Request{Key: "k", Owner: "a", TTL: time.Second, Mode: mode, Limit: 1})
			tx, err := admin.Begin(r.Ctx())
			r.Must(err)
			_, err = tx.Exec(r.Ctx(), "select from dlm.keys for update")
			r.Must(err)
			lease.TTL = time.Hour
			batch := []driver.Renewal{{Lease: lease}}
			done := make(chan struct{})
			go func() {
				defer close(done)
				b.Extend(t.Context(), batch)
			}()
			r.Until("the lease expires", func() bool {
				info, err := b.Inspect(t.Context(), "k")
				return err == nil && len(info.Holders) == 0
			})
			r.Must(tx.Commit(r.Ctx()))
			<-done
			if batch[0].Err == nil {
				t.Error("the lease was renewed")
			}
			r.Granted(b, alone("k", "b"))
		})
	}
}
