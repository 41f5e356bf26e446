package faulttable

import (
	"context"
	"database/sql"
	"net"
	"os"
	"path/filepath"
	"sync"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgproto3"
	"github.com/jackc/pgx/v5/pgxpool"
	_ "github.com/jackc/pgx/v5/stdlib" // the driver "pgx"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/backends/pglock"
	"github.com/go-dlm/dlm/tests/servers"
)

// postgresClient is a way to use PostgreSQL, and the name of its store in the table.
type postgresClient string

const (
	postgresTables   postgresClient = "postgres"
	postgresAdvisory postgresClient = "postgres-advisory"
	postgresSQL      postgresClient = "postgres-sql"
)

func init() {
	for _, c := range []postgresClient{postgresTables, postgresAdvisory, postgresSQL} {
		closed, files := row{state: clientClosed, start: c.clientClosed}, row{state: filesReplaced, start: c.filesReplaced}
		switch c {
		case postgresAdvisory:
			closed = row{state: clientClosed, notApplicable: "the session only copies the pool's configuration, and the pool may be closed"}
		case postgresSQL:
			files = row{state: filesReplaced, notApplicable: "the application's driver reads the files"}
		case postgresTables:
			register(string(c), row{state: proxyErrors, variant: "http", start: c.httpErrors})
		}
		register(string(c),
			row{state: frozen, start: c.frozen},
			row{state: deadConnections, start: c.deadConnections},
			closed,
			row{state: credentialsRefused, start: c.credentialsRefused},
			row{state: authenticationRequired, start: c.authenticationRequired},
			row{state: proxyErrors, variant: "pooler", start: c.poolerErrors},
			row{state: nonPrimary, start: c.standby},
			row{state: full, start: c.lockTableFull},
			files,
			row{state: limitReached, start: c.connectionLimit},
			row{state: restored, start: c.restored},
		)
	}
}

// postgresStore is a server behind a proxy. The role app needs a password while it is a
// member of guarded.
type postgresStore struct {
	*servers.Postgres
	t      *testing.T
	client postgresClient
	proxy  *servers.Proxy
}

func (c postgresClient) start(t *testing.T, settings ...string) *postgresStore {
	s := &postgresStore{t: t, client: c, Postgres: servers.StartPostgres(t, &servers.PostgresConfig{
		Settings: append(settings, "password_encryption=md5"), // SCRAM is slow under the race detector
		HBA:      []string{"host all +guarded 127.0.0.1/32 md5", "host all app 127.0.0.1/32 trust"},
	})}
	s.proxy = servers.StartProxy(t, s.Addr())
	schema, err := pglock.SchemaSQL(nil)
	s.must(err)
	grants, err := pglock.GrantSQL("app", nil)
	s.must(err)
	s.do("create role guarded; create role app login password 'secret';" + schema + ";" + grants)
	return s
}

