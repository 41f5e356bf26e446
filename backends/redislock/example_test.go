package redislock_test

import (
	"context"
	"fmt"
	"log"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/backends/redislock"
)

//lint:ignore testableexamples it needs a server
func ExampleNewLockManager() {
	ctx := context.Background()
	client := redis.NewClient(&redis.Options{Addr: "127.0.0.1:6379"})
	defer client.Close()

	m, err := redislock.NewLockManager(client, nil, nil)
	if err != nil {
		log.Print(err)
		return
	}
	defer m.Close(ctx)

	err = dlm.WithDistributedLock(ctx, m, "invoice:42", 30*time.Second, func(ctx context.Context) error {
		fmt.Println("fencing token:", dlm.LockFromContext(ctx).Token)
		return nil
	})
	if err != nil {
		log.Print(err)
	}
}
