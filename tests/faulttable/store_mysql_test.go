package faulttable

import (
	"context"
	"encoding/binary"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"sync"
	"testing"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/backends/mysqllock"
	"github.com/go-dlm/dlm/internal/longtest"
	"github.com/go-dlm/dlm/tests/rig"
	"github.com/go-dlm/dlm/tests/servers"
)

// mysqlProduct is MySQL or MariaDB. Its rows share the servers, with a table and a user each.
type mysqlProduct struct {
	start func(servers.TB, ...string) *servers.MySQL

	mu      sync.Mutex
	running map[string]*servers.MySQL // by setting
}

func init() {
	products := map[string]*mysqlProduct{"mariadb": {start: servers.StartMariaDB}}
	if longtest.Enabled {
		products["mysql"] = &mysqlProduct{start: servers.StartMySQL}
	}
	for name, p := range products {
		p.running = map[string]*servers.MySQL{}
		register(name,
			row{state: frozen, start: p.with(mysqlStore.frozen)},
			row{state: deadConnections, start: p.with(mysqlStore.deadConnections)},
			row{state: clientClosed, start: p.with(mysqlStore.clientClosed)},
			row{state: credentialsRefused, start: p.with(func(s mysqlStore) *fault { return s.passwordChanges("secret") })},
			row{state: authenticationRequired, start: p.with(func(s mysqlStore) *fault { return s.passwordChanges("") })},
			row{state: proxyErrors, variant: "router", start: p.with(mysqlStore.routerErrors)},
			row{state: nonPrimary, start: p.with(mysqlStore.readOnly)},
			row{state: full, start: p.with(mysqlStore.tableFull)},
			row{state: filesReplaced, start: p.with(mysqlStore.filesReplaced)},
			row{state: sessionChanged, variant: "database", start: p.with(mysqlStore.otherDatabase)},
			row{state: sessionChanged, variant: "settings", start: p.with(mysqlStore.otherSettings)},
			row{state: limitReached, start: p.with(mysqlStore.connectionLimit)},
			row{state: restored, start: p.with(mysqlStore.restored)},
		)
	}
}

func (p *mysqlProduct) server(t *testing.T, setting string) *servers.MySQL {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.running[setting] == nil {
		p.running[setting] = p.start(rig.Outlive(t, table), setting)
		table.Cleanup(func() { delete(p.running, setting) })
	}
	return p.running[setting]
}

type mysqlStore struct {
	rig.Fixture
	product *mysqlProduct
	server  *servers.MySQL
	proxy   *servers.Proxy
	name    string // of the table and the user
}

func (p *mysqlProduct) with(start func(mysqlStore) *fault) func(*testing.T) *fault {
	return func(t *testing.T) *fault {
		s := mysqlStore{Fixture: rig.Fixture{T: t}, product: p, server: p.server(t, "--read-only=OFF"), name: rig.Namespace()}
		s.proxy = servers.StartProxy(t, s.server.Addr())
		s.setUp()
		f := start(s)
		if f.open == nil {
			f.open = s.open("")
		}
		f.witness = openURL(s.server.URL("table=" + s.name))
		return f
	}
}

func (s mysqlStore) do(format string, args ...any) {
	s.Helper()
	_, err := s.server.Do(s.Ctx(), fmt.Sprintf(format, args...))
	s.Must(err)
}

func (s mysqlStore) setUp() {
	opts := &mysqllock.Options{Table: s.name}
	schema, err := mysqllock.SchemaSQL(opts)
	s.Must(err)
	grant, err := mysqllock.GrantSQL(s.name, opts)
	s.Must(err)
	s.do("CREATE USER %s; %s%s", s.name, schema, grant)
}

func (s mysqlStore) open(params string) opener {
	return openURL(fmt.Sprintf("mysql://%s@%s/test?table=%[1]s%[3]s", s.name, s.proxy.Addr(), params))
}

func (s mysqlStore) frozen() *fault { return &fault{begin: s.proxy.Blackhole, end: s.proxy.Resume} }

func (s mysqlStore) deadConnections() *fault { return &fault{begin: s.proxy.Strand} }

func (s mysqlStore) clientClosed() *fault {
	closed, closeAll := context.WithCancel(s.Context())
	var closing sync.WaitGroup
	return &fault{
		open: func(_ context.Context, cfg *dlm.LockConfig) (*dlm.Manager, error) {
			db, err := servers.OpenMySQL(s.name + "@tcp(" + s.proxy.Addr() + ")/test")
			if err != nil {
				return nil, err
			}
			if closed.Err() != nil {
				_ = db.Close()
			} else {
				closing.Go(func() {
					<-closed.Done()
					_ = db.Close()
				})
			}
			return mysqllock.NewLockManager(db, cfg, &mysqllock.Options{Table: s.name})
		},
		begin: func() {
			closeAll()
			closing.Wait()
		},
		cause: `closed its sql\.DB`,
	}
}

// setPassword also ends the clients' connections.
func (s mysqlStore) setPassword(password string) {
	s.proxy.Refuse()
	s.do("ALTER USER %s IDENTIFIED BY '%s'", s.name, password)
	s.proxy.Resume()
}

