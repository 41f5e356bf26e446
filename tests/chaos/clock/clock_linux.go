package clock

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"sync/atomic"
	"syscall"
	"time"
	"unsafe"
)

// Clock is the wall clock of a server. It keeps its offset across restarts.
type Clock struct {
	path   string
	shared *offsets
}

// offsets is the layout of the shared file. current and used are in seconds.
type offsets struct{ current, used, nanos atomic.Int64 }

// New creates a clock for a process of the user uid. [Install] must have
// prepared dir. The clock stays mapped until this process exits.
func New(dir string, uid int) (*Clock, error) {
	const size = unsafe.Sizeof(offsets{})
	file, err := os.CreateTemp(dir, "clock-")
	if err != nil {
		return nil, err
	}
	defer file.Close()
	if err := errors.Join(file.Truncate(int64(size)), file.Chown(uid, -1)); err != nil {
		return nil, err
	}
	memory, err := syscall.Mmap(int(file.Fd()), 0, int(size), syscall.PROT_READ|syscall.PROT_WRITE, syscall.MAP_SHARED)
	if err != nil {
		return nil, err
	}
	return &Clock{file.Name(), (*offsets)(unsafe.Pointer(&memory[0]))}, nil
}

// Attach makes cmd use the clock. A Go program must be built with [GoFlags].
func (c *Clock) Attach(cmd *exec.Cmd) {
	cmd.Env = append(cmd.Environ(), "DLM_CHAOS_CLOCK="+c.path, "LD_PRELOAD="+filepath.Join(filepath.Dir(c.path), library))
}

// Step moves the clock by whole seconds.
func (c *Clock) Step(by time.Duration) { c.shared.current.Add(int64(by / time.Second)) }

// Nudge moves the clock forward by any positive duration. It has no effect on a Go program.
func (c *Clock) Nudge(by time.Duration) { c.shared.nanos.Add(int64(by)) }

// Observed reports whether the process has read the clock since the last step.
func (c *Clock) Observed() bool { return c.shared.used.Load() == c.shared.current.Load() }
