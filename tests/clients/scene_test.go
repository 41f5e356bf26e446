package clients_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/backends/remotelock"
	"github.com/go-dlm/dlm/internal/daemon/daemontest"
	"github.com/go-dlm/dlm/tests/clients/agent"
)

const (
	// patience ends a test that hangs.
	patience = time.Minute
	// longTTL is far above patience: a key that becomes free was not left to expire.
	longTTL = agent.Millis(time.Hour)
	// renewedTTL is for scenarios that wait for a renewal, which comes after a third of it.
	renewedTTL = agent.Millis(30 * time.Second)
	// livenessWindow is the daemon's default.
	livenessWindow = 10 * time.Second
)

// scene is one language's run of a scenario.
type scene struct {
	*testing.T
	*cluster
	language   agent.Language
	agent      *agent.Agent                    // shared with the other scenarios
	agents     map[agent.Language]*agent.Agent // the same, for each language
	awaitFault func()
}

// startAgent starts an agent with further environment variables.
func startAgent(t *testing.T, language agent.Language, env ...string) *agent.Agent {
	t.Helper()
	a, _ := startLoggingAgent(t, language, env...)
	return a
}

// startLoggingAgent also returns the agent's standard error, which has the client's warnings.
func startLoggingAgent(t *testing.T, language agent.Language, env ...string) (*agent.Agent, *daemontest.Log) {
	t.Helper()
	cmd, err := language.Command()
	must(t, err)
	var stderr daemontest.Log
	cmd.Env, cmd.Stderr = append(cmd.Env, env...), &stderr
	a, err := agent.Start(cmd)
	must(t, err)
	t.Cleanup(func() {
		if a.Kill(); t.Failed() {
			t.Logf("the %s agent's output:\n%.4000s", language, &stderr)
		}
	})
	return a, &stderr
}

// key returns a key that no other scene uses.
func (s *scene) key(name string) string { return s.Name() + "/" + name }

func (s *scene) await(what string, event <-chan struct{}) {
	s.Helper()
	select {
	case <-event:
	case <-time.After(patience):
		s.Fatalf("never happened: %s", what)
	}
}

// until polls less often than servers.Until, because dozens of scenes wait at once.
// check returns what is still wrong, or nil.
func (s *scene) until(check func() error) {
	s.Helper()
	end := time.Now().Add(patience)
	for pause := 10 * time.Millisecond; ; pause = min(2*pause, 500*time.Millisecond) {
		err := check()
		if err == nil {
			return
		}
		if time.Now().After(end) {
			s.Fatalf("after %v: %v", patience, err)
		}
		time.Sleep(pause)
	}
}

// bounded returns a context for a call of the Go client.
func (s *scene) bounded() context.Context {
	ctx, cancel := context.WithTimeout(s.Context(), patience)
	s.Cleanup(cancel)
	return ctx
}

func (s *scene) info(key string) *dlm.LockInfo {
	s.Helper()
	info, err := s.read(key)
	must(s, err)
	return info
}

// read fails the test if the daemon refuses the call as busy, even where the caller polls.
// All scenes together have fewer reads in progress than a node lets wait.
func (s *scene) read(key string) (*dlm.LockInfo, error) {
	s.Helper()
	info, err := s.manager.GetLock(s.bounded(), key)
	if errors.Is(err, remotelock.ErrRateLimited) {
		s.Fatalf("the daemon has shed a read: %v", err)
	}
	return info, err
}

// awaitQueue waits until the key's waiters have exactly these labels, head first.
func (s *scene) awaitQueue(key string, labels ...string) {
	s.Helper()
	s.until(func() error {
		info, err := s.read(key)
		if err != nil {
			return err
		}
		var got []string
		for _, waiter := range info.Waiters {
			label, _, _ := strings.Cut(waiter.Owner, "/")
			got = append(got, label)
		}
		if !slices.Equal(got, labels) {
			return fmt.Errorf("the queue of %s is %q, want %q", key, got, labels)
		}
		return nil
	})
}

// checkHolders returns an error unless the key's holders have exactly these tokens.
func (s *scene) checkHolders(key string, tokens ...int64) error {
	info, err := s.read(key)
	if err != nil {
		return err
	}
	var got []int64
	for _, holder := range info.Holders {
		got = append(got, holder.Token)
	}
	if !slices.Equal(got, tokens) {
		return fmt.Errorf("the holders of %s have the tokens %d, want %d", key, got, tokens)
	}
	return nil
}

func (s *scene) wantHolders(key string, tokens ...int64) {
	s.Helper()
	must(s, s.checkHolders(key, tokens...))
}

// awaitFree waits for the release of a lock with longTTL. A client's release
// returns after 5s at the latest, and then goes on in the background.
func (s *scene) awaitFree(key string) {
	s.Helper()
	s.until(func() error { return s.checkHolders(key) })
}

