package sqlitelock_test

import (
	"context"
	"fmt"
	"log"
	"os"
	"path/filepath"
	"time"

	"github.com/go-dlm/dlm/backends/sqlitelock"
)

func ExampleNewLockManager() {
	dir, err := os.MkdirTemp("", "locks")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)

	// All processes that open this file share its locks.
	m, err := sqlitelock.NewLockManager(filepath.Join(dir, "locks.db"), nil, nil)
	if err != nil {
		log.Fatal(err)
	}
	ctx := context.Background()
	defer m.Close(ctx)

	lock, err := m.AcquireLock(ctx, "report", 30*time.Second)
	if err != nil {
		log.Fatal(err)
	}
	defer lock.Release(ctx)
	fmt.Println("holding", lock.Key)
	// Output: holding report
}
