//go:build linux

package bridge

import (
	"context"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/tests/clients/agent"
)

// lock is a lock that an agent holds. One goroutine uses it.
type lock struct {
	client   client
	call     *agent.Call
	deadline time.Time
	held     context.Context
	end      context.CancelCauseFunc
}

func newLock(c client, call *agent.Call) *lock {
	l := &lock{client: c, call: call}
	l.held, l.end = context.WithCancelCause(context.Background())
	go func() {
		select {
		case <-call.Lost:
			l.lose(call.Reason)
		case <-l.held.Done():
		}
	}()
	return l
}

func (l *lock) lose(reason agent.Reason) {
	lost := &dlm.LostError{Key: l.call.Key, Token: l.Token(), Reason: dlm.ReasonExpired}
	if reason == agent.Removed {
		lost.Reason = dlm.ReasonGone
	}
	l.end(lost)
}

func (l *lock) Token() int64 { return l.call.Reply.Token }

// Deadline asks the client's own check, and ends the context if that says lost. The
// workload calls it before each look at the context. The remaining time counts from
// before the request, so that a delay can only shorten it.
func (l *lock) Deadline() time.Time {
	asked := time.Now()
	state, _ := l.client.do(context.Background(), agent.Request{Op: "check", Lock: l.call.ID}) // a failure is not Held
	if !state.Held {
		l.lose(state.Reason)
		return l.deadline
	}
	if deadline := asked.Add(time.Duration(state.Remaining) - l.grace()); deadline.After(l.deadline) {
		l.deadline = deadline
	}
	return l.deadline
}

// grace is how long before its deadline a client may end a term and resign.
func (l *lock) grace() time.Duration {
	if l.call.Op == "campaign" {
		return time.Duration(l.call.TTL) / 5
	}
	return 0
}

func (l *lock) Context() context.Context { return l.held }

func (l *lock) Release(ctx context.Context) error {
	defer l.end(nil)
	_, err := l.client.do(ctx, agent.Request{Op: "release", Lock: l.call.ID})
	return err
}
