package sqlitelock

import (
	"bytes"
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"
)

// firstTimeNamespace is the time namespace of the machine itself. In another
// one the clock may be off.
const firstTimeNamespace = "time:[4026531834]"

func systemClock() (clock, error) {
	id, err := os.ReadFile("/proc/sys/kernel/random/boot_id")
	if err != nil {
		return clock{}, fmt.Errorf("cannot read the boot ID: %w", err)
	}
	id = bytes.TrimSpace(id)
	if len(id) == 0 {
		return clock{}, errors.New("cannot read the boot ID: the boot id is empty")
	}
	// Kernels before 5.6 have no time namespaces and no such link.
	ns, err := os.Readlink("/proc/self/ns/time")
	if err != nil || ns == firstTimeNamespace {
		return newClock(string(id), unix.CLOCK_BOOTTIME)
	}
	offset, ok := bootTimeOffset(ns)
	if !ok {
		// Readings are comparable only within this namespace.
		return newClock(string(id)+" "+ns, unix.CLOCK_BOOTTIME)
	}
	local, err := newClock(string(id), unix.CLOCK_BOOTTIME)
	return clock{boot: local.boot, now: func() (int64, error) {
		now, err := local.now()
		return now - offset, err
	}}, err
}

// bootTimeOffset returns by how many nanoseconds CLOCK_BOOTTIME in ns, the time
// namespace of this process, is ahead of the machine's.
func bootTimeOffset(ns string) (offset int64, ok bool) {
	// timens_offsets describes the namespace of future children.
	if children, err := os.Readlink("/proc/self/ns/time_for_children"); err != nil || children != ns {
		return 0, false
	}
	offsets, err := os.ReadFile("/proc/self/timens_offsets")
	if err != nil {
		return 0, false
	}
	for line := range bytes.Lines(offsets) {
		var sec, nsec int64
		if _, err := fmt.Sscanf(string(line), "boottime %d %d", &sec, &nsec); err == nil {
			return sec*1e9 + nsec, true
		}
	}
	return 0, false
}
