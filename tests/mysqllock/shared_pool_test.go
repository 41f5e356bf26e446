package mysqllock_test

import (
	"context"
	"database/sql"
	sqldriver "database/sql/driver"
	"errors"
	"fmt"
	"net/url"
	"strings"
	"time"

	"github.com/go-sql-driver/mysql"

	"github.com/go-dlm/dlm/backends/mysqllock"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/tests/rig"
)

// singleConnection returns a pool in which each statement meets the state that the last one left.
func (f *fixture) singleConnection() *sql.DB {
	db := f.db()
	db.SetMaxOpenConns(1)
	return db
}

// tracer is a DSN that connects through a wrapper, as with a package for tracing.
type tracer string

func (tracer) Driver() sqldriver.Driver { return mysql.MySQLDriver{} }

func (t tracer) Connect(context.Context) (sqldriver.Conn, error) {
	c, err := t.Driver().Open(string(t))
	if err != nil {
		return nil, err
	}
	return &tracedConn{c, c.(sqldriver.ExecerContext), c.(sqldriver.QueryerContext)}, nil
}

type tracedConn struct {
	sqldriver.Conn
	sqldriver.ExecerContext
	sqldriver.QueryerContext
}

func (f *fixture) tracedDB() *sql.DB {
	db := sql.OpenDB(tracer(f.server.DSN("test")))
	f.Cleanup(func() { db.Close() })
	return db
}

// beforeAndAfterFirstUse runs a test twice, the second time with a backend that has made a call.
func (f *fixture) beforeAndAfterFirstUse(name string, open func(*fixture) *sql.DB, test func(*fixture, *sql.DB, *mysqllock.Backend)) {
	for _, used := range []bool{false, true} {
		f.run(fmt.Sprintf("%s/used=%t", name, used), func(f *fixture) {
			db := open(f)
			db.SetMaxOpenConns(1)
			b := f.over(db)
			if used {
				f.Must(b.Release(f.Ctx(), f.Granted(b, request("k", "first"))))
			}
			test(f, db, b)
		})
	}
}

// excludes checks that b and a client with a pool of its own have the same locks and clock.
func (f *fixture) excludes(b *mysqllock.Backend) {
	f.Helper()
	refused := func(b driver.Backend, key string) {
		f.Helper()
		if held := f.Refused(b, request(key, "refused")); held.Remaining < 58*time.Minute || held.Remaining > time.Hour {
			f.Errorf("a lease of an hour has %v left", held.Remaining)
		}
	}
	lease := f.Granted(b, request("k", "a"))
	refused(f.backend(), "k")
	f.Must(f.extend(b, lease))
	f.Must(b.Release(f.Ctx(), lease))
	other := f.backend()
	if next := f.Granted(other, request("k", "b")); next.Token <= lease.Token {
		f.Errorf("token %d follows %d", next.Token, lease.Token)
	}
	f.Granted(other, request("unknown", "b"))
	refused(b, "k")
	refused(b, "unknown")
	if list, err := b.List(f.Ctx(), "", "", 10); err != nil || len(list) != 2 {
		f.Errorf("List = %+v, %v", list, err)
	}
}

func testDatabase(f *fixture) {
	withTable, empty := rig.Namespace(), rig.Namespace()
	f.do(fmt.Sprintf("CREATE DATABASE %s; CREATE TABLE %[1]s.dlm_locks LIKE dlm_locks; CREATE DATABASE %s", withTable, empty))
	for pool, open := range map[string]func(*fixture) *sql.DB{"plain": (*fixture).singleConnection, "traced": (*fixture).tracedDB} {
		for name, tenant := range map[string]string{"with the table": withTable, "empty": empty} {
			f.beforeAndAfterFirstUse(pool+"/"+name, open, func(f *fixture, db *sql.DB, b *mysqllock.Backend) {
				f.exec(db, "USE "+tenant)
				f.Must(mysqllock.CreateSchema(f.Ctx(), db, nil))
				f.excludes(b)
				f.finds(b, "schema", driver.SeverityOK, "`test`.`dlm_locks`")
				var selected string
				f.Must(db.QueryRowContext(f.Ctx(), "SELECT DATABASE()").Scan(&selected))
				if tables := f.do("SHOW TABLES FROM " + empty); selected != tenant || len(tables) > 0 {
					f.Errorf("the session is in %s, and the empty database has %q", selected, tables)
				}
			})
		}
	}
	f.run("none in the DSN", func(f *fixture) {
		db := f.openDB(f.server.DSN(""))
		db.SetMaxOpenConns(1)
		b := f.over(db)
		f.cannotLock(b, mysqllock.ProblemDatabase, "DATABASE.NAME")
		f.exec(db, "USE test")
		f.Must(b.Release(f.Ctx(), f.Granted(b, request("k", "first"))))
		f.exec(db, "USE "+withTable)
		f.excludes(b)
	})
	for _, charset := range []string{"utf8mb4", "latin1", "gbk"} {
		f.run("unusual name in "+charset, func(f *fixture) {
			name := rig.Namespace() + "`'ö縗"
			f.do("CREATE DATABASE `" + strings.ReplaceAll(name, "`", "``") + "`")
			dsn := f.server.DSN(url.PathEscape(name))
			db := f.openDB(dsn + "charset=" + charset)
			f.Must(mysqllock.CreateSchema(f.Ctx(), db, nil))
			f.Granted(f.over(db), request("k", "a"))
			f.Refused(f.over(f.openDB(dsn)), request("k", "b"))
		})
	}
}

