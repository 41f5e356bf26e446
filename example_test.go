package dlm_test

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/memlock"
)

func ExampleLock() {
	m, err := memlock.NewLockManager(memlock.NewStore(), nil, nil)
	if err != nil {
		fmt.Println(err)
		return
	}
	ctx := context.Background()
	defer m.Close(ctx)

	lock, err := m.AcquireLock(ctx, "index", 30*time.Second)
	if err != nil {
		fmt.Println(err)
		return
	}
	work := lock.Context(ctx) // canceled if the lock is lost
	fmt.Println("writing with fencing token", lock.Token)

	// Release even if ctx has ended. ErrLost would mean that the work was not exclusive.
	fmt.Println("release:", lock.Release(context.WithoutCancel(ctx)))
	fmt.Println("work:", work.Err())
	// Output:
	// writing with fencing token 1
	// release: <nil>
	// work: context canceled
}

// One process acquires a lock and exits. Another releases it.
func ExampleHandle() {
	ctx, store := context.Background(), memlock.NewStore()
	acquire := func() (string, error) {
		m, err := memlock.NewLockManager(store, nil, nil)
		if err != nil {
			return "", err
		}
		defer m.Close(ctx)
		lock, err := m.AcquireLock(ctx, "deploy", time.Hour)
		if err != nil {
			return "", err
		}
		handle, err := m.Detach(ctx, lock) // no longer renewed, and Close leaves it held
		return handle.String(), err
	}
	release := func(text string) error {
		m, err := memlock.NewLockManager(store, nil, nil)
		if err != nil {
			return err
		}
		defer m.Close(ctx)
		handle, err := dlm.ParseHandle(text)
		if err != nil {
			return err
		}
		return m.ReleaseHandle(ctx, handle)
	}

	text, err := acquire()
	if err != nil {
		fmt.Println(err)
		return
	}
	fmt.Println("release:", release(text))
	fmt.Println("already gone:", errors.Is(release(text), dlm.ErrLost))
	// Output:
	// release: <nil>
	// already gone: true
}

// printer is an Observer that prints the start and end of each lock.
type printer struct{}

func (printer) Observe(e dlm.Event) {
	switch e.Kind {
	case dlm.EventAcquired:
		fmt.Println("acquired", e.Key, "with token", e.Token)
	case dlm.EventReleased:
		fmt.Println("released", e.Key)
	case dlm.EventLost:
		fmt.Println("lost", e.Key+":", e.Reason)
	}
}

func ExampleObserver() {
	m, err := memlock.NewLockManager(memlock.NewStore(), &dlm.LockConfig{Observer: printer{}}, nil)
	if err != nil {
		fmt.Println(err)
		return
	}
	ctx := context.Background()
	defer m.Close(ctx)

	err = dlm.WithDistributedLock(ctx, m, "report", time.Minute, func(context.Context) error {
		fmt.Println("working")
		return nil
	})
	if err != nil {
		fmt.Println(err)
	}
	// Output:
	// acquired report with token 1
	// working
	// released report
}

// At most two workers, across all machines, call the service at a time.
func ExampleSemaphore() {
	m, err := memlock.NewLockManager(memlock.NewStore(), nil, nil)
	if err != nil {
		fmt.Println(err)
		return
	}
	ctx := context.Background()
	defer m.Close(ctx)

	sem, err := dlm.NewDistributedSemaphore(m, "geocoder", 2)
	if err != nil {
		fmt.Println(err) // the store has no permits
		return
	}
	for worker := range 3 {
		permit, err := sem.TryAcquire(ctx, 30*time.Second)
		if errors.Is(err, dlm.ErrHeld) {
			fmt.Println("worker", worker, "comes back later")
			continue
		}
		if err != nil {
			fmt.Println(err)
			return
		}
		defer permit.Release(ctx)
		fmt.Println("worker", worker, "works") // under permit.Context(ctx)
	}
	usage, err := sem.Usage(ctx)
	fmt.Println(usage.Held, "of", usage.Capacity, err)
	// Output:
	// worker 0 works
	// worker 1 works
	// worker 2 comes back later
	// 2 of 2 <nil>
}

// Readers share a catalogue, and a writer excludes them.
func ExampleReadWriteLock() {
	m, err := memlock.NewLockManager(memlock.NewStore(), nil, nil)
	if err != nil {
		fmt.Println(err)
		return
	}
	ctx := context.Background()
	defer m.Close(ctx)

	catalogue, err := dlm.NewReadWriteLock(m, "catalogue")
	if err != nil {
		fmt.Println(err) // the store has no shared locks
		return
	}
	first, err := catalogue.AcquireRead(ctx, 30*time.Second)
	if err != nil {
		fmt.Println(err)
		return
	}
	second, err := catalogue.AcquireRead(ctx, 30*time.Second)
	if err != nil {
		fmt.Println(err)
		return
	}
	_, err = catalogue.TryWrite(ctx, 30*time.Second)
	fmt.Println("beside readers:", errors.Is(err, dlm.ErrHeld))
	fmt.Println(first.Release(ctx), second.Release(ctx))
	writer, err := catalogue.TryWrite(ctx, 30*time.Second)
	if err != nil {
		fmt.Println(err)
		return
	}
	fmt.Println(writer.Mode, writer.Release(ctx))
	// Output:
	// beside readers: true
	// <nil> <nil>
	// exclusive <nil>
}

// Money moves between two accounts, so both are locked together.
func ExampleAcquireMulti() {
	m, err := memlock.NewLockManager(memlock.NewStore(), nil, nil)
	if err != nil {
		fmt.Println(err)
		return
	}
	ctx := context.Background()
	defer m.Close(ctx)

	lock, err := dlm.AcquireMulti(ctx, m, []string{"account:9", "account:4"}, 30*time.Second)
	if err != nil {
		fmt.Println(err)
		return
	}
	defer lock.Release(ctx)
	work := lock.Context(ctx) // ends if one of the two is lost
	fmt.Println(lock.Keys(), work.Err())
	fmt.Println(lock.Token("account:4") > 0, lock.Token("account:9") > 0)
	// Output:
	// [account:4 account:9] <nil>
	// true true
}
