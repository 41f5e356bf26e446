package consullock_test

import (
	"context"
	"log"
	"time"

	"github.com/go-dlm/dlm/backends/consullock"
)

//lint:ignore testableexamples it needs a server
func ExampleOpenLockManager() {
	ctx := context.Background()
	agent := &consullock.Config{Addresses: []string{"127.0.0.1:8500"}}
	locks, err := consullock.OpenLockManager(agent, nil, &consullock.Options{Prefix: "billing/"})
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
