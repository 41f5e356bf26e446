package main

import (
	"errors"
	"time"

	"golang.org/x/sys/unix"
)

// sampleClockRate avoids adjtimex, for which a system call filter may kill the process.
func sampleClockRate() (rateSample, bool) {
	var before, hardware, after unix.Timespec
	err := errors.Join(
		unix.ClockGettime(unix.CLOCK_MONOTONIC, &before),
		unix.ClockGettime(unix.CLOCK_MONOTONIC_RAW, &hardware),
		unix.ClockGettime(unix.CLOCK_MONOTONIC, &after),
	)
	return rateSample{time.Duration(before.Nano()), time.Duration(hardware.Nano()), time.Duration(after.Nano())}, err == nil
}
