package pglock_test

import (
	"fmt"
	"os"
	"slices"
	"sync"
	"testing"

	"github.com/go-dlm/dlm/tests/servers"
)

// Configurations for tests that cannot reuse a server.
var (
	// private is for tests that stop the server, or change its settings, roles or databases.
	private = &servers.PostgresConfig{}
	// durable is for tests of crashes and failovers.
	durable = &servers.PostgresConfig{Durable: true}
)

// reusedServer serves one test at a time, because tests read server-wide views
// such as pg_locks. It reports failures to its current test, and outlives it.
type reusedServer struct {
	servers.TB
	postgres *servers.Postgres
}

var reused struct {
	sync.Mutex
	users    int
	idle     []*reusedServer
	cleanups []func()
}

func (*reusedServer) Cleanup(f func()) {
	reused.Lock()
	defer reused.Unlock()
	reused.cleanups = append(reused.cleanups, f)
}

// Logf also works between tests.
func (*reusedServer) Logf(format string, args ...any) { fmt.Fprintf(os.Stderr, format+"\n", args...) }

// stopIfUnused stops the servers when the last running test has returned its own.
func stopIfUnused() {
	reused.Lock()
	defer reused.Unlock()
	if reused.users--; reused.users > 0 {
		return
	}
	for _, cleanup := range slices.Backward(reused.cleanups) {
		cleanup()
	}
	reused.idle, reused.cleanups = nil, nil
}

// serverFor starts a server. With a nil cfg it reuses an idle one if it can.
func serverFor(t *testing.T, cfg *servers.PostgresConfig) *servers.Postgres {
	t.Helper()
	if cfg != nil {
		return servers.StartPostgres(t, cfg)
	}
	s := &reusedServer{}
	t.Cleanup(stopIfUnused)
	reused.Lock()
	reused.users++
	if len(reused.idle) > 0 {
		s, reused.idle = reused.idle[0], reused.idle[1:]
	}
	reused.Unlock()
	s.TB = t
	if s.postgres == nil {
		s.postgres = servers.StartPostgres(s, nil)
	}
	t.Cleanup(s.recycle)
	return s.postgres
}

func (s *reusedServer) recycle() {
	servers.Until(s, "the sessions of the test have ended", func() bool {
		return len(s.postgres.MustDo("postgres", `select pg_terminate_backend(pid) from pg_stat_activity
			where backend_type = 'client backend' and pid <> pg_backend_pid()`)) == 0
	})
	s.postgres.MustDo("postgres", "drop schema if exists dlm, public cascade; create schema public")
	reused.Lock()
	defer reused.Unlock()
	reused.idle = append(reused.idle, s)
}
