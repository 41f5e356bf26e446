package consullock

import (
	"context"
	"testing"
)

func TestQueuedWriteFollowsGuardUntilItsCallerLeaves(t *testing.T) {
	s := &session{Info: sessionInfo{GuardKey: "guard", Guard: 1}}
	ctx, leave := context.WithCancel(t.Context())
	latest := new(Backend).followGuard(ctx, s, guard{s.GuardKey, 1})
	s.ObserveGuard(2)
	if got := latest().index; got != 2 {
		t.Errorf("it compares index %d, want the latest", got)
	}
	leave()
	s.ObserveGuard(3)
	if latest().index == 3 {
		t.Error("it passes the guard that was rewritten after its caller had left")
	}
}
