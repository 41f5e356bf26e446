package agent

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os/exec"
	"sync"
	"sync/atomic"
)

// Agent is a running agent. It is safe for concurrent use.
type Agent struct {
	cmd    *exec.Cmd
	lastID atomic.Int64
	exited chan struct{}

	inputMu sync.Mutex
	input   *json.Encoder

	mu      sync.Mutex
	pending map[int64]*Call // without a reply
	locks   map[int64]*Call // acquisitions that may still report a loss
	err     error           // why the agent has ended
}

// Call is a request that has been sent.
type Call struct {
	Request
	// Done is closed when Reply is set.
	Done  chan struct{}
	Reply Reply
	// Lost is closed when the client has signaled the loss of the lock that this
	// call acquired, and Reason is set.
	Lost   chan struct{}
	Reason Reason
}

// Start starts the result of [Language.Command].
func Start(cmd *exec.Cmd) (*Agent, error) {
	stdin, err := cmd.StdinPipe()
	if err != nil {
		return nil, err
	}
	stdout, err := cmd.StdoutPipe()
	if err != nil {
		return nil, err
	}
	if err := cmd.Start(); err != nil {
		return nil, err
	}
	a := &Agent{
		cmd: cmd, exited: make(chan struct{}), input: json.NewEncoder(stdin),
		pending: map[int64]*Call{}, locks: map[int64]*Call{},
	}
	go a.run(stdout)
	return a, nil
}

// Send writes a request, and does not wait for the reply.
func (a *Agent) Send(req Request) *Call {
	req.ID = a.lastID.Add(1)
	call := &Call{Request: req, Done: make(chan struct{}), Lost: make(chan struct{})}
	a.register(call)
	a.inputMu.Lock()
	defer a.inputMu.Unlock()
	_ = a.input.Encode(req) // run reports an exit
	return call
}

// Do sends a request and waits for the reply.
func (a *Agent) Do(req Request) Reply {
	call := a.Send(req)
	<-call.Done
	return call.Reply
}

// Pid returns the ID of the agent's process.
func (a *Agent) Pid() int { return a.cmd.Process.Pid }

// Kill ends the agent with SIGKILL and waits for its exit.
func (a *Agent) Kill() {
	_ = a.cmd.Process.Kill() // it may have exited
	<-a.exited
}

// Wait waits for the agent's exit and returns its cause, which is never nil.
func (a *Agent) Wait() error {
	<-a.exited
	return a.err
}

func (a *Agent) register(call *Call) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.err != nil {
		call.finish(Reply{Error: Other, Message: a.err.Error()})
		return
	}
	a.pending[call.ID] = call
	if call.Op == "acquire" || call.Op == "campaign" {
		a.locks[call.ID] = call
	}
}

func (c *Call) finish(reply Reply) {
	c.Reply = reply
	close(c.Done)
}

// run delivers the agent's output until it exits or breaks the protocol.
func (a *Agent) run(stdout io.Reader) {
	defer close(a.exited)
	var err error
	for lines := json.NewDecoder(stdout); err == nil; {
		var line json.RawMessage
		if err = lines.Decode(&line); err == nil {
			err = a.deliver(line)
		}
	}
	_ = a.cmd.Process.Kill() // it may have exited
	err = errors.Join(err, a.cmd.Wait())
	a.mu.Lock()
	defer a.mu.Unlock()
	a.err = fmt.Errorf("the agent ended: %w", err)
	for _, call := range a.pending {
		call.finish(Reply{Error: Other, Message: a.err.Error()})
	}
}

func (a *Agent) deliver(line []byte) error {
	var head struct {
		ID    int64
		Event string
	}
	if err := json.Unmarshal(line, &head); err != nil {
		return err
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	if head.Event == "lost" {
		return a.deliverLoss(line)
	}
	var reply Reply
	call := a.pending[head.ID]
	if err := json.Unmarshal(line, &reply); err != nil || call == nil {
		return errors.Join(fmt.Errorf("unexpected reply %s", line), err)
	}
	delete(a.pending, call.ID)
	if reply.Error != OK {
		delete(a.locks, call.ID)
	}
	if call.Op == "release" {
		delete(a.locks, call.Lock)
	}
	call.finish(reply)
	return nil
}

func (a *Agent) deliverLoss(line []byte) error {
	var loss struct {
		Lock   int64
		Reason Reason
	}
	err := json.Unmarshal(line, &loss)
	if call := a.locks[loss.Lock]; err == nil && call != nil {
		delete(a.locks, call.ID)
		call.Reason = loss.Reason
		close(call.Lost)
	}
	return err
}
