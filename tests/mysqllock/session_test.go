package mysqllock_test

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"net/url"
	"strings"
	"sync"
	"time"

	"github.com/go-dlm/dlm/backends/mysqllock"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/tests/rig"
	"github.com/go-dlm/dlm/tests/servers"
)

func quoted(name, value string) string { return name + "=" + url.QueryEscape("'"+value+"'") }

// A client with unusual settings and one with the defaults agree on every step.
func testSettings(f *fixture) {
	isolation, modes := "transaction_isolation", "ANSI,NO_BACKSLASH_ESCAPES,NO_UNSIGNED_SUBTRACTION,HIGH_NOT_PRECEDENCE,PAD_CHAR_TO_FULL_LENGTH"
	if f.server.MariaDB {
		isolation, modes = "tx_isolation", modes+",ORACLE,EMPTY_STRING_IS_NULL,SIMULTANEOUS_ASSIGNMENT"
	}
	for name, params := range map[string][]string{
		"autocommit":       {"autocommit=0"},
		"chain":            {"completion_type=CHAIN"},
		"autocommit+chain": {"autocommit=0", "completion_type=CHAIN", quoted(isolation, "SERIALIZABLE")},
		"driver":           {"clientFoundRows=true", "columnsWithAlias=true", "interpolateParams=true", "multiStatements=true", "compress=true"},
		"east":             {"parseTime=true", "loc=Local", quoted("time_zone", "+13:00")},
		"west":             {"parseTime=true", quoted("time_zone", "-12:00")},
		"latin1":           {"charset=latin1"},
		"gbk":              {"charset=gbk"},
		"not strict":       {quoted("sql_mode", ""), "autocommit=0"},
		"modes":            {quoted("sql_mode", modes), "autocommit=0"},
		"safe updates":     {"sql_safe_updates=1", "unique_checks=0", "foreign_key_checks=0"},
		"read uncommitted": {quoted(isolation, "READ-UNCOMMITTED")},
		"serializable":     {quoted(isolation, "SERIALIZABLE")},
		"statement log":    {"binlog_format=STATEMENT"},
	} {
		f.run(name, func(f *fixture) {
			db := f.db(params...)
			db.SetMaxOpenConns(1)
			f.opts.Table = rig.Namespace()
			f.Must(mysqllock.CreateSchema(f.Ctx(), db, &f.opts))
			before := f.settingsOf(db)
			f.agrees(db, f.over(db))
			if after := f.settingsOf(db); after != before {
				f.Errorf("the session's settings changed from %s to %s", before, after)
			}
		})
	}
	f.run("autocommit later", func(f *fixture) {
		db := f.db()
		db.SetMaxOpenConns(1)
		b := f.over(db)
		f.Granted(b, request("first", "a"))
		f.exec(db, "SET autocommit = 0")
		f.agrees(db, b)
	})
}

func (f *fixture) exec(db *sql.DB, text string) {
	f.Helper()
	_, err := db.ExecContext(f.Ctx(), text)
	f.Must(err)
}

func (f *fixture) settingsOf(db *sql.DB) (settings string) {
	f.Helper()
	f.Must(db.QueryRowContext(f.Ctx(), "SELECT CONCAT_WS(' ', @@autocommit, @@completion_type, @@sql_mode)").Scan(&settings))
	return settings
}

// agrees lets b and another client take turns. db is b's pool of one connection.
func (f *fixture) agrees(db *sql.DB, b *mysqllock.Backend) {
	// A row lock that b leaves behind fails the other client.
	other := f.backend("innodb_lock_wait_timeout=5")
	// The application rolls back whatever is open, which can chain a new transaction.
	useConnection := func() {
		tx, err := db.BeginTx(f.Ctx(), nil)
		f.Must(err)
		f.Must(tx.Rollback())
	}
	for _, key := range []string{"a'b\"c`\\", "😀縗'"} {
		useConnection()
		lease := f.Granted(b, request(key, "ö'\\"))
		if held := f.Refused(other, request(key, "b")); held.Holder != lease.Owner || held.Remaining < 50*time.Minute || held.Remaining > time.Hour {
			f.Errorf("the other client sees %+v", held)
		}
		useConnection()
		f.Must(f.extend(b, lease))
		_, err := other.ForceRelease(f.Ctx(), key, lease.Token)
		f.Must(err)
		next := f.Granted(other, request(key, "b"))
		if err := f.extend(b, lease); !errors.Is(err, driver.ErrLost) {
			f.Errorf("renewing after another client took the key: %v", err)
		}
		if held := f.Refused(f.over(db), request(key, "c")); held.Token != next.Token || held.Remaining < 50*time.Minute || held.Remaining > time.Hour {
			f.Errorf("a new client sees %+v", held)
		}
		if list, err := b.List(f.Ctx(), key, "", 10); err != nil || len(list) != 1 || list[0].Key != key {
			f.Errorf("List = %+v, %v", list, err)
		}
		f.Must(other.Release(f.Ctx(), next))
		f.Must(b.Release(f.Ctx(), f.Granted(b, request(key, "d"))))
		f.Granted(other, request(key, "e"))
	}
	f.finds(b, "rights", driver.SeverityOK, "")
}

