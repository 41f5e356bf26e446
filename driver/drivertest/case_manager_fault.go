package drivertest

import (
	"context"
	"errors"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/driver"
)

var managerFaultCases = []Case{
	{
		Name: "Manager/LostAnswerLeavesNothing", Guarantee: "cleanup after a failed acquisition",
		Why: "a grant whose response was lost would block the key until it expires",
		run: lostAnswerLeavesNothing,
	},
	{
		Name: "Manager/HungStoreDoesNotHoldTheCaller", Guarantee: "cleanup after a failed acquisition, cancellation",
		Why: "a caller with a deadline would hang with the store",
		run: hungStoreDoesNotHoldTheCaller,
	},
	{
		Name: "Manager/RefusingStoreIsNotHammered", Guarantee: "recovery from store failures, waiting",
		Why: "retries without a limit or backoff overload a failing store",
		run: refusingStoreIsNotHammered,
	},
	{
		Name: "Manager/UnansweredReleaseIsRepeated", Guarantee: "ownership, release",
		Why: "a lost release blocks the key for a TTL, and a repeated one must not be reported as a loss",
		run: unansweredReleaseIsRepeated,
	},
}

// free checks that a key is free.
func (e *env) free(key string) { e.freeWithin(0, key) }

// freeAfterRetry checks that a key is free once a manager has repeated a release or
// withdrawal in the background. Its first two pauses add up to three retry intervals.
func (e *env) freeAfterRetry(key string) { e.freeWithin(3*retryInterval, key) }

func (e *env) freeWithin(d time.Duration, key string) {
	e.mu.Lock()
	l := e.prober
	e.mu.Unlock()
	if l == nil {
		l = e.openManaged()
		e.mu.Lock()
		e.prober = l
		e.mu.Unlock()
	}
	e.eventuallyWithin(d, "key "+key+" is free", func() bool {
		held, err := l.try(key, want{})
		if err != nil {
			return false
		}
		e.drop(held)
		return true
	})
}

func lostAnswerLeavesNothing(e *env) {
	m := e.manage(quick())
	ttl := e.long
	for _, kind := range []FaultKind{Swallow, Fail} {
		// The repeated request returns what the store has already granted.
		m.faults.Inject(Fault{Kind: kind, Op: OpAcquire, Times: 1})
		l := m.lock("k", ttl)
		if info, ok := e.open().inspect("k"); ok && (len(info.Holders) != 1 || info.Holders[0].Token != l.Token || info.Holders[0].Owner != l.Value) {
			e.fatalf("the holders are %+v, want %q with token %d alone", info.Holders, l.Value, l.Token)
		}
		m.unlock(l)
		e.free("k")
		m.faults.Inject(Fault{Kind: kind, Op: OpAcquire, Times: 1})
		l, err := m.TryLock(e.within(e.patience), "k", ttl)
		if err != nil {
			e.fatalf("TryLock with one failed call: %w", err)
		}
		m.unlock(l)
		e.free("k")

		// A request that never gets a response is withdrawn, whether it left a grant or a
		// ticket.
		fault := m.faults.Inject(Fault{Kind: kind, Op: OpAcquire})
		if _, err := m.AcquireLock(e.within(e.unit/2), "k", ttl); !errors.Is(err, context.DeadlineExceeded) || !errors.Is(err, ErrFault) {
			e.fatalf("AcquireLock that was never answered: %v, want context.DeadlineExceeded and the fault", err)
		}
		e.free("k")
		other := e.openManaged()
		held := e.take(other, "k", want{})
		if _, err := m.AcquireLock(e.within(e.unit/2), "k", ttl); !errors.Is(err, context.DeadlineExceeded) {
			e.fatalf("AcquireLock that was never answered: %v, want context.DeadlineExceeded", err)
		}
		e.drop(held)
		e.free("k")

		// The withdrawal gets lost as well, and is repeated.
		lost := m.faults.Inject(Fault{Kind: kind, Op: OpWithdraw, Times: 1})
		if _, err := m.AcquireLock(e.within(e.unit/2), "k", ttl); !errors.Is(err, dlm.ErrIndeterminate) {
			e.fatalf("AcquireLock whose withdrawal failed: %v, want ErrIndeterminate", err)
		}
		await(e, lost.Hit(), "a withdrawal")
		fault.Remove()
		e.freeAfterRetry("k")
	}
}

