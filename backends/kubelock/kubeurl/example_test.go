package kubeurl_test

import (
	"context"
	"log"
	"time"

	_ "github.com/go-dlm/dlm/backends/kubelock/kubeurl"
	"github.com/go-dlm/dlm/dlmurl"
)

//lint:ignore testableexamples it needs a cluster
func Example() {
	ctx := context.Background()
	locks, err := dlmurl.Open(ctx, "kubernetes://billing", nil)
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
