package mysqllock_test

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/go-dlm/dlm/driver"
)

// holdKeys acquires keys of different lengths.
func (f *fixture) holdKeys(b driver.Backend, n int, ttl time.Duration) []driver.Renewal {
	batch := make([]driver.Renewal, n)
	for i := range batch {
		req := request(fmt.Sprint(i, strings.Repeat("é' ", i%5)), "a")
		req.TTL = ttl
		batch[i].Lease = f.Granted(b, req)
	}
	return batch
}

func (f *fixture) extendAll(b driver.Backend, batch []driver.Renewal) {
	f.Helper()
	b.Extend(f.Ctx(), batch)
	for _, r := range batch {
		f.Must(r.Err)
	}
}

func testRenewalsShareAStatement(f *fixture) {
	const keys = 20
	for params, shared := range map[string]bool{
		"": true, "clientFoundRows=true": true, "sql_mode=ANSI": true, "sql_select_limit=1": true,
		"sql_safe_updates=1": false, "autocommit=0": false, "binlog_format=STATEMENT": false,
	} {
		f.run(params, func(f *fixture) {
			db := f.db(params)
			db.SetMaxOpenConns(1)
			b, other := f.over(db), f.backend()
			batch := f.holdKeys(b, keys, time.Hour)
			for i := range batch {
				batch[i].Lease.TTL = time.Duration(2+i) * time.Hour
			}
			before := f.sessionStatus(db, "Questions")
			f.extendAll(b, batch)
			// It is one, unless the machine keeps a goroutine waiting.
			if n := f.sessionStatus(db, "Questions") - before - 1; shared && n > keys/4 {
				f.Errorf("%d statements for %d renewals", n, keys)
			}
			var reads sync.WaitGroup
			for _, r := range batch {
				reads.Go(func() {
					info, err := b.Inspect(f.Ctx(), r.Lease.Key)
					if err != nil || len(info.Holders) != 1 || info.Holders[0].TTL != r.Lease.TTL {
						f.Errorf("%q: %+v, %v", r.Lease.Key, info, err)
					}
				})
			}
			reads.Wait()

			_, err := other.ForceRelease(f.Ctx(), batch[7].Lease.Key, 0)
			f.Must(err)
			b.Extend(f.Ctx(), batch)
			for i, r := range batch {
				if i == 7 && !errors.Is(r.Err, driver.ErrLost) || i != 7 && r.Err != nil {
					f.Errorf("renewal %d: %v", i, r.Err)
				}
			}
		})
	}
}

// lockRows locks the rows that match a condition, until the transaction or the test ends.
func (f *fixture) lockRows(condition string) *sql.Tx {
	tx, err := f.db().BeginTx(context.Background(), &sql.TxOptions{Isolation: sql.LevelReadCommitted})
	f.Must(err)
	f.Cleanup(func() { _ = tx.Rollback() })
	_, err = tx.ExecContext(f.Ctx(), "SELECT 1 FROM dlm_locks WHERE prefix = '"+f.opts.Prefix+"' AND "+condition+" FOR UPDATE")
	f.Must(err)
	return tx
}

func testLockedRowDelaysOnlyItsRenewal(f *fixture) {
	b, other := f.backend("innodb_lock_wait_timeout=3600"), f.backend()
	batch := f.holdKeys(b, 20, time.Hour)
	for i := range batch {
		batch[i].Lease.TTL = 2 * time.Hour
	}
	tx := f.lockRows("lock_key = '10'")
	done := make(chan struct{})
	go func() {
		defer close(done)
		b.Extend(f.Ctx(), batch)
	}()
	renewed := func() (n int) {
		list, err := other.List(f.Ctx(), "", "", 0)
		f.Must(err)
		for _, info := range list {
			if info.Holders[0].TTL == 2*time.Hour {
				n++
			}
		}
		return n
	}
	f.Until("the other rows are renewed", func() bool { return renewed() == 19 })
	f.Must(tx.Rollback())
	<-done
	if n := renewed(); n != 20 || batch[10].Err != nil {
		f.Errorf("%d are renewed; the locked row got %v", n, batch[10].Err)
	}
}

