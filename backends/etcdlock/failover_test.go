package etcdlock

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm/internal/backend/task"
)

func TestFailoverDetector(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var polls, serverTerm atomic.Uint64
		d := &failoverDetector{tasks: task.NewGroup()}
		defer d.tasks.Stop()
		d.poll = func(ctx context.Context) {
			if polls.Add(1) == 1 {
				<-ctx.Done() // a member that hangs
				return
			}
			d.term.Store(serverTerm.Load())
		}
		first, _ := d.watch(t.Context())
		d.term.Store(2)
		serverTerm.Store(2)

		_, stop := d.watch(t.Context())
		time.Sleep(failoverSuspectAfter / 2)
		stop()
		if time.Sleep(time.Minute); polls.Load() != 0 {
			t.Errorf("%d polls for a quick request", polls.Load())
		}

		slow, _ := d.watch(t.Context())
		for range 20 {
			d.watch(t.Context())
			time.Sleep(time.Millisecond)
		}
		if time.Sleep(50 * termPollInterval); slow.Err() != nil || polls.Load() > 50 {
			t.Errorf("under one leader: %v after %d polls, want no error and shared polls", slow.Err(), polls.Load())
		}

		serverTerm.Store(3)
		if time.Sleep(3 * termPollInterval); !errors.Is(context.Cause(slow), errLeaderChanged) {
			t.Errorf("after a failover: %v, want errLeaderChanged", context.Cause(slow))
		}
		if first.Err() != nil {
			t.Error("a request was canceled although its term was unknown")
		}
	})
}
