package driver_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/memlock"
)

// This example makes the calls that package dlm makes for two owners of one key.
func Example() {
	ctx := context.Background()
	backend, err := memlock.New(memlock.NewStore(), nil)
	if err != nil {
		log.Fatal(err)
	}
	defer backend.Close()

	first, err := backend.Acquire(ctx, driver.Request{Key: "report", Owner: "a", TTL: time.Minute, Limit: 1})
	if err != nil {
		log.Fatal(err)
	}

	// The second owner is refused, and gets a ticket.
	waiter := driver.Request{Key: "report", Owner: "b", TTL: time.Minute, Limit: 1, Enqueue: true}
	_, err = backend.Acquire(ctx, waiter)
	if held, ok := errors.AsType[*driver.HeldError](err); ok {
		fmt.Printf("held by %s, position %d\n", held.Holder, held.Position)
	}

	// Release hands the key over. The waiter confirms by repeating its request.
	if err := backend.Release(ctx, first); err != nil {
		log.Fatal(err)
	}
	second, err := backend.Acquire(ctx, waiter)
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println("tokens:", first.Token, second.Token)

	// The first owner can no longer renew.
	batch := []driver.Renewal{{Lease: first}}
	backend.Extend(ctx, batch)
	fmt.Println("lost:", errors.Is(batch[0].Err, driver.ErrLost))
	// Output:
	// held by a, position 1
	// tokens: 1 2
	// lost: true
}
