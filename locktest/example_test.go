package locktest_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/locktest"
)

// A job must stop when it loses its lock. In a test, use locktest.New(t, nil).
func ExampleManager_Lose() {
	ctx := context.Background()
	m, err := locktest.NewManager(nil)
	if err != nil {
		log.Fatal(err)
	}
	defer m.Close(ctx)

	err = dlm.WithDistributedLock(ctx, m, "payroll", time.Minute, func(ctx context.Context) error {
		if err := m.Lose("payroll"); err != nil {
			return err
		}
		<-ctx.Done()
		return context.Cause(ctx)
	})
	fmt.Println("lost:", errors.Is(err, dlm.ErrLost))
	// Output: lost: true
}

func ExampleManager_Delay() {
	m, err := locktest.NewManager(nil)
	if err != nil {
		log.Fatal(err)
	}
	defer m.Close(context.Background())

	m.Delay(locktest.Acquire, time.Hour)
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Millisecond)
	defer cancel()
	_, err = m.AcquireLock(ctx, "payroll", time.Minute)
	fmt.Println("timed out:", errors.Is(err, context.DeadlineExceeded))
	// Output: timed out: true
}

// The store releases the lock, but the caller cannot know that.
func ExampleManager_DropResponses() {
	ctx := context.Background()
	m, err := locktest.NewManager(nil)
	if err != nil {
		log.Fatal(err)
	}
	defer m.Close(ctx)
	lock, err := m.TryLock(ctx, "payroll", time.Minute)
	if err != nil {
		fmt.Println(err)
		return
	}

	m.DropResponses(locktest.Release)
	defer m.Heal()
	fmt.Println("unknown:", errors.Is(lock.Release(ctx), dlm.ErrIndeterminate))
	_, err = m.TryLock(ctx, "payroll", time.Minute)
	fmt.Println("free:", err == nil)
	// Output:
	// unknown: true
	// free: true
}

// Two managers on one store stand for two processes. In a test, use store.New(t, nil).
func ExampleStore() {
	ctx := context.Background()
	store := locktest.NewStore()
	active, err := store.NewManager(nil)
	if err != nil {
		log.Fatal(err)
	}
	defer active.Close(ctx)
	standby, err := store.NewManager(nil)
	if err != nil {
		log.Fatal(err)
	}
	defer standby.Close(ctx)

	old, err := active.TryLock(ctx, "payroll", time.Minute)
	if err != nil {
		log.Fatal(err)
	}
	_, err = standby.TryLock(ctx, "payroll", time.Minute)
	fmt.Println("standby is refused:", errors.Is(err, dlm.ErrHeld))

	if err := active.Lose("payroll"); err != nil {
		log.Fatal(err)
	}
	next, err := standby.TryLock(ctx, "payroll", time.Minute)
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println("standby has a higher token:", next.Token > old.Token)
	// Output:
	// standby is refused: true
	// standby has a higher token: true
}