// Locks work in these states, and leave them as they are.
func testSessionStates(f *fixture) {
	const settings = "SELECT CONCAT_WS(' ', @@autocommit, @@sql_log_bin, @@sql_select_limit, @@time_zone, @@character_set_client, " +
		"@@server_id, ROUND((@@timestamp - UNIX_TIMESTAMP(SYSDATE())) / 300) + 0) LIMIT 1"
	states := []string{
		"SET timestamp = 1000000000",
		"SET timestamp = UNIX_TIMESTAMP() + 7200, time_zone = '+05:45'",
		"SET timestamp = UNIX_TIMESTAMP() - 300, time_zone = '-08:00'",
		"SET timestamp = UNIX_TIMESTAMP() + 300, autocommit = 0",
		"SET sql_select_limit = 0",
		"SET sql_select_limit = 1",
		"SET sql_log_bin = 0",
		"SET NAMES latin1",
		"SET character_set_results = NULL",
		"SET sql_mode = 'ANSI,NO_BACKSLASH_ESCAPES', sql_auto_is_null = 1, max_sort_length = 64, div_precision_increment = 0",
		"CREATE TEMPORARY TABLE report (n INT)",
		"LOCK TABLES dlm_locks READ; UNLOCK TABLES",
	}
	if f.server.MariaDB {
		states = append(states, "SET server_id = 7, skip_replication = 1")
	}
	for _, state := range states {
		f.beforeAndAfterFirstUse(state, (*fixture).singleConnection, func(f *fixture, db *sql.DB, b *mysqllock.Backend) {
			for text := range strings.SplitSeq(state, "; ") {
				f.exec(db, text)
			}
			var before, after string
			f.Must(db.QueryRowContext(f.Ctx(), settings).Scan(&before))
			f.excludes(b)
			f.finds(b, "rights", driver.SeverityOK, "")
			f.Must(db.QueryRowContext(f.Ctx(), settings).Scan(&after))
			if after != before {
				f.Errorf("the session's settings changed from %s to %s", before, after)
			}
		})
	}
	// The backend closes such a connection, as it does after a demotion.
	f.beforeAndAfterFirstUse("read only", (*fixture).singleConnection, func(f *fixture, db *sql.DB, b *mysqllock.Backend) {
		f.exec(db, "SET SESSION TRANSACTION READ ONLY")
		f.cannotLock(b, mysqllock.ProblemReadOnly, "")
		f.excludes(b)
	})
}

// A connection in one of these states is passed over. If there is no other, the error names the state.
func testUnusableSessions(f *fixture) {
	other := rig.Namespace()
	f.do(fmt.Sprintf("CREATE TABLE %s LIKE dlm_locks", other))
	like := "CREATE TEMPORARY TABLE dlm_locks LIKE " + other
	for name, c := range map[string]struct {
		statements []string
		text       string
	}{
		"transaction":           {[]string{"BEGIN"}, "BeginTx"},
		"XA transaction":        {[]string{"XA START 'x'"}, "BeginTx"},
		"locked tables":         {[]string{"LOCK TABLES " + other + " READ"}, "LOCK TABLES"},
		"temporary table":       {[]string{like}, "temporary table"},
		"temporary, autocommit": {[]string{like, "SET autocommit = 0"}, "temporary table"},
		"temporary copy":        {[]string{"CREATE TEMPORARY TABLE dlm_locks AS SELECT * FROM dlm_locks"}, "temporary table"},
		"temporary, unrelated":  {[]string{"CREATE TEMPORARY TABLE dlm_locks (n INT)"}, "temporary table"},
	} {
		for pool, open := range map[string]func(*fixture) *sql.DB{"plain": (*fixture).singleConnection, "traced": (*fixture).tracedDB} {
			f.beforeAndAfterFirstUse(name+"/"+pool, open, func(f *fixture, db *sql.DB, b *mysqllock.Backend) {
				for _, text := range c.statements {
					f.exec(db, strings.Replace(text, "'x'", "'"+f.opts.Prefix+"'", 1))
				}
				_, err := b.Acquire(f.Ctx(), request("k", "refused"))
				if !errors.Is(err, driver.ErrNotApplied) || !strings.Contains(err.Error(), c.text) {
					f.Fatalf("Acquire: %v, want an error with %q", err, c.text)
				}
				db.SetMaxOpenConns(2)
				db.SetMaxIdleConns(2)
				f.excludes(b)
			})
		}
	}
}
