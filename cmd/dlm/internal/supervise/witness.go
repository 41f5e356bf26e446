//go:build unix

package supervise

import (
	"fmt"
	"io"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/go-dlm/dlm/cmd/dlm/internal/stop"
	"github.com/go-dlm/dlm/cmd/dlm/internal/timeouts"
)

const (
	// witnessArg is the only argument of a process that is a witness.
	witnessArg  = "__witness"
	witnessName = "lock-witness"
)

// Witness tells Ctrl-C and Ctrl-\, which reach a whole process group, from the same
// signals sent to the caller alone. A command in the caller's group must not get
// the former twice, and Go does not report a signal's sender. So a helper process
// in the group reports the signals that it receives too.
type Witness struct {
	process *os.Process
	socket  *os.File
	now     func() stop.Instant
	reports map[syscall.Signal]chan stop.Instant
}

// StartWitness starts the helper process, which ends with Close or with the caller.
func StartWitness() (*Witness, error) {
	w := &Witness{now: Now, reports: map[syscall.Signal]chan stop.Instant{
		syscall.SIGINT: make(chan stop.Instant, 16), syscall.SIGQUIT: make(chan stop.Instant, 16),
	}}
	if err := w.start(); err != nil {
		return nil, fmt.Errorf("start %s: %w", witnessName, err)
	}
	go w.receive()
	return w, nil
}

func (w *Witness) start() error {
	exe, err := selfExe()
	if err != nil {
		return err
	}
	ours, theirs, err := socketPair()
	if err != nil {
		return err
	}
	w.socket = os.NewFile(uintptr(ours), witnessName)
	remote := os.NewFile(uintptr(theirs), "caller")
	w.process, err = os.StartProcess(exe, []string{witnessName, witnessArg}, &os.ProcAttr{Files: []*os.File{remote, remote, nil}})
	_ = remote.Close()
	if err != nil {
		_ = w.socket.Close()
		return err
	}
	if _, err = w.socket.Read(make([]byte, 1)); err != nil {
		w.Close()
	}
	return err
}

func (w *Witness) receive() {
	var sig [1]byte
	for {
		if _, err := w.socket.Read(sig[:]); err != nil {
			return
		}
		select {
		case w.reports[syscall.Signal(sig[0])] <- w.now():
		default:
		}
	}
}

// Saw returns when the whole group received sig, if that was just now. It waits
// briefly for the report. Each report counts once.
func (w *Witness) Saw(sig syscall.Signal) (at stop.Instant, seen bool) {
	reports, watched := w.reports[sig]
	if !watched {
		return 0, false
	}
	oldest, timeout := w.now().Add(-timeouts.Witness), time.After(timeouts.Witness)
	for {
		select {
		case at := <-reports:
			if at > oldest {
				return at, true
			}
		case <-timeout:
			return 0, false
		}
	}
}

// Close ends the helper process.
func (w *Witness) Close() {
	_ = w.socket.Close()
	_ = w.process.Kill()
	_, _ = w.process.Wait()
}

// witnessMain writes a zero byte when it is ready, and then the number of each signal.
func witnessMain() int {
	setName(witnessName)
	signal.Ignore(syscall.SIGHUP, syscall.SIGTERM)
	signals := make(chan os.Signal, 16)
	signal.Notify(signals, syscall.SIGINT, syscall.SIGQUIT)
	go func() {
		for sig := syscall.Signal(0); ; sig = (<-signals).(syscall.Signal) {
			_, _ = os.Stdout.Write([]byte{byte(sig)}) // if the caller is gone, the input ends too
		}
	}()
	_, _ = io.Copy(io.Discard, os.Stdin)
	return 0
}
