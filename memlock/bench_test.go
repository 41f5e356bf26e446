package memlock_test

import (
	"errors"
	"strconv"
	"testing"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/memlock"
)

func BenchmarkRefreshWaiter(b *testing.B) {
	for _, waiters := range []int{1000, 10_000} {
		b.Run(strconv.Itoa(waiters), func(b *testing.B) {
			backend, err := memlock.New(memlock.NewStore(), &memlock.Options{LivenessWindow: time.Hour})
			if err != nil {
				b.Fatal(err)
			}
			acquire := func(owner int) {
				req := driver.Request{Key: "k", Owner: strconv.Itoa(owner), TTL: time.Hour, Limit: 1, Enqueue: true}
				if _, err := backend.Acquire(b.Context(), req); errors.Is(err, driver.ErrHeld) != (owner > 0) {
					b.Fatalf("owner %d: %v", owner, err)
				}
			}
			for owner := range waiters + 1 {
				acquire(owner)
			}
			for i := 0; b.Loop(); i++ {
				acquire(1 + i%waiters)
			}
		})
	}
}
