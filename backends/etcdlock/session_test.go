package etcdlock

import (
	"context"
	"testing"
)

func TestQueuedTransactionFollowsGuardsUntilItsCallerLeaves(t *testing.T) {
	b, s := &Backend{}, &session{Info: sessionInfo{GuardKey: "guard", Guard: 1}}
	ctx, leave := context.WithCancel(t.Context())
	queued := b.followGuards(ctx, b.guarded(txn{}, []*session{s}), []*session{s})
	s.ObserveGuard(2)
	if got := queued.dequeued().guards[0].rev; got != 2 {
		t.Errorf("it compares revision %d, want the latest", got)
	}
	leave()
	s.ObserveGuard(3)
	if got := queued.dequeued().guards[0].rev; got == 3 {
		t.Error("it passes the guard that was rewritten after its caller had left")
	}
}
