package servers

import (
	"math"
	"os/exec"
	"sync"
	"time"
)

// Forever is the delay of a disk that does not respond.
const Forever time.Duration = math.MaxInt64

// Disk delays the fsync and fdatasync calls of the processes that it starts.
// The zero value adds no delay. It is safe for concurrent use.
type Disk struct {
	mu      sync.Mutex
	delay   time.Duration
	changed chan struct{} // made by hold, closed by SetSyncDelay
	delayed int
}

// Start is cmd.Start for a process on this disk. A nil Disk starts a plain process.
func (d *Disk) Start(cmd *exec.Cmd) error {
	if d == nil {
		return cmd.Start()
	}
	return d.start(cmd)
}

// SetSyncDelay sets how long each sync waits before it runs. It also applies to
// the calls that are waiting, and to processes that start later.
func (d *Disk) SetSyncDelay(delay time.Duration) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.changed != nil {
		close(d.changed)
	}
	d.delay, d.changed = delay, nil
}

// Delayed returns the number of syncs that began while a delay was set.
func (d *Disk) Delayed() int {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.delayed
}

// hold returns when a sync that begins now may run, or its process has exited.
func (d *Disk) hold(exited <-chan struct{}) {
	start := time.Now()
	for first := true; ; first = false {
		d.mu.Lock()
		if first && d.delay > 0 {
			d.delayed++
		}
		if d.changed == nil {
			d.changed = make(chan struct{})
		}
		delay, changed := d.delay, d.changed
		d.mu.Unlock()
		select {
		case <-changed:
		case <-time.After(delay - time.Since(start)):
			return
		case <-exited:
			return
		}
	}
}
