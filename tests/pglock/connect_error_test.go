package pglock_test

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/stdlib"

	"github.com/go-dlm/dlm/backends/pglock"
	"github.com/go-dlm/dlm/dlmurl"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/history"
	_ "github.com/go-dlm/dlm/history/pgjournal"
	"github.com/go-dlm/dlm/tests/servers"
)

// firstUses are the ways in which dlm connects to PostgreSQL.
var firstUses = map[string]func(t *testing.T, url string) error{
	"table mode":    acquireAt,
	"advisory mode": func(t *testing.T, url string) error { return acquireAt(t, url+"&mode=advisory") },
	"create_schema": func(t *testing.T, url string) error { return acquireAt(t, url+"&create_schema=true") },
	"database/sql": func(t *testing.T, url string) error {
		db := stdlib.OpenDB(*newPool(t, url, nil).Config().ConnConfig)
		defer db.Close()
		return pglock.CreateSchemaDB(t.Context(), db, nil)
	},
	"journal": func(t *testing.T, url string) error {
		_, err := history.OpenReader(t.Context(), url)
		return err
	},
	"journal's setup": func(t *testing.T, url string) error {
		loc, err := history.Parse(url, nil)
		if err != nil {
			t.Fatal(err)
		}
		return loc.Schema.Apply(t.Context())
	},
}

func acquireAt(t *testing.T, url string) error {
	b, err := dlmurl.OpenBackend(t.Context(), url)
	if err != nil {
		return err
	}
	defer b.Close()
	_, err = b.Acquire(t.Context(), driver.Request{Key: "k", Owner: "a", TTL: time.Minute, Limit: 1})
	return err
}

// pgx lists each attempt to connect, and the first one is often not the cause.
func TestConnectErrorStartsWithCause(t *testing.T) {
	t.Parallel()
	plain := servers.StartPostgres(t, &servers.PostgresConfig{HBA: []string{"host all app 127.0.0.1/32 password"}})
	secure := servers.StartPostgres(t, &servers.PostgresConfig{TLS: true, HBA: []string{"hostssl all app 127.0.0.1/32 password"}})
	for _, s := range []*servers.Postgres{plain, secure} {
		s.MustDo("postgres", "CREATE ROLE app LOGIN PASSWORD 'pw'")
	}
	down := servers.StartProxy(t, plain.Addr())
	down.Refuse()
	const password = `password authentication failed for user "app"`
	for _, c := range []struct {
		name, url, cause string
		problem          pglock.Problem // empty if a retry may succeed
	}{
		{"password", "app:bad@" + plain.Addr() + "/postgres?sslmode=prefer", password, pglock.ProblemAuth},
		{"database", "app:pw@" + plain.Addr() + "/none?sslmode=prefer", `database "none" does not exist`, pglock.ProblemDatabase},
		{"pg_hba.conf", "other@" + plain.Addr() + "/postgres?sslmode=prefer", "no pg_hba.conf entry", pglock.ProblemAuth},
		{"pg_hba.conf, plaintext first", "other@" + plain.Addr() + "/postgres?sslmode=allow", "no pg_hba.conf entry", pglock.ProblemAuth},
		{"read-only", "app:pw@" + plain.Addr() + "/postgres?target_session_attrs=read-write&default_transaction_read_only=on", "ValidateConnect failed: read only", ""},
		{"password over TLS", "app:bad@" + secure.Addr() + "/postgres?sslmode=allow", password, pglock.ProblemAuth},
		{"database over TLS", "app:pw@" + secure.Addr() + "/none?sslmode=allow", `database "none" does not exist`, pglock.ProblemDatabase},
		{"first host down", "app:bad@" + down.Addr() + "," + plain.Addr() + "/postgres?sslmode=prefer", password, pglock.ProblemAuth},
		{"TLS required", "app:pw@" + plain.Addr() + "/postgres?sslmode=require", "tls error: server refused TLS", pglock.ProblemTLS},
	} {
		for name, use := range firstUses {
			t.Run(c.name+"/"+name, func(t *testing.T) {
				err := use(t, "postgres://"+c.url)
				if !errors.As(err, new(*pgconn.ConnectError)) {
					t.Fatalf("got %v, want an error of connecting", err)
				}
				before, after, found := strings.Cut(err.Error(), c.cause)
				if !found || strings.Contains(before, "connect") || strings.Contains(before, "127.0.0.1") || strings.Contains(after, "refused TLS") {
					t.Errorf("%q does not start with %q alone", err, c.cause)
				}
				var problem pglock.Problem
				if e, ok := errors.AsType[*pglock.ServerError](err); ok {
					problem = e.Problem
				}
				if !strings.HasPrefix(name, "journal") && problem != c.problem {
					t.Errorf("%v: the problem is %q, want %q", err, problem, c.problem)
				}
			})
		}
	}
}
