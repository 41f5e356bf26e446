package pglock_test

import (
	"context"
	"fmt"
	"log"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/go-dlm/dlm/backends/pglock"
)

//lint:ignore testableexamples it needs a server
func ExampleNewLockManager() {
	ctx := context.Background()
	pool, err := pgxpool.New(ctx, "postgres://app@localhost/app?connect_timeout=5")
	if err != nil {
		log.Fatal(err)
	}
	defer pool.Close()
	if err := pglock.CreateSchema(ctx, pool, nil); err != nil {
		log.Fatal(err)
	}

	// For advisory mode, call NewAdvisoryLockManager instead.
	manager, err := pglock.NewLockManager(pool, nil, nil)
	if err != nil {
		log.Fatal(err)
	}
	defer manager.Close(ctx)

	lock, err := manager.AcquireLock(ctx, "invoice:42", 30*time.Second)
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println("fencing token:", lock.Token)
	if err := lock.Release(ctx); err != nil {
		log.Print(err)
	}
}
