//go:build linux

// Package bridge runs the Python and TypeScript clients under the workload of package verify.
//
// The workload stays in a Go process, which stamps the events and writes to the register.
// An agent in a child process takes the locks, and decides whether each is still held.
// The child shares its parent's process group and network host, and dies with it, so
// every fault hits both.
package bridge

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"sync"
	"sync/atomic"
	"syscall"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/internal/verify"
	"github.com/go-dlm/dlm/tests/clients/agent"
)

// permits is the capacity that the workload gives a semaphore.
const permits = 2

// Opener returns an opener whose clients share one agent. If that ends, or reports an
// error that the client should not have, this process exits and the run does not pass.
func Opener(language agent.Language) verify.Opener {
	start := sync.OnceValues(func() (*agent.Agent, error) { return startAgent(language) })
	var opened atomic.Int64
	return func(ctx context.Context, t verify.Target) (verify.Client, error) {
		a, err := start()
		if err != nil {
			return nil, fmt.Errorf("%w: %w", dlm.ErrInvalid, err)
		}
		c := client{a, fmt.Sprint(opened.Add(1))}
		_, err = c.do(ctx, agent.Request{Op: "open", URL: t.URL})
		return c, err
	}
}

func startAgent(language agent.Language) (*agent.Agent, error) {
	cmd, err := language.Command()
	if err != nil {
		return nil, err
	}
	cmd.Stderr, cmd.SysProcAttr = os.Stderr, &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	a, err := agent.Start(cmd)
	if err == nil {
		go func() { log.Fatal(a.Wait()) }()
	}
	return a, err
}

type client struct {
	agent *agent.Agent
	name  string
}

func (client) Features() verify.Features {
	return verify.Features{Tokens: true, ReadLocks: true, Permits: true, Elections: true}
}

func (c client) do(ctx context.Context, req agent.Request) (agent.Reply, error) {
	req.Client = c.name
	call := c.agent.Send(req)
	select {
	case <-call.Done:
		return call.Reply, errorOf(call.Reply)
	case <-ctx.Done():
		return agent.Reply{}, errors.Join(ctx.Err(), dlm.ErrIndeterminate)
	}
}

func (c client) Acquire(ctx context.Context, req verify.Request) (verify.Lock, error) {
	r := agent.Request{Op: "acquire", Client: c.name, Key: req.Key, TTL: agent.Millis(req.TTL), Try: req.NoWait, Shared: req.Kind == verify.KindRead}
	switch req.Kind {
	case verify.KindPermit:
		r.Permits = permits
	case verify.KindLeader:
		r.Op, r.Label = "campaign", "verify"
	}
	call := c.agent.Send(r)
	select {
	case <-call.Done:
	case <-ctx.Done():
		c.agent.Send(agent.Request{Op: "cancel", Target: call.ID})
		go c.releaseLateGrant(call)
		return nil, ctx.Err()
	}
	if err := errorOf(call.Reply); err != nil {
		return nil, err
	}
	return newLock(c, call), nil
}

// releaseLateGrant cleans up after a call that was granted before it could be canceled,
// or that cannot be canceled.
func (c client) releaseLateGrant(call *agent.Call) {
	if <-call.Done; errorOf(call.Reply) == nil {
		_, _ = c.do(context.Background(), agent.Request{Op: "release", Lock: call.ID}) // otherwise it expires
	}
}

func (c client) InUse(ctx context.Context, key string) (bool, error) {
	reply, err := c.do(ctx, agent.Request{Op: "get", Key: key})
	return len(reply.KeyInfo.Holders)+reply.KeyInfo.Waiters > 0, err
}

func (c client) Close(ctx context.Context) error {
	_, err := c.do(ctx, agent.Request{Op: "close"})
	return err
}

// goErrors are the errors that the Go client returns in the same cases.
var goErrors = map[agent.ErrorKind]error{
	agent.Held:            dlm.ErrHeld,
	agent.Lost:            dlm.ErrLost,
	agent.Invalid:         dlm.ErrInvalid,
	agent.Unauthenticated: dlm.ErrInvalid,
	agent.Denied:          dlm.ErrInvalid,
	agent.Limited:         dlm.ErrInvalid,
	agent.Unsupported:     errors.ErrUnsupported,
	agent.Unavailable:     dlm.ErrIndeterminate,
	agent.Closed:          dlm.ErrClosed,
	agent.Canceled:        context.Canceled,
}

func errorOf(reply agent.Reply) error {
	if reply.Error == agent.OK {
		return nil
	}
	kind := goErrors[reply.Error]
	if kind == nil {
		log.Fatalf("the client failed with an error of the kind %q: %s", reply.Error, reply.Message)
	}
	return fmt.Errorf("%w: %s", kind, reply.Message)
}
