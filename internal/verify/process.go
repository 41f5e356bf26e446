package verify

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"sync"
	"syscall"
	"time"
)

// instance is a started client, as the coordinator sees it.
type instance interface {
	send(command)
	signal(os.Signal) error
	// run records the client's events until it has exited.
	run(record func(Event)) error
}

// process is a client in a process of its own.
type process struct {
	cmd     *exec.Cmd
	events  io.Reader
	stderr  tailWriter
	secrets *strings.Replacer

	mu       sync.Mutex
	commands *json.Encoder
}

func startProcess(cmd *exec.Cmd, job assignment) (*process, error) {
	p := &process{cmd: cmd, secrets: secretsOf(job.Target.URL)}
	cmd.Env = append(cmd.Environ(), clientEnv+"=1")
	cmd.Stderr = &p.stderr
	stdin, err := cmd.StdinPipe()
	if err != nil {
		return nil, err
	}
	if p.events, err = cmd.StdoutPipe(); err != nil {
		return nil, err
	}
	if err := startInOwnGroup(cmd); err != nil {
		return nil, err
	}
	p.commands = json.NewEncoder(stdin)
	_ = p.commands.Encode(job) // run reports an early exit
	return p, nil
}

func (p *process) send(cmd command) {
	p.mu.Lock()
	defer p.mu.Unlock()
	_ = p.commands.Encode(cmd) // run reports an exit
}

// signal also pauses and resumes the client's children, which may hold its locks.
func (p *process) signal(sig os.Signal) error {
	if err := p.cmd.Process.Signal(sig); err != nil || sig != pauseSignal && sig != resumeSignal {
		return err
	}
	return signalGroup(p.cmd.Process, sig)
}

func (p *process) run(record func(Event)) error {
	if err := p.forward(record); !errors.Is(err, io.EOF) && !errors.Is(err, io.ErrUnexpectedEOF) {
		return errors.Join(fmt.Errorf("unreadable event: %w", err), p.signal(os.Kill), p.cmd.Wait())
	}
	if err := p.cmd.Wait(); err != nil {
		return fmt.Errorf("%w: %s", err, p.secrets.Replace(strings.TrimSpace(string(p.stderr))))
	}
	return nil
}

func (p *process) forward(record func(Event)) error {
	for decoder := json.NewDecoder(p.events); ; {
		var e Event
		if err := decoder.Decode(&e); err != nil {
			return err
		}
		record(e)
		if e.Type == eventWrite {
			p.send(command{Ack: true})
		}
	}
}

// tailWriter keeps enough of the last output for a stack trace.
type tailWriter []byte

func (w *tailWriter) Write(p []byte) (int, error) {
	const size = 8 << 10
	all := append(*w, p...)
	*w = all[max(0, len(all)-size):]
	return len(p), nil
}

// goroutine is a client in the coordinator's process.
type goroutine struct {
	agent    *agent
	open     Opener
	commands chan<- command
	ctx      context.Context
	cancel   context.CancelFunc
}

func newGoroutine(open Opener, job assignment, now func() time.Duration) *goroutine {
	commands := make(chan command, maxCommands)
	g := &goroutine{agent: &agent{assignment: job, now: now, commands: commands}, open: open, commands: commands}
	g.ctx, g.cancel = context.WithCancel(context.Background())
	return g
}

func (g *goroutine) send(cmd command) { g.commands <- cmd }

func (g *goroutine) signal(sig os.Signal) error {
	if sig != syscall.SIGTERM {
		return fmt.Errorf("the client is not a process: %w", errors.ErrUnsupported)
	}
	g.cancel()
	return nil
}

func (g *goroutine) run(record func(Event)) error {
	g.agent.emit = record
	return g.agent.serve(g.ctx, g.open)
}