func hungStoreDoesNotHoldTheCaller(e *env) {
	m := e.manage(renewing())
	ttl := e.long
	for _, kind := range []FaultKind{Hang, HangAfter} {
		fault := m.faults.Inject(Fault{Kind: kind, Op: OpAcquire})
		for _, acquire := range []func(context.Context) (*dlm.Lock, error){
			func(ctx context.Context) (*dlm.Lock, error) { return m.AcquireLock(ctx, "k", ttl) },
			func(ctx context.Context) (*dlm.Lock, error) { return m.TryLock(ctx, "k", ttl) },
		} {
			asked := time.Now()
			if _, err := acquire(e.within(e.unit / 2)); !errors.Is(err, context.DeadlineExceeded) {
				e.fatalf("acquisition on a hung store: %v, want context.DeadlineExceeded", err)
			}
			e.wantElapsed(asked, e.unit/2, "an acquisition with a timeout")
			e.free("k")
		}
		fault.Remove()
	}
	l := m.lock("k", ttl)
	fault := m.faults.Inject(Fault{Kind: Hang, Op: OpExtend})
	asked := time.Now()
	if err := m.ExtendLock(e.within(e.unit/2), l, ttl); !errors.Is(err, context.DeadlineExceeded) || errors.Is(err, dlm.ErrLost) {
		e.fatalf("ExtendLock with a store that hangs: %v, want context.DeadlineExceeded", err)
	}
	e.wantElapsed(asked, e.unit/2, "ExtendLock with a timeout")
	e.isHeld(l)
	fault.Remove()
	m.unlock(l)
	if _, ok := driver.As[driver.Inspector](e.open().backend); ok {
		m.faults.Inject(Fault{Kind: Hang, Op: OpInspect, Times: 1})
		if _, err := m.GetLock(e.within(e.unit/2), "k"); !errors.Is(err, context.DeadlineExceeded) {
			e.fatalf("GetLock with a store that hangs: %v, want context.DeadlineExceeded", err)
		}
	}
}

func refusingStoreIsNotHammered(e *env) {
	cfg := quick()
	cfg.RetryInterval = 10 * time.Millisecond
	cfg.MaxRetries = 3
	m := e.manage(cfg)
	ttl := e.long
	for _, kind := range []FaultKind{Refuse, Fail} {
		before := m.faults.Calls(OpAcquire)
		fault := m.faults.Inject(Fault{Kind: kind, Op: OpAcquire})
		if _, err := m.AcquireLock(e.within(e.patience), "k", ttl); !errors.Is(err, ErrFault) || errors.Is(err, driver.ErrNotApplied) != (kind == Refuse) {
			e.fatalf("AcquireLock on a store that fails: %v, want the store's error", err)
		}
		if n := m.faults.Calls(OpAcquire) - before; n != cfg.MaxRetries+1 {
			e.fatalf("%d requests with MaxRetries %d", n, cfg.MaxRetries)
		}
		fault.Remove()
		// Up to MaxRetries failures are hidden from the caller.
		m.faults.Inject(Fault{Kind: kind, Op: OpAcquire, Times: cfg.MaxRetries})
		m.unlock(m.lock("k", ttl))
	}

	// Without a bound the pauses grow.
	cfg.MaxRetries = -1
	patient := e.manage(cfg)
	fault := patient.faults.Inject(Fault{Kind: Refuse, Op: OpAcquire})
	if _, err := patient.AcquireLock(e.within(500*time.Millisecond), "k", ttl); !errors.Is(err, context.DeadlineExceeded) {
		e.fatalf("AcquireLock on a store that fails: %v, want context.DeadlineExceeded", err)
	}
	if n := patient.faults.Calls(OpAcquire); n > 7 { // jitter halves a pause at most: 5+10+20+40+80+160+320 > 500
		e.fatalf("%d requests within 500ms, with pauses that begin at %v and double", n, cfg.RetryInterval)
	}
	fault.Remove()
	patient.unlock(patient.lock("k", ttl))
}

func unansweredReleaseIsRepeated(e *env) {
	m := e.manage(renewing())
	ttl := e.long
	for _, kind := range []FaultKind{Swallow, Fail, Refuse} {
		l := m.lock("k", ttl)
		m.faults.Inject(Fault{Kind: kind, Op: OpRelease, Times: 2})
		if err := m.ReleaseLock(e.within(e.patience), l); err != nil {
			e.fatalf("ReleaseLock with two failed calls: %w", err)
		}
		if !errors.Is(l.Err(), dlm.ErrReleased) {
			e.fatalf("Err after Release: %v, want ErrReleased", l.Err())
		}
		e.free("k")
	}
	for _, kind := range []FaultKind{Hang, HangAfter} {
		l := m.lock("k", ttl)
		fault := m.faults.Inject(Fault{Kind: kind, Op: OpRelease})
		asked := time.Now()
		if err := m.ReleaseLock(e.within(e.unit/2), l); !errors.Is(err, dlm.ErrIndeterminate) || errors.Is(err, dlm.ErrLost) {
			e.fatalf("ReleaseLock with a store that hangs: %v, want ErrIndeterminate", err)
		}
		e.wantElapsed(asked, e.unit/2, "ReleaseLock with a timeout")
		await(e, l.Done(), "Done after a release without a response")
		fault.Remove()
		if err := m.ReleaseLock(e.within(e.patience), l); err != nil {
			e.fatalf("ReleaseLock, repeated: %w", err)
		}
		e.free("k")
		// Without a second call, the manager retries in the background.
		l = m.lock("k", ttl)
		fault = m.faults.Inject(Fault{Kind: kind, Op: OpRelease})
		if err := m.ReleaseLock(e.within(e.unit/2), l); !errors.Is(err, dlm.ErrIndeterminate) {
			e.fatalf("ReleaseLock with a store that hangs: %v, want ErrIndeterminate", err)
		}
		fault.Remove()
		e.freeAfterRetry("k")
	}
}
