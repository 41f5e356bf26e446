package runner

import (
	"os"
	"os/signal"
	"syscall"

	"github.com/go-dlm/dlm/cmd/dlm/internal/interrupt"
	"github.com/go-dlm/dlm/cmd/dlm/internal/stop"
	"github.com/go-dlm/dlm/cmd/dlm/internal/supervise"
	"github.com/go-dlm/dlm/cmd/dlm/internal/traffic"
)

// System is what dlm run and dlm acquire use of the operating system. Tests replace it
// to run them in virtual time.
type System interface {
	Now() stop.Instant
	// Notify relays signals to c, except those that were ignored when dlm started.
	Notify(c chan<- os.Signal, signals ...os.Signal)
	OpenTerminal() *supervise.Terminal
	Start(supervise.Spec) (Process, error)
	Suspend() error
	Connections() []traffic.Conn
}

// Process is a running command; see [supervise.Process].
type Process interface {
	Events() <-chan supervise.Event
	Reschedule(stop.Schedule)
	Signal(syscall.Signal)
	SignalOutsideGroup(syscall.Signal)
	Group() int
	Began() stop.Instant
}

// hostSystem is the real operating system.
type hostSystem struct{}

func (hostSystem) Now() stop.Instant                          { return supervise.Now() }
func (hostSystem) OpenTerminal() *supervise.Terminal          { return supervise.OpenTerminal() }
func (hostSystem) Start(spec supervise.Spec) (Process, error) { return supervise.Start(spec) }
func (hostSystem) Suspend() error                             { return supervise.Suspend() }
func (hostSystem) Connections() []traffic.Conn                { return traffic.Connections() }

func (hostSystem) Notify(c chan<- os.Signal, signals ...os.Signal) {
	for _, sig := range interrupt.Heeded(signals...) {
		signal.Notify(c, sig)
	}
}
