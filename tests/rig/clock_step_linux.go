package rig

import (
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/go-dlm/dlm/tests/chaos/clock"
	"github.com/go-dlm/dlm/tests/servers"
)

// SteppedClock starts servers whose wall clocks the test steps. Pass it to a function of
// package servers in place of the test. It has no effect on servers written in Go.
type SteppedClock struct {
	testing.TB
	dir string

	mu     sync.Mutex
	clocks []*clock.Clock
}

// NewSteppedClock compiles the library that the servers load.
func NewSteppedClock(tb testing.TB) *SteppedClock {
	tb.Helper()
	if _, err := exec.LookPath("gcc"); err != nil {
		servers.Missing(tb, "a server's clock cannot be set without a C compiler: install gcc")
	}
	dir := tb.TempDir()
	// Some servers run as another user.
	for _, path := range []string{dir, filepath.Dir(dir)} {
		if err := os.Chmod(path, 0o755); err != nil {
			tb.Fatal(err)
		}
	}
	if err := clock.Install(dir); err != nil {
		tb.Fatal(err)
	}
	return &SteppedClock{TB: tb, dir: dir}
}

// PrepareServer implements [servers.Launcher].
func (c *SteppedClock) PrepareServer(cmd *exec.Cmd, _ []int) error {
	uid := os.Getuid()
	if cmd.SysProcAttr != nil && cmd.SysProcAttr.Credential != nil {
		uid = int(cmd.SysProcAttr.Credential.Uid)
	}
	wall, err := clock.New(c.dir, uid)
	if err != nil {
		return err
	}
	wall.Attach(cmd)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.clocks = append(c.clocks, wall)
	return nil
}

// Step moves the clocks of all servers that have been started, by whole seconds.
func (c *SteppedClock) Step(by time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, wall := range c.clocks {
		wall.Step(by)
	}
}

// Slew makes the clocks run fast by a fraction such as 0.1, until the test ends. They gain
// that time in one step per interval.
func (c *SteppedClock) Slew(tb testing.TB, rate float64, interval time.Duration) {
	var wg sync.WaitGroup
	tb.Cleanup(wg.Wait)
	wg.Go(func() {
		for last := time.Now(); ; {
			select {
			case now := <-time.After(interval):
				c.nudge(time.Duration(rate * float64(now.Sub(last))))
				last = now
			case <-tb.Context().Done():
				return
			}
		}
	})
}

func (c *SteppedClock) nudge(by time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, wall := range c.clocks {
		wall.Nudge(by)
	}
}
