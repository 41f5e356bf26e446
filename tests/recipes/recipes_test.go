package recipes_test

import (
	"context"
	"database/sql"
	"errors"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/caddyserver/certmagic"
	"github.com/pressly/goose/v3"
	"github.com/robfig/cron/v3"
	_ "modernc.org/sqlite"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/locktest"
	"github.com/go-dlm/dlm/tests/recipes"
)

// wantError also accepts nil for no error.
func wantError(t *testing.T, got, want error) {
	t.Helper()
	if !errors.Is(got, want) {
		t.Fatalf("the error is %v, want %v", got, want)
	}
}

func start(f func() error) <-chan error {
	result := make(chan error, 1)
	go func() { result <- f() }()
	synctest.Wait()
	return result
}

// work takes several renewals, unless its context ends.
func work(ctx context.Context) error {
	select {
	case <-time.After(5 * time.Minute):
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// startReplica starts a slow migration that fails if it is applied twice.
func startReplica(t *testing.T, m dlm.LockManager, file string) <-chan error {
	db, err := sql.Open("sqlite", file)
	wantError(t, err, nil)
	t.Cleanup(func() { _ = db.Close() })
	up := &goose.GoFunc{RunTx: func(ctx context.Context, tx *sql.Tx) error {
		if _, err := tx.ExecContext(ctx, "CREATE TABLE orders (id INTEGER)"); err != nil {
			return err
		}
		return work(ctx)
	}}
	provider, err := goose.NewProvider(goose.DialectSQLite3, db, nil, goose.WithGoMigrations(goose.NewGoMigration(1, up, nil)))
	wantError(t, err, nil)
	return start(func() error { return recipes.Migrate(t.Context(), m, provider) })
}

func TestGooseMigratesOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store, file, began := locktest.NewStore(), filepath.Join(t.TempDir(), "db"), time.Now()
		first := startReplica(t, store.New(t, nil), file)
		second := startReplica(t, store.New(t, nil), file)
		wantError(t, <-second, nil)
		if waited := time.Since(began); waited != 5*time.Minute {
			t.Errorf("the second replica took %v, want the time of one migration", waited)
		}
		wantError(t, <-first, nil)
	})
}

func TestGooseRollsBackOnLoss(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store, file := locktest.NewStore(), filepath.Join(t.TempDir(), "db")
		m := store.New(t, nil)
		first := startReplica(t, m, file)
		wantError(t, m.Lose("migrations"), nil)
		wantError(t, <-first, dlm.ErrLost)
		synctest.Wait() // database/sql rolls back in another goroutine

		began := time.Now()
		wantError(t, <-startReplica(t, store.New(t, nil), file), nil)
		if took := time.Since(began); took != 5*time.Minute {
			t.Errorf("the next replica took %v, want it to repeat the migration", took)
		}
	})
}

// startScheduler runs a job every hour. A bubble's clock starts at midnight.
func startScheduler(t *testing.T, m dlm.LockManager, lag time.Duration, run func(context.Context) error, report func(error)) {
	once, err := dlm.NewOnce(m, "report", 30*time.Minute)
	wantError(t, err, nil)
	job := recipes.OnOneNode(t.Context(), once, run, report)
	scheduler := cron.New(cron.WithLocation(time.UTC))
	_, err = scheduler.AddFunc("0 * * * *", func() {
		time.Sleep(lag)
		job.Run()
	})
	wantError(t, err, nil)
	scheduler.Start()
	t.Cleanup(func() {
		<-scheduler.Stop().Done()
		wantError(t, once.Wait(context.Background()), nil)
	})
}

func TestCronRunsEachTickOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var mu sync.Mutex
		var hours []int
		run := func(context.Context) error {
			mu.Lock()
			defer mu.Unlock()
			hours = append(hours, time.Now().UTC().Hour())
			return nil
		}
		store := locktest.NewStore()
		for _, lag := range []time.Duration{0, 0, time.Minute} {
			startScheduler(t, store.New(t, nil), lag, run, func(err error) { t.Error(err) })
		}
		time.Sleep(3*time.Hour + 45*time.Minute)
		mu.Lock()
		defer mu.Unlock()
		if want := []int{1, 2, 3}; !slices.Equal(hours, want) {
			t.Errorf("the job ran at %v o'clock, want %v", hours, want)
		}
	})
}

func TestCronStopsTheRunOnLoss(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, reports := locktest.New(t, nil), make(chan error, 1)
		startScheduler(t, m, 0, work, func(err error) { reports <- err })
		time.Sleep(time.Hour + time.Minute)
		lostAt := time.Now()
		wantError(t, m.Lose("report@"), nil)
		wantError(t, <-reports, dlm.ErrLost)
		if late := time.Since(lostAt); late != 0 {
			t.Errorf("the run continued for %v", late)
		}
	})
}

func newStorage(t *testing.T, m dlm.LockManager) certmagic.Storage {
	return recipes.NewLockedStorage(&certmagic.FileStorage{Path: t.TempDir()}, m)
}

func TestCertmagicLocksExclude(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, store := t.Context(), locktest.NewStore()
		holder, other := newStorage(t, store.New(t, nil)), newStorage(t, store.New(t, nil))
		wantError(t, holder.Lock(ctx, "a"), nil)
		wantError(t, other.Lock(ctx, "b"), nil)
		for _, storage := range []certmagic.Storage{holder, other} {
			limited, cancel := context.WithTimeout(ctx, 5*time.Minute)
			wantError(t, storage.Lock(limited, "a"), context.DeadlineExceeded)
			cancel()
		}
		waiter := start(func() error { return other.Lock(ctx, "a") })
		if other.Unlock(ctx, "a") == nil {
			t.Error("a waiter could unlock")
		}
		wantError(t, holder.Unlock(ctx, "a"), nil)
		wantError(t, <-waiter, nil)
	})
}

func TestCertmagicUnlockReportsLoss(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, m := t.Context(), locktest.New(t, nil)
		storage := newStorage(t, m)
		wantError(t, storage.Lock(ctx, "a"), nil)
		next := start(func() error { return storage.Lock(ctx, "a") })
		wantError(t, m.Lose("certmagic/a"), nil)
		synctest.Wait()

		wantError(t, storage.Unlock(ctx, "a"), dlm.ErrLost)
		wantError(t, <-next, nil)
		_, err := m.TryLock(ctx, "certmagic/a", time.Minute)
		wantError(t, err, dlm.ErrHeld) // the late Unlock has left the next lock alone
	})
}
