package kubelock_test

import (
	"context"
	"log"
	"net/http"
	"time"

	"github.com/go-dlm/dlm/backends/kubelock"
)

// This example connects through "kubectl proxy". With client-go, pass the result of
// rest.HTTPClientFor(config), and config.Host.
//
//lint:ignore testableexamples it needs a server
func ExampleNewLockManager() {
	ctx := context.Background()
	locks, err := kubelock.NewLockManager(&http.Client{}, "http://127.0.0.1:8001", nil, &kubelock.Options{Namespace: "billing"})
	if err != nil {
		log.Fatal(err)
	}
	defer locks.Close(ctx)

	lock, err := locks.AcquireLock(ctx, "invoice:42", 30*time.Second)
	if err != nil {
		log.Print(err)
		return
	}
	defer lock.Release(ctx)
	log.Printf("holding %s with fencing token %d", lock.Key, lock.Token)
}
