package faulttable

import (
	"context"
	"database/sql"
	"fmt"
	"testing"

	"github.com/jackc/pgx/v5/pgxpool"
	_ "github.com/lib/pq" // the driver "postgres"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/backends/pglock"
)

// What an application can do to the sessions of its pool.
const (
	// The schema tenant has lock tables too.
	postgresSettings = `set search_path = tenant; set time zone 'Asia/Tokyo'; set datestyle = 'German';
		set default_transaction_isolation = 'serializable'; set bytea_output = 'escape'; set client_min_messages = 'error';
		set synchronous_commit = off; set extra_float_digits = -3;
		create temp table keys (like tenant.keys including all); create temp table meta (like tenant.meta)`
	postgresReadOnly = `set default_transaction_read_only = on`
	// The role tenant may not use the locks.
	postgresRole  = `set role tenant`
	postgresReset = `discard all`
)

func init() {
	for _, c := range []postgresClient{postgresTables, postgresSQL} {
		register(string(c),
			row{state: sessionChanged, variant: "settings", start: c.sessionChanged("pgx", postgresSettings, "")},
			row{state: sessionChanged, variant: "read-only", start: c.sessionChanged("pgx", postgresReadOnly, "default_transaction_read_only")},
			row{state: sessionChanged, variant: "role", start: c.sessionChanged("pgx", postgresRole, "permission denied for schema dlm")},
		)
	}
	register(string(postgresSQL), row{state: sessionChanged, variant: "settings-pq", start: postgresSQL.sessionChanged("postgres", postgresSettings, "")})
	// Advisory mode has a connection of its own, so nothing may fail.
	everything := postgresSettings + ";" + postgresReadOnly + ";" + postgresRole + "; select pg_advisory_unlock_all()"
	register(string(postgresAdvisory), row{state: sessionChanged, start: postgresAdvisory.sessionChanged("", everything, "")})
}

// sessionChanged runs statements in all sessions of the pools. If cause is not empty, calls
// may fail with it. sqlDriver applies to database/sql.
func (c postgresClient) sessionChanged(sqlDriver, change, cause string) func(*testing.T) *fault {
	return func(t *testing.T) *fault {
		s, pools := c.start(t), &sharedPools{t: t}
		tenant := &pglock.Options{Schema: "tenant"}
		schema, err := pglock.SchemaSQL(tenant)
		s.must(err)
		grants, err := pglock.GrantSQL("app", tenant)
		s.must(err)
		s.do("create role tenant; grant tenant to app;" + schema + ";" + grants)
		f := &fault{begin: pools.set(true), end: pools.set(false), cause: cause}
		f.open = func(_ context.Context, cfg *dlm.LockConfig) (*dlm.Manager, error) {
			if c == postgresSQL {
				return s.openOnSharedDB(pools, sqlDriver, change, cfg)
			}
			return s.openOnSharedPool(pools, change, cfg)
		}
		if cause != "" {
			f.outcomes = all(mayFail, setUp, tryLock, acquire, extend, release, get, list, closing, heldLock, waiter, election)
		}
		return s.fault("", f)
	}
}

func (s *postgresStore) openOnSharedDB(pools *sharedPools, sqlDriver, change string, cfg *dlm.LockConfig) (*dlm.Manager, error) {
	db, err := sql.Open(sqlDriver, s.url(""))
	if err != nil {
		return nil, err
	}
	if err := pools.addDB(db, change, postgresReset); err != nil {
		return nil, err
	}
	b, err := pglock.NewDB(db, nil)
	if err != nil {
		return nil, err
	}
	return dlm.NewManager(b, cfg)
}

func (s *postgresStore) openOnSharedPool(pools *sharedPools, change string, cfg *dlm.LockConfig) (*dlm.Manager, error) {
	ctx := s.t.Context()
	pool, err := pgxpool.New(ctx, s.url(fmt.Sprint("&pool_max_conns=", sharedPoolSize)))
	if err != nil {
		return nil, err
	}
	s.t.Cleanup(pool.Close)
	err = pools.add(func(changed bool) error {
		for range sharedPoolSize {
			conn, err := pool.Acquire(ctx)
			if err != nil {
				return err
			}
			defer conn.Release() // not before all are taken
			if _, err := conn.Exec(ctx, pick(changed, change, postgresReset)); err != nil {
				return err
			}
		}
		return nil
	})
	switch {
	case err != nil:
		return nil, err
	case s.client == postgresAdvisory:
		return pglock.NewAdvisoryLockManager(pool, cfg, nil)
	}
	return pglock.NewLockManager(pool, cfg, nil)
}
