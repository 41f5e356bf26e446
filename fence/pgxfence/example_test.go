package pgxfence_test

import (
	"context"
	"log"
	"os"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/backends/pglock"
	"github.com/go-dlm/dlm/fence/pgxfence"
)

// The tables of pglock and of the guard must exist. The command dlm schema apply
// creates them.
//
//lint:ignore testableexamples it needs a database
func ExampleGuard_Do() {
	ctx := context.Background()
	pool, err := pgxpool.New(ctx, os.Getenv("DATABASE_URL"))
	if err != nil {
		log.Fatal(err)
	}
	defer pool.Close()
	m, err := pglock.NewLockManager(pool, nil, nil)
	if err != nil {
		log.Fatal(err)
	}
	defer m.Close(ctx)
	guard, err := pgxfence.New(nil)
	if err != nil {
		log.Fatal(err)
	}

	err = dlm.WithDistributedLock(ctx, m, "order:42", 30*time.Second, func(ctx context.Context) error {
		lock := dlm.LockFromContext(ctx)
		return guard.Do(ctx, pool, lock.Key, lock.Token, func(tx pgx.Tx) error {
			_, err := tx.Exec(ctx, "UPDATE orders SET state = 'packed' WHERE id = 42")
			return err
		})
	})
	if err != nil {
		log.Print(err) // matches fence.ErrStale if a later holder has written
	}
}