func (s mysqlStore) passwordChanges(password string) *fault {
	s.setPassword(password)
	return &fault{
		open:  s.open("&password=" + password),
		begin: func() { s.setPassword("other") },
		end:   func() { s.do("ALTER USER %s IDENTIFIED BY '%s'", s.name, password) },
	}
}

// routerErrors has a proxy that greets each client with an error, as MySQL Router does.
func (s mysqlStore) routerErrors() *fault {
	const message = "Can't connect to remote MySQL server"
	packet := append(binary.LittleEndian.AppendUint16([]byte{3 + byte(len(message)), 0, 0, 0, 0xff}, 2003), message...)
	l, err := new(net.ListenConfig).Listen(s.Context(), "tcp", "127.0.0.1:0")
	s.Must(err)
	s.Cleanup(func() { _ = l.Close() })
	go func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			_, _ = c.Write(packet)
			_ = c.Close()
		}
	}()
	return &fault{begin: divert(s.proxy, l.Addr().String()), end: divert(s.proxy, s.server.Addr()), cause: message}
}

// readOnly has a replica that lacks every lock.
func (s mysqlStore) readOnly() *fault {
	replica := s
	replica.server = s.product.server(s.T, "--read-only=ON")
	replica.setUp()
	return &fault{
		begin: divert(s.proxy, replica.server.Addr()),
		end:   func() { s.proxy.Redirect(s.server.Addr()) }, // connections to the replica stay open
		cause: "read-only",
	}
}

// tableFull raises the error of a full tablespace from triggers, so that every write meets it.
func (s mysqlStore) tableFull() *fault {
	return &fault{
		begin: func() {
			for _, write := range []string{"INSERT", "UPDATE"} {
				s.do("CREATE TRIGGER %s_%s BEFORE %[2]s ON %[1]s FOR EACH ROW "+
					"SIGNAL SQLSTATE 'HY000' SET MYSQL_ERRNO = 1114, MESSAGE_TEXT = 'The table is full'", s.name, write)
			}
		},
		end:      func() { s.do("DROP TRIGGER %s_INSERT; DROP TRIGGER %[1]s_UPDATE", s.name) },
		cause:    "table is full",
		outcomes: all(succeeds, get, list),
	}
}

func (s mysqlStore) filesReplaced() *fault {
	path := filepath.Join(s.TempDir(), "password")
	set := func(password string) {
		s.proxy.Refuse()
		s.Must(os.WriteFile(path, []byte(password), 0o600))
		s.setPassword(password)
	}
	set("secret")
	return &fault{open: s.open("&password_file=" + path), begin: func() { set("other") }}
}

// onSharedPools is a fault whose managers use the application's pools.
func (s mysqlStore) onSharedPools(change, reset string) *fault {
	pools := &sharedPools{t: s.T}
	open := func(_ context.Context, cfg *dlm.LockConfig) (*dlm.Manager, error) {
		db, err := servers.OpenMySQL(s.name + "@tcp(" + s.proxy.Addr() + ")/test")
		if err != nil {
			return nil, err
		}
		if err := pools.addDB(db, change, reset); err != nil {
			return nil, err
		}
		return mysqllock.NewLockManager(db, cfg, &mysqllock.Options{Table: s.name})
	}
	return &fault{open: open, begin: pools.set(true), end: pools.set(false)}
}

// otherDatabase has the lock table too.
func (s mysqlStore) otherDatabase() *fault {
	s.do("CREATE DATABASE %s; CREATE TABLE %[1]s.%[1]s LIKE test.%[1]s; GRANT ALL ON %[1]s.* TO %[1]s", s.name)
	return s.onSharedPools("USE "+s.name, "USE test")
}

func (s mysqlStore) otherSettings() *fault {
	return s.onSharedPools(
		"SET time_zone = '+09:00', sql_mode = 'ANSI_QUOTES,NO_BACKSLASH_ESCAPES', character_set_client = latin1",
		"SET time_zone = DEFAULT, sql_mode = DEFAULT, character_set_client = utf8mb4")
}

func (s mysqlStore) connectionLimit() *fault {
	limit := func(n int) func() {
		return func() { s.do("ALTER USER %s WITH MAX_USER_CONNECTIONS %d", s.name, n) }
	}
	limit(1000)() // the server counts only the connections of users with a limit
	other, err := servers.OpenMySQL(s.name + "@tcp(" + s.server.Addr() + ")/test")
	s.Must(err)
	s.Cleanup(func() { _ = other.Close() })
	s.Must(other.PingContext(s.Ctx()))
	return &fault{begin: limit(1), end: limit(1000), cause: "max_user_connections", outcomes: refusesNewClients()}
}

// restored replaces the table by a copy, as loading a dump does.
func (s mysqlStore) restored() *fault {
	f := &fault{notApplicable: map[call]string{"IdleProcess": "its tokens can repeat until the backup is a minute old; see docs/stores/mysql.md"}}
	return restoring(f, func() func() {
		s.do("CREATE TABLE %s_copy LIKE %[1]s; INSERT INTO %[1]s_copy SELECT * FROM %[1]s", s.name)
		return func() { s.do("RENAME TABLE %s TO %[1]s_lost, %[1]s_copy TO %[1]s", s.name) }
	})
}
