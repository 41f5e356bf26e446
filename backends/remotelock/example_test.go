package remotelock_test

import (
	"context"
	"crypto/tls"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/go-dlm/dlm/backends/remotelock"
)

func Example() {
	ctx := context.Background()
	m, err := remotelock.NewLockManager(ctx, []string{"dlm1:7420", "dlm2:7420", "dlm3:7420"}, nil, &remotelock.Options{
		TLS:   &tls.Config{},
		Token: os.Getenv("DLM_AUTH_TOKEN"),
	})
	if err != nil {
		log.Fatal(err)
	}
	defer m.Close(ctx)

	lock, err := m.AcquireLock(ctx, "billing/invoices", 30*time.Second)
	if err != nil {
		log.Print(err)
		return
	}
	defer lock.Release(ctx)
	fmt.Println("fencing token:", lock.Token)
}
