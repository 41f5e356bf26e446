package drivertest_test

import (
	"context"
	"fmt"
	"log"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/driver/drivertest"
	"github.com/go-dlm/dlm/memlock"
)

// This example drops the response to an Acquire. The manager repeats the request
// and gets the grant that the store has already made.
func Example() {
	ctx := context.Background()
	backend, err := memlock.New(memlock.NewStore(), nil)
	if err != nil {
		log.Fatal(err)
	}
	faults := drivertest.NewFaults(backend)
	manager, err := dlm.NewManager(faults.Backend(), nil)
	if err != nil {
		log.Fatal(err)
	}
	defer manager.Close(ctx)

	faults.Inject(drivertest.Fault{Kind: drivertest.Swallow, Op: drivertest.OpAcquire, Times: 1})
	lock, err := manager.AcquireLock(ctx, "report", time.Minute)
	if err != nil {
		log.Fatal(err)
	}
	fmt.Printf("token %d after %d requests\n", lock.Token, faults.Calls(drivertest.OpAcquire))
	// Output: token 1 after 2 requests
}