// A change that may yet be rolled back blocks no read, and frees no lock.
func testUncommittedRow(f *fixture) {
	f.Granted(f.backend(), request("k", "a"))
	tx, err := f.db().BeginTx(f.Ctx(), nil)
	f.Must(err)
	defer tx.Rollback()
	_, err = tx.ExecContext(f.Ctx(), "DELETE FROM dlm_locks WHERE lock_key = 'k' AND prefix = '"+f.opts.Prefix+"'")
	f.Must(err)
	db := f.db("innodb_lock_wait_timeout=1")
	db.SetMaxOpenConns(1)
	f.Refused(f.over(db), request("k", "b"))
	if list, err := f.over(db).List(f.Ctx(), "", "", 10); err != nil || len(list) != 1 {
		f.Errorf("List = %+v, %v", list, err)
	}
	f.exec(db, "SET SESSION TRANSACTION ISOLATION LEVEL READ UNCOMMITTED")
	if _, err := f.over(db).Acquire(f.Ctx(), request("k", "b")); !errors.Is(err, driver.ErrNotApplied) {
		f.Errorf("Acquire after a dirty read: %v, want a lock wait timeout", err)
	}
}

// fill opens n connections and leaves them idle.
func (f *fixture) fill(db *sql.DB, n int) {
	db.SetMaxIdleConns(n)
	for range n {
		c, err := db.Conn(f.Ctx())
		f.Must(err)
		defer c.Close()
	}
}

func (f *fixture) proxiedDB(proxy *servers.Proxy) *sql.DB {
	return f.openDB("root@tcp(" + proxy.Addr() + ")/test")
}

func testSilentConnections(f *fixture) {
	proxy := servers.StartProxy(f, f.server.Addr())
	db := f.proxiedDB(proxy)
	b := f.over(db)
	lease := f.Granted(b, request("k", "a"))
	f.fill(db, 8)
	proxy.Strand()
	ctx, cancel := context.WithTimeout(f.Ctx(), time.Second)
	defer cancel()
	if _, err := b.Inspect(ctx, "k"); !errors.Is(err, context.DeadlineExceeded) {
		f.Fatalf("on a silent connection: %v", err)
	}
	f.Until("one timeout closes all connections", func() bool { return db.Stats().OpenConnections == 0 })
	f.Must(f.extend(b, lease))
}

// The first renewal hangs, and occupies its connection. Its repeat must find another.
func testRepeatedRenewal(f *fixture) {
	for _, size := range []int{1, 8} {
		proxy := servers.StartProxy(f, f.server.Addr())
		db, writes := f.countingDB(proxy.Addr())
		db.SetMaxOpenConns(size)
		b := f.over(db)
		f.fill(db, size)
		lease := f.Granted(b, request(fmt.Sprint(size), "a"))
		proxy.Strand()
		before := writes.Load()
		first := make(chan error, 1)
		go func() { first <- f.extend(b, lease) }()
		f.Until("the first renewal is sent", func() bool { return writes.Load() > before })
		f.Must(f.extend(b, lease))
		f.Must(<-first)
	}
}

// The first renewal has waited for the only connection, so its statement is much younger
// than the renewal when that is repeated.
func testRepeatAfterWait(f *fixture) {
	proxy := servers.StartProxy(f, f.server.Addr())
	db := f.proxiedDB(proxy)
	db.SetMaxOpenConns(1)
	b := f.over(db)
	lease := f.Granted(b, request("k", "a"))
	only, err := db.Conn(f.Ctx())
	f.Must(err)
	waits := db.Stats().WaitCount
	first := make(chan error, 1)
	go func() { first <- f.extend(b, lease) }()
	f.Until("the first renewal waits", func() bool { return db.Stats().WaitCount > waits })
	time.Sleep(time.Second) // the difference in age
	proxy.Strand()
	f.Must(only.Close()) // this hands it to the renewal
	f.Must(f.extend(b, lease))
	f.Must(<-first)
}

// Concurrent calls share the one connection that the account may open.
func testConnectionLimit(f *fixture) {
	user := rig.Namespace()
	f.do(fmt.Sprintf("CREATE USER %s WITH MAX_USER_CONNECTIONS 1; GRANT ALL ON test.* TO %[1]s", user))
	dsn := user + "@tcp(" + f.server.Addr() + ")/test"
	b := f.over(f.openDB(dsn))
	f.Granted(b, request("first", "a"))
	ctx := f.Ctx()
	var all sync.WaitGroup
	for i := range 4 {
		all.Go(func() {
			if _, err := b.Acquire(ctx, request(fmt.Sprint(i), "a")); err != nil {
				f.Error(err)
			}
		})
	}
	all.Wait()
	if _, err := f.over(f.openDB(dsn)).Acquire(ctx, request("k", "b")); !errors.Is(err, driver.ErrNotApplied) || !strings.Contains(err.Error(), "raise the limit") {
		f.Errorf("a second client: %v", err)
	}
}
