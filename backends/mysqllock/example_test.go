package mysqllock_test

import (
	"context"
	"database/sql"
	"fmt"
	"log"
	"time"

	"github.com/go-dlm/dlm/backends/mysqllock"
)

//lint:ignore testableexamples it needs a server
func ExampleNewLockManager() {
	ctx := context.Background()
	db, err := sql.Open("mysql", "app@tcp(localhost)/app")
	if err != nil {
		log.Fatal(err)
	}
	defer db.Close()
	if err := mysqllock.CreateSchema(ctx, db, nil); err != nil {
		log.Fatal(err)
	}

	manager, err := mysqllock.NewLockManager(db, nil, nil)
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
