//go:build linux

package deploy

import (
	"errors"
	"fmt"
	"log"
	"maps"
	"os"
	"os/exec"
	"slices"
	"sync"

	"github.com/go-dlm/dlm/tests/chaos/clock"
	"github.com/go-dlm/dlm/tests/chaos/network"
)

// Env starts servers as hosts of a network, each with its own clock. It
// implements servers.TB. Call whatever uses its servers through [Try].
type Env struct {
	Network *network.Network
	// Dir is a temporary directory.
	Dir string
	// programs is the directory that [Build] filled.
	programs string

	mu       sync.Mutex
	clocks   map[int]*clock.Clock // by client port
	logs     map[int]string       // by client port
	cleanups []func()
}

// NewEnv returns an environment that uses the programs that [Build] wrote.
// The caller creates and removes dir.
func NewEnv(n *network.Network, dir, programs string) (*Env, error) {
	e := &Env{Network: n, Dir: dir, programs: programs, clocks: make(map[int]*clock.Clock), logs: make(map[int]string)}
	// PostgreSQL runs as another user.
	if err := errors.Join(os.Chmod(dir, 0o755), clock.Install(dir)); err != nil {
		return nil, err
	}
	return e, nil
}

// PrepareServer implements servers.Launcher. A server's host is its client port.
func (e *Env) PrepareServer(cmd *exec.Cmd, ports []int) error {
	port := ports[0]
	if err := e.Network.Attach(cmd, network.Host(port), ports...); err != nil {
		return err
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.clocks[port] == nil {
		c, err := clock.New(e.Dir, int(cmd.SysProcAttr.Credential.Uid))
		if err != nil {
			return err
		}
		e.clocks[port] = c
	}
	e.clocks[port].Attach(cmd)
	if file, ok := cmd.Stdout.(*os.File); ok {
		e.logs[port] = file.Name()
	}
	return nil
}

// Logs returns the paths of the servers' logs by client port.
func (e *Env) Logs() map[int]string {
	e.mu.Lock()
	defer e.mu.Unlock()
	return maps.Clone(e.logs)
}

// Clock returns a node's wall clock.
func (e *Env) Clock(n Node) *clock.Clock {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.clocks[n.Port()]
}

// Close stops the servers started so far, and deletes their data.
func (e *Env) Close() {
	e.mu.Lock()
	cleanups := e.cleanups
	e.cleanups = nil
	e.mu.Unlock()
	for _, cleanup := range slices.Backward(cleanups) {
		cleanup()
	}
}

// Cleanup registers a function for Close.
func (e *Env) Cleanup(f func()) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.cleanups = append(e.cleanups, f)
}

// Helper does nothing.
func (*Env) Helper() {}

// Logf writes to the standard logger.
func (*Env) Logf(format string, args ...any) { log.Printf(format, args...) }

// Fatalf makes the enclosing [Try] return an error.
func (*Env) Fatalf(format string, args ...any) { panic(failure{fmt.Errorf(format, args...)}) }

// Skipf is Fatalf: a run is never skipped.
func (e *Env) Skipf(format string, args ...any) { e.Fatalf(format, args...) }

// Must calls Fatalf unless err is nil.
func (e *Env) Must(err error) {
	if err != nil {
		panic(failure{err})
	}
}

type failure struct{ err error }

// Try calls f, and returns the error of an [Env.Fatalf] inside it.
func Try(f func()) (err error) {
	defer func() {
		switch r := recover().(type) {
		case nil:
		case failure:
			err = r.err
		default:
			panic(r)
		}
	}()
	f()
	return nil
}

// Retry is [Try] with three attempts. The timeouts of package servers are too
// short for production settings on a busy machine.
func Retry(f func()) (err error) {
	for attempt := 1; attempt <= 3; attempt++ {
		if err = Try(f); err == nil {
			break
		}
		log.Printf("attempt %d: %v", attempt, err)
	}
	return err
}