func (s *postgresStore) must(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

func (s *postgresStore) do(text string) [][]string { return s.MustDo("postgres", text) }

// reconnectAfter returns a function that runs a statement while no client is connected.
func (s *postgresStore) reconnectAfter(text string) func() {
	return func() {
		s.proxy.Refuse()
		s.do(text)
		s.proxy.Resume()
	}
}

func (s *postgresStore) url(params string) string {
	return "postgres://app@" + s.proxy.Addr() + "/postgres?sslmode=disable" + params
}

// fault completes f. Its managers connect through the proxy, with further parameters.
func (s *postgresStore) fault(params string, f *fault) *fault {
	mode := ""
	if s.client == postgresAdvisory {
		mode = "&mode=advisory"
	}
	if f.open == nil && s.client == postgresSQL {
		f.open = s.overSQL(params, func(closeDB func()) { s.t.Cleanup(closeDB) })
	} else if f.open == nil {
		f.open = openURL(s.url(params + mode))
	}
	f.witness = openURL(s.URL("postgres") + mode)
	f.leftovers = func() (left []string) {
		for _, cells := range s.do(`select 'ticket for ' || encode(key, 'escape') from dlm.tickets
			union all select 'advisory lock of process ' || pid from pg_locks where locktype = 'advisory'`) {
			left = append(left, cells[0])
		}
		return left
	}
	return f
}

// cutting is fault for a state that ends the connections.
func (s *postgresStore) cutting(params string, f *fault) *fault {
	if s.client == postgresAdvisory {
		f.losesLocks = "an advisory lock ends with its connection"
		f.outcomes = all(mayFail, release, closing, heldLock) // the lock is gone, so they need no request
		if f.cause != "" {
			f.cause += "|connection was lost with all locks" // a release can be the first to meet the cut
		}
	}
	return s.fault(params, f)
}

// overSQL opens managers with a *sql.DB each, and passes the function that closes it to opened.
func (s *postgresStore) overSQL(params string, opened func(closeDB func())) opener {
	return openOverSQL(s.url(params), opened)
}

func openOverSQL(url string, opened func(closeDB func())) opener {
	return func(_ context.Context, cfg *dlm.LockConfig) (*dlm.Manager, error) {
		db, err := sql.Open("pgx", url)
		if err != nil {
			return nil, err
		}
		opened(func() { _ = db.Close() })
		b, err := pglock.NewDB(db, nil)
		if err != nil {
			return nil, err
		}
		return dlm.NewManager(b, cfg)
	}
}

func (c postgresClient) frozen(t *testing.T) *fault {
	s := c.start(t)
	return s.fault("", &fault{begin: s.proxy.Blackhole, end: s.proxy.Resume})
}

func (c postgresClient) deadConnections(t *testing.T) *fault {
	s := c.start(t)
	return s.cutting("", &fault{begin: s.proxy.Strand})
}

func (c postgresClient) clientClosed(t *testing.T) *fault {
	s := c.start(t)
	var mu sync.Mutex
	var closers []func()
	closed := false
	opened := func(closeClient func()) {
		mu.Lock()
		defer mu.Unlock()
		if closers = append(closers, closeClient); closed {
			closeClient()
		}
	}
	f := &fault{open: s.overSQL("", opened), begin: func() {
		mu.Lock()
		defer mu.Unlock()
		closed = true
		for _, closeClient := range closers {
			closeClient()
		}
	}}
	if c == postgresTables {
		const private = "renewals use a private pool, which the application cannot close"
		f.notApplicable = map[call]string{extend: private, heldLock: private}
		f.open = func(ctx context.Context, cfg *dlm.LockConfig) (*dlm.Manager, error) {
			pool, err := pgxpool.New(ctx, s.url(""))
			if err != nil {
				return nil, err
			}
			opened(pool.Close)
			return pglock.NewLockManager(pool, cfg, nil)
		}
	}
	f = s.fault("", f)
	f.leftovers = nil // no client is left to withdraw a ticket; List shows that it expires
	return f
}

func (c postgresClient) credentialsRefused(t *testing.T) *fault {
	s := c.start(t)
	s.do("grant guarded to app")
	return s.cutting("&password=secret", &fault{
		begin: s.reconnectAfter("alter role app password 'other'"),
		end:   func() { s.do("alter role app password 'secret'") },
		cause: credentialsRefused.cause,
	})
}

func (c postgresClient) authenticationRequired(t *testing.T) *fault {
	s := c.start(t)
	return s.cutting("", &fault{
		begin: s.reconnectAfter("grant guarded to app"),
		end:   func() { s.do("revoke guarded from app") },
		cause: authenticationRequired.cause,
	})
}

// answering is the fault of a proxy that answers each startup message itself.
func (s *postgresStore) answering(response []byte, cause string) *fault {
	l, err := new(net.ListenConfig).Listen(s.t.Context(), "tcp", "127.0.0.1:0")
	s.must(err)
	s.t.Cleanup(func() { _ = l.Close() })
	go func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			go func() {
				defer c.Close()
				if _, err := pgproto3.NewBackend(c, c).ReceiveStartupMessage(); err == nil {
					_, _ = c.Write(response)
				}
			}()
		}
	}()
	return s.cutting("", &fault{begin: divert(s.proxy, l.Addr().String()), end: divert(s.proxy, s.Addr()), cause: cause})
}

