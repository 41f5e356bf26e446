package pglock_test

import (
	"errors"
	"testing"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/backends/pglock"
	"github.com/go-dlm/dlm/tests/servers"
)

// The application turns synchronous_commit off for its own writes, and the server crashes.
func TestGrantIsDurableInALaxSession(t *testing.T) {
	t.Parallel()
	r := fixtureOn(t, servers.StartPostgres(t, &servers.PostgresConfig{Settings: []string{"wal_writer_delay=10s"}}))
	pool := r.pool("&pool_max_conns=1")
	r.Must(pglock.CreateSchema(r.Ctx(), pool, nil))
	_, err := pool.Exec(r.Ctx(), "set synchronous_commit = off")
	r.Must(err)
	l := r.Acquire(r.manager(pool, nil, nil), "k", time.Hour)
	var setting string
	r.Must(pool.QueryRow(r.Ctx(), "show synchronous_commit").Scan(&setting))
	if setting != "off" {
		t.Errorf("the session's synchronous_commit has become %s", setting)
	}
	r.s.Restart()
	if _, err := r.plain().TryLock(r.Ctx(), l.Key, time.Minute); !errors.Is(err, dlm.ErrHeld) {
		t.Errorf("TryLock after the crash = %v, want ErrHeld", err)
	}
}

// A session gets the configured value back, unless its own is safer.
func TestCommitLevelOfAGrant(t *testing.T) {
	t.Parallel()
	r := fixtureOn(t, servers.StartPostgres(t, nil))
	r.Must(pglock.CreateSchema(r.Ctx(), r.pool(""), nil))
	r.s.MustDo("postgres", `create table levels (key bytea, level text);
		create function note() returns trigger language plpgsql as $$
		begin insert into public.levels values (new.key, current_setting('synchronous_commit')); return new; end $$;
		create constraint trigger note after insert on dlm.keys initially deferred for each row execute function note()`)
	for _, c := range []struct{ configured, session, want string }{
		{"on", "off", "on"},
		{"on", "local", "on"},
		{"remote_apply", "off", "remote_apply"},
		{"local", "off", "local"},
		{"off", "off", "off"},
		{"off", "local", "local"},
		{"off", "on", "on"},
	} {
		pool, key := r.pool("&pool_max_conns=1&synchronous_commit="+c.configured), c.configured+"/"+c.session
		_, err := pool.Exec(r.Ctx(), "set synchronous_commit = "+c.session)
		r.Must(err)
		r.Acquire(r.manager(pool, nil, nil), key, time.Minute)
		if got := r.s.MustDo("postgres", "select level from levels where key = '"+key+"'")[0][0]; got != c.want {
			t.Errorf("%+v: the grant was committed with %s", c, got)
		}
	}
}
