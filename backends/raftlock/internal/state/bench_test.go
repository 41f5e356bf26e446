package state

import (
	"fmt"
	"testing"
	"time"
)

// BenchmarkWaiters measures calls on one key while its queue keeps its length.
func BenchmarkWaiters(b *testing.B) {
	owner := func(i int) string { return fmt.Sprint("owner", i) }
	requeue := func(s *stepper, i int) {
		again := acquireOp("k", owner(i))
		again.After = s.endings + 1
		s.apply(releaseOp("k", owner(i), 0), again)
	}
	for _, call := range []struct {
		name string
		run  func(s *stepper, i, waiters int)
	}{
		{"Refresh", func(s *stepper, i, n int) { s.apply(acquireOp("k", owner(1+i%n))) }},
		{"HandOver", func(s *stepper, i, n int) { requeue(s, i%(n+1)) }},
		{"WithdrawFromMiddle", func(s *stepper, i, n int) { requeue(s, n/2+1+i%(n/2)) }},
	} {
		for _, waiters := range []int{1000, 10_000} {
			b.Run(fmt.Sprint(call.name, "/", waiters), func(b *testing.B) {
				s := newStepper()
				for i := range waiters + 1 {
					s.apply(acquireOp("k", owner(i)))
				}
				for i := 0; b.Loop(); i++ {
					s.at += time.Nanosecond
					call.run(s, i, waiters)
				}
				if got := s.Stats().Waiters; got != waiters {
					b.Fatalf("%d waiters are left", got)
				}
			})
		}
	}
}
