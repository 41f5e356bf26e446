package zklock_test

import (
	"context"
	"fmt"
	"log"
	"time"

	"github.com/go-dlm/dlm/backends/zklock"
)

//lint:ignore testableexamples it needs a server
func ExampleNewLockManager() {
	ctx := context.Background()
	m, err := zklock.NewLockManager([]string{"zk1:2181", "zk2:2181", "zk3:2181"}, nil, &zklock.Options{Root: "/billing/locks"})
	if err != nil {
		log.Print(err)
		return
	}
	defer m.Close(ctx)

	lock, err := m.AcquireLock(ctx, "invoice:42", 30*time.Second)
	if err != nil {
		log.Print(err)
		return
	}
	fmt.Println("fencing token:", lock.Token)
	if err := lock.Release(ctx); err != nil {
		log.Print(err)
	}
}
