package cmd_test

import (
	"testing"

	"github.com/go-dlm/dlm/tests/servers"
)

// failingStore is a store with a failure that begins and ends on demand.
type failingStore struct {
	store
	fail, repair func()
}

func redisRefusing(t *testing.T) failingStore {
	r := servers.StartRedis(t, nil)
	r.MustDo("ACL", "SETUSER", "app", "on", ">secret", "~*", "&*", "+@all")
	return failingStore{
		store{url: "redis://app:secret@" + r.Addr()},
		func() {
			r.MustDo("ACL", "SETUSER", "app", "off")
			r.MustDo("CLIENT", "KILL", "USER", "app")
		},
		func() { r.MustDo("ACL", "SETUSER", "app", "on") },
	}
}

func redisAway(t *testing.T) failingStore {
	r := servers.StartRedis(t, &servers.RedisConfig{Persist: true})
	return failingStore{redisStore(r), r.Kill, r.Restart}
}

func postgresRefusing(t *testing.T) failingStore {
	p := servers.StartPostgres(t, &servers.PostgresConfig{HBA: []string{"host all app 127.0.0.1/32 password"}})
	p.MustDo("postgres", "create role app superuser login password 'secret'")
	return failingStore{
		store{url: p.URLFor("app", "secret", "postgres") + "&create_schema=true"},
		func() {
			p.MustDo("postgres", "alter role app password 'other'")
			p.MustDo("postgres", "select pg_terminate_backend(pid) from pg_stat_activity where usename = 'app'")
		},
		func() { p.MustDo("postgres", "alter role app password 'secret'") },
	}
}

func postgresAway(t *testing.T) failingStore {
	p := servers.StartPostgres(t, nil)
	return failingStore{store{url: p.URL("postgres") + "&create_schema=true"}, p.Kill, p.Restart}
}

func forEachFailure(t *testing.T, test func(*testing.T, failingStore)) {
	t.Parallel()
	for name, start := range map[string]func(*testing.T) failingStore{
		"redis refuses": redisRefusing, "redis away": redisAway, "postgres refuses": postgresRefusing, "postgres away": postgresAway,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			test(t, start(t))
		})
	}
}

// The failure lasts until the holder's first renewal. The waiter polls every second.
func TestJobsSurviveAFailure(t *testing.T) {
	forEachFailure(t, func(t *testing.T, s failingStore) {
		holder, token := s.hold(t, "k", "--ttl", "24s", "--grace", "2.1s")
		waiter := s.queue(t, "k", "--wait", "1h")
		s.fail()
		holder.says("cannot renew")
		s.repair()
		holder.says("was renewed")
		s.heldWith(t, "k", token)
		holder.let()
		waiter.line()
		waiter.let()
	})
}
