package consullock

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestLossIsOnTimeWhileServerHangs(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f, b := newFake(t)
		l := managedLock(t, b, nil, shortTTL)
		hung := make(chan struct{})
		defer close(hung)
		f.mu.Lock()
		f.trouble = func() *fault { return &fault{hold: hung} }
		f.mu.Unlock()
		<-l.Done()
		if late := time.Since(l.Deadline()); late != 0 {
			t.Errorf("the loss was reported %v after the deadline", late)
		}
	})
}

func TestCloseDeletesMarkerAndSessions(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f, b := newFake(t)
		hold(t, b, "k", "a", shortTTL)
		enqueue(t, b, waiting("w", 1))
		withdraw(t, b, "w")
		withdraw(t, b, "a")
		if err := b.Close(); err != nil || len(f.keys)+len(f.sessions) > 0 {
			t.Errorf("Close = %v, and left %v and %v", err, f.keys, f.sessions)
		}
	})
}

func TestCheckCleansUpOnSlowServer(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f, b := newFake(t)
		slow := make(chan struct{})
		time.AfterFunc(2*time.Second, func() { close(slow) })
		f.next(&fault{what: "session/destroy/s1", hold: slow})
		if _, err := b.Check(t.Context()); err != nil || len(f.faults)+len(f.sessions) > 0 {
			t.Errorf("Check = %v, and left sessions %v and faults %v", err, f.sessions, f.faults)
		}
		<-slow
	})
}
