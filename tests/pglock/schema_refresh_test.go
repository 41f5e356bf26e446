package pglock_test

import (
	"testing"
	"time"

	"github.com/go-dlm/dlm/backends/pglock"
)

// Renewals queue behind a schema change that waits for a backup. Every process start
// repeats an optional change, so it must give up before short leases expire.
func TestSchemaRefreshWaitsBriefly(t *testing.T) {
	t.Parallel()
	r := newFixture(t, private)
	r.s.MustDo("postgres", `drop index dlm.holds_key_expires;
		create table public.timeouts (millis int);
		create function public.record_timeout() returns event_trigger language plpgsql as $$ begin
			insert into public.timeouts select setting::int from pg_settings where name = 'lock_timeout';
		end $$;
		create event trigger record_timeout on ddl_command_start when tag in ('ALTER TABLE') execute function public.record_timeout()`)
	pool := r.pool("")
	var millis *int64
	r.Until("the schema is refreshed", func() bool {
		r.Must(pglock.CreateSchema(t.Context(), pool, nil))
		r.Must(pool.QueryRow(t.Context(), "select max(millis) from public.timeouts").Scan(&millis))
		return millis != nil
	})
	if timeout := time.Duration(*millis) * time.Millisecond; timeout == 0 || timeout > 100*time.Millisecond {
		t.Errorf("lock_timeout is %v, want a limit of at most 100ms", timeout)
	}
}
