package suspend

import (
	"syscall"
	"time"
	"unsafe"
)

const (
	clockMonotonic = 1
	clockBoottime  = 7
)

// Total returns how long this machine has been suspended since it booted.
// CLOCK_BOOTTIME counts that time, and CLOCK_MONOTONIC, which Go's timers use, does
// not. The result is never too high, which would end locks early, and at most a
// millisecond too low.
var Total = func() func() time.Duration {
	if _, ok := readClock(clockBoottime); !ok {
		return nil
	}
	c := &cache{read: readTotal}
	return func() time.Duration { return c.at(currentMoment()) }
}()

// readTotal makes three system calls, and repeats them if it was interrupted in between.
func readTotal() time.Duration {
	var least time.Duration
	for range 3 {
		before, _ := readClock(clockMonotonic)
		boot, _ := readClock(clockBoottime)
		after, _ := readClock(clockMonotonic)
		least = max(least, boot-after)
		if after-before < time.Millisecond-freshness {
			break
		}
	}
	return least
}

func readClock(id uintptr) (time.Duration, bool) {
	var ts syscall.Timespec
	_, _, errno := syscall.RawSyscall(syscall.SYS_CLOCK_GETTIME, id, uintptr(unsafe.Pointer(&ts)), 0)
	return time.Duration(ts.Nano()), errno == 0
}