func (c postgresClient) poolerErrors(t *testing.T) *fault {
	const message = "server login has been failing, try again later"
	s := c.start(t)
	response, err := (&pgproto3.ErrorResponse{Severity: "FATAL", Code: "08P01", Message: message}).Encode(nil)
	s.must(err)
	return s.answering(response, message)
}

func (c postgresClient) httpErrors(t *testing.T) *fault {
	return c.start(t).answering([]byte("HTTP/1.1 503 Service Unavailable\r\n\r\n"), "not PostgreSQL")
}

func (c postgresClient) standby(t *testing.T) *fault {
	s := c.start(t)
	standby := servers.StartPostgres(t, &servers.PostgresConfig{ReplicaOf: s.Postgres})
	f := s.cutting("", &fault{
		begin: func() {
			end := s.do("select pg_current_wal_lsn()")[0][0]
			servers.Until(t, "the standby has the locks", func() bool {
				return standby.MustDo("postgres", "select pg_last_wal_replay_lsn() >= '"+end+"'")[0][0] == "t"
			})
			divert(s.proxy, standby.Addr())()
		},
		end:   func() { s.proxy.Redirect(s.Addr()) }, // connections to the standby stay open
		cause: "standby",
	})
	if c != postgresAdvisory {
		f.outcomes = all(succeeds, get, list)
	}
	return f
}

// lockTableFull exhausts the shared memory for locks, of which every write needs some.
func (c postgresClient) lockTableFull(t *testing.T) *fault {
	s := c.start(t, "max_locks_per_transaction=10")
	s.do(`create function fill() returns boolean language plpgsql as $$
		declare
			taken int := 0;
		begin
			loop
				perform pg_advisory_lock(0, (random() * 2e9)::int);
				taken := taken + 1;
			end loop;
		exception when out_of_memory then
			return taken = 0 and not exists (select from pg_locks where not fastpath and locktype <> 'advisory');
		end $$`)
	filler, err := pgx.Connect(t.Context(), s.URL("postgres"))
	s.must(err)
	t.Cleanup(func() { _ = filler.Close(context.Background()) })
	f := s.fault("", &fault{
		begin: func() {
			servers.Until(t, "no transaction will free a lock", func() (done bool) {
				s.must(filler.QueryRow(t.Context(), "select fill()").Scan(&done))
				return done
			})
		},
		end:      func() { s.must(filler.Close(t.Context())) },
		cause:    "out of shared memory",
		outcomes: all(mayFail, get, list), // a read needs such locks only on a new connection
	})
	if c == postgresAdvisory { // each release makes room
		f.outcomes = all(mayFail, setUp, tryLock, acquire, extend, release, get, list, closing, heldLock, waiter, election)
	}
	return f
}

func (c postgresClient) filesReplaced(t *testing.T) *fault {
	s := c.start(t)
	s.do("grant guarded to app")
	path := filepath.Join(t.TempDir(), "password")
	s.must(os.WriteFile(path, []byte("secret"), 0o600))
	return s.cutting("&password_file="+path, &fault{begin: func() {
		s.proxy.Refuse()
		s.must(os.WriteFile(path, []byte("other"), 0o600))
		s.reconnectAfter("alter role app password 'other'")()
	}})
}

func (c postgresClient) connectionLimit(t *testing.T) *fault {
	s := c.start(t)
	return s.fault("", &fault{
		begin: func() { s.do("alter role app connection limit 0") }, end: func() { s.do("alter role app connection limit -1") },
		cause: "too many connections.*raise the connection limit", outcomes: refusesNewClients(),
	})
}

func (c postgresClient) restored(t *testing.T) *fault {
	s := c.start(t)
	f := s.fault("", &fault{})
	if c == postgresAdvisory {
		f.losesLocks = "an advisory lock ends with its connection"
		f.tokensRepeat, f.warning = "the token comes from a sequence", "the token sequence went backwards"
	}
	return restoring(f, func() func() {
		restore := s.Snapshot()
		s.do("select setval('dlm.adv_numbers', 1000000000)") // more than the sessions after the restore will skip
		return restore
	})
}
