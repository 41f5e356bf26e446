package verify

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/signal"
	"sync"
	"syscall"
	"time"

	"github.com/go-dlm/dlm/internal/storeurl"
)

// clientEnv marks a client process.
const clientEnv = "DLM_VERIFY_CLIENT"

// ServeIfClient runs the workload and exits if [Start] started this process as a
// client. Otherwise it does nothing. Call it early in main or TestMain.
func ServeIfClient(open Opener) {
	if os.Getenv(clientEnv) == "" {
		return
	}
	events := os.Stdout
	os.Stdout = os.Stderr          // libraries must not print between the events
	signal.Ignore(syscall.SIGPIPE) // release the locks even if the coordinator is gone
	if err := servePipes(os.Stdin, events, open); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	os.Exit(0)
}

// servePipes runs an agent until a signal arrives or the input ends.
func servePipes(in io.Reader, out io.Writer, open Opener) error {
	commands := make(chan command, maxCommands)
	link := &coordinatorLink{in: json.NewDecoder(in), out: json.NewEncoder(out), acks: make(chan struct{}, 1)}
	a := &agent{emit: link.emit, commands: commands}
	if err := link.in.Decode(&a.assignment); err != nil {
		return fmt.Errorf("%s is set, but standard input has no assignment: %w", clientEnv, err)
	}
	storeurl.ReplayFiles(a.Files)
	a.now = func() time.Duration { return machineClock() - a.Origin }
	signaled, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM, os.Interrupt)
	defer stop()
	ctx, cancel := context.WithCancel(signaled)
	go func() {
		defer cancel()
		link.receive(commands)
	}()
	return a.serve(ctx, open)
}

// coordinatorLink is a client process's end of its pipes.
type coordinatorLink struct {
	in      *json.Decoder
	acks    chan struct{} // closed when the input ends
	writeMu sync.Mutex    // allows one unacknowledged write
	outMu   sync.Mutex
	out     *json.Encoder
}

func (l *coordinatorLink) receive(commands chan<- command) {
	defer close(l.acks)
	for {
		var cmd command
		if l.in.Decode(&cmd) != nil {
			return
		}
		if cmd.Ack {
			l.acks <- struct{}{}
		} else {
			commands <- cmd
		}
	}
}

func (l *coordinatorLink) emit(e Event) {
	if e.Type != eventWrite {
		l.send(e)
		return
	}
	l.writeMu.Lock()
	defer l.writeMu.Unlock()
	l.send(e)
	<-l.acks
}

func (l *coordinatorLink) send(e Event) {
	l.outMu.Lock()
	defer l.outMu.Unlock()
	_ = l.out.Encode(e) // if the coordinator is gone, the input ends too
}