// The rows of the keys are locked, so the holder can only create and update renewal records.
func testManyRenewalRecords(f *fixture) {
	b, rival := f.backend(), f.backend()
	batch := f.holdKeys(b, 10, 30*time.Second)
	for _, r := range batch {
		req := request(r.Lease.Key, "b")
		req.Enqueue = true
		f.Refused(rival, req)
	}
	tx := f.lockRows("lock_key < 'a'")
	f.extendAll(b, batch)
	f.extendAll(b, batch)
	f.Must(tx.Rollback())
	rows := f.do("SELECT 1 FROM test.dlm_locks WHERE prefix = '" + f.opts.Prefix + "' AND lock_key LIKE '~renewal/%'")
	list, err := rival.List(f.Ctx(), "", "", 0)
	if len(rows) != 10 || len(list) != 10 || err != nil {
		f.Errorf("there are %d renewal records and %d keys: %v", len(rows), len(list), err)
	}
}

func testApplicationUsesUpThePool(f *fixture) {
	const size = 3
	db := f.db()
	db.SetMaxOpenConns(size)
	var backends []driver.Backend
	var leases []driver.Lease
	for i := range size + 1 {
		backends = append(backends, f.over(db))
		leases = append(leases, f.Granted(backends[i], request(fmt.Sprint(i), "a")))
	}
	ctx, cancel := context.WithCancel(f.Ctx())
	borrowed := make(chan struct{}, size+1)
	var application sync.WaitGroup
	for range size + 1 {
		application.Go(func() {
			if c, err := db.Conn(ctx); err == nil {
				borrowed <- struct{}{}
				<-ctx.Done()
				c.Close()
			}
		})
	}
	defer application.Wait()
	defer cancel()
	f.Until("the application has all its connections", func() bool { return len(borrowed) >= size })
	var holders sync.WaitGroup
	for i, b := range backends {
		holders.Go(func() {
			if err := errors.Join(f.extend(b, leases[i]), b.Release(f.Ctx(), leases[i])); err != nil {
				f.Error(err)
			}
		})
	}
	holders.Wait()
	f.Until("the kept connection is closed", func() bool { return db.Stats().OpenConnections == size })
	if limit := db.Stats().MaxOpenConnections; limit != size || len(borrowed) != size {
		f.Errorf("the application has %d connections and a limit of %d, want %d", len(borrowed), limit, size)
	}
}

// The application starts to wait while the acquisition has the pool's last connection.
func testApplicationWaitsForTheKeptConnection(f *fixture) {
	db := f.db()
	db.SetMaxOpenConns(2)
	b := f.over(db)
	f.Must(b.Release(f.Ctx(), f.Granted(b, request("k", "a"))))
	first, err := db.Conn(f.Ctx())
	f.Must(err)
	defer first.Close()
	blocker := f.lockRows("lock_key = 'k'")
	results := make(chan error, 2)
	go func() {
		_, err := b.Acquire(f.Ctx(), request("k", "b"))
		results <- err
	}()
	f.Until("the pool is used up", func() bool { return db.Stats().InUse == 2 })
	waits := db.Stats().WaitCount
	go func() { results <- db.PingContext(f.Ctx()) }()
	f.Until("the application has asked", func() bool { return db.Stats().WaitCount > waits || len(results) > 0 })
	f.Must(blocker.Rollback())
	f.Must(errors.Join(<-results, <-results))
	if _, err := f.backend().Acquire(f.Ctx(), request("k", "rival")); !errors.Is(err, driver.ErrHeld) {
		f.Errorf("a rival got %v, want the lock still held", err)
	}

	db.SetMaxOpenConns(7)
	f.Must(b.Close())
	if limit := db.Stats().MaxOpenConnections; limit != 7 {
		f.Errorf("the application's new limit of 7 has become %d", limit)
	}
}

// After a slow response, a statement outlasts its caller by as long. Another backend keeps the pool in use.
func testCloseEndsItsStatements(f *fixture) {
	db := f.db("innodb_lock_wait_timeout=3600")
	f.over(db)
	b := f.over(db)
	lease := f.Granted(b, request("k", "a"))
	slow := f.lockRows("lock_key = 'k'")
	time.AfterFunc(time.Second, func() { _ = slow.Rollback() })
	f.Must(f.extend(b, lease))

	f.lockRows("lock_key = 'k'")
	ctx, cancel := context.WithTimeout(f.Ctx(), 100*time.Millisecond)
	defer cancel()
	if err := b.Release(ctx, lease); !errors.Is(err, context.DeadlineExceeded) {
		f.Fatalf("the release of a locked row returned %v", err)
	}
	f.Must(b.Close())
	if n := db.Stats().InUse; n != 0 {
		f.Errorf("%d connections are in use after Close", n)
	}
}
