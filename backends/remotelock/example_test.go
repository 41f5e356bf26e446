package remotelock_test

import (
	"context"
	"fmt"
	"log"
	"time"

	"github.com/go-dlm/dlm/backends/remotelock"
)

func Example() {
	ctx := context.Background()
	addr, stop := startDaemon(ctx)
	defer stop()

	// For a cluster, list all nodes, and set Options.TLS and Options.Token.
	m, err := remotelock.NewLockManager(ctx, []string{addr}, nil, &remotelock.Options{Timeout: 10 * time.Second})
	if err != nil {
		log.Print(err)
		return
	}
	defer m.Close(ctx)

	lock, err := m.AcquireLock(ctx, "billing/invoices", time.Minute)
	if err != nil {
		log.Print(err)
		return
	}
	defer lock.Release(ctx)
	fmt.Println("fencing token:", lock.Token)
	// Output: fencing token: 1
}