// goLock acquires a key with the Go client.
func (s *scene) goLock(key string, opts *dlm.AcquireOptions) *dlm.Lock {
	s.Helper()
	lock, err := s.manager.Acquire(s.bounded(), key, time.Duration(longTTL), opts)
	must(s, err)
	return lock
}

func (s *scene) goRelease(lock *dlm.Lock) {
	s.Helper()
	must(s, lock.Release(s.bounded()))
}

// goWaiter starts a wait of the Go client, labeled "go". The result waits for its grant.
func (s *scene) goWaiter(key string) (granted func() *dlm.Lock) {
	var lock *dlm.Lock
	var err error
	done := make(chan struct{})
	go func() {
		defer close(done)
		lock, err = s.manager.Acquire(s.Context(), key, time.Duration(longTTL), &dlm.AcquireOptions{Label: "go"})
	}()
	return func() *dlm.Lock {
		s.Helper()
		s.await("the Go waiter is granted "+key, done)
		must(s, err)
		return lock
	}
}

// client is a client under test.
type client struct {
	s     *scene
	agent *agent.Agent
	name  string
}

var lastClient atomic.Int64

func (s *scene) newClient(a *agent.Agent) *client {
	c := &client{s, a, fmt.Sprint(lastClient.Add(1))}
	s.Cleanup(func() {
		if slices.Contains(slices.Collect(maps.Values(s.agents)), a) { // other agents are killed
			s.await("the client closes", c.send(agent.Request{Op: "close"}).Done)
		}
	})
	return c
}

func (s *scene) open(url string) *client { return s.openOn(s.agent, url) }

func (s *scene) openOn(a *agent.Agent, url string) *client {
	s.Helper()
	c := s.newClient(a)
	c.send(agent.Request{Op: "open", URL: url}).want(agent.OK)
	return c
}

func (c *client) send(req agent.Request) *call {
	req.Client = c.name
	return &call{c.agent.Send(req), c}
}

// acquire starts an acquisition, by default with longTTL.
func (c *client) acquire(req agent.Request) *call {
	if req.Op = "acquire"; req.TTL == 0 {
		req.TTL = longTTL
	}
	return c.send(req)
}

// hold waits for a lock.
func (c *client) hold(req agent.Request) *call {
	c.s.Helper()
	lock := c.acquire(req)
	lock.want(agent.OK)
	return lock
}

// call is a request, and for an acquisition also its lock.
type call struct {
	*agent.Call
	*client
}

func (c *call) String() string { return strings.TrimSpace(c.Op + " " + c.Key + " " + c.Label) }

func (c *call) reply() agent.Reply {
	c.s.Helper()
	c.s.await(fmt.Sprint("a reply to ", c), c.Done)
	return c.Reply
}

func (c *call) want(kind agent.ErrorKind) agent.Reply {
	c.s.Helper()
	reply := c.reply()
	if reply.Error != kind {
		c.s.Fatalf("%v: got the error %q (%s), want %q", c, reply.Error, reply.Message, kind)
	}
	return reply
}

func (c *call) wantPending() {
	c.s.Helper()
	select {
	case <-c.Done:
		c.s.Fatalf("%v should still wait, but returned %+v", c, c.Reply)
	default:
	}
}

// token waits for the grant.
func (c *call) token() int64 {
	c.s.Helper()
	return c.want(agent.OK).Token
}

func (c *call) check() *call { return c.send(agent.Request{Op: "check", Lock: c.ID}) }

func (c *call) release() *call { return c.send(agent.Request{Op: "release", Lock: c.ID}) }

// wantHeld returns a lower bound of the lock's deadline.
func (c *call) wantHeld() time.Time {
	c.s.Helper()
	asked := time.Now()
	state := c.check().want(agent.OK)
	select {
	case <-c.Lost:
		c.s.Fatalf("%v: the client signaled a loss: %s", c, c.Reason)
	default:
	}
	if !state.Held {
		c.s.Fatalf("%v: the lock is lost: %s", c, state.Reason)
	}
	return asked.Add(time.Duration(state.Remaining))
}

// awaitRenewal waits until a renewal that is sent from now on has succeeded.
func (c *call) awaitRenewal() {
	c.s.Helper()
	target := time.Now().Add(time.Duration(c.TTL))
	c.s.until(func() error {
		if c.wantHeld().Before(target) {
			return fmt.Errorf("%v: no renewal", c)
		}
		return nil
	})
}

// wantLost waits for the signal of a loss, and requires the check and the release to agree.
func (c *call) wantLost(reason agent.Reason) {
	c.s.Helper()
	c.s.await(fmt.Sprint("the loss of ", c), c.Lost)
	if state := c.check().want(agent.OK); state.Held || state.Reason != reason || c.Reason != reason {
		c.s.Errorf("%v: the signal says %q and the check %+v, want %q", c, c.Reason, state, reason)
	}
	c.release().want(agent.Lost)
}
