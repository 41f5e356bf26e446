package drivertest

import (
	"errors"
	"runtime"
	"slices"
	"sync/atomic"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/longtest"
)

var exclusionCases = slices.Concat(
	both("OneHolder", "mutual exclusion",
		"two holders at once corrupt what the lock protects",
		oneHolder),
	both("ReadersXorWriter", "mutual exclusion",
		"a writer that overlaps with a reader or another writer corrupts the shared data",
		readersXorWriter),
	both("Permits", "mutual exclusion, semaphore limits",
		"one permit too many overloads what the limit protects; one too few wastes it",
		permits),
)

func oneHolder(e *env, open func() locker) {
	callers, tries := longtest.Pick(32, 100), longtest.Pick(3, 5)
	lockers := []locker{open(), open(), open(), open()}
	var inside, wins atomic.Int64
	begin := make(chan struct{})
	g := e.group()
	for i := range callers {
		g.start(func() {
			<-begin
			for range tries {
				l, err := lockers[i%len(lockers)].try("k", want{})
				if errors.Is(err, driver.ErrHeld) {
					continue
				}
				if err != nil {
					e.fatalf("try: %w", err)
				}
				if n := inside.Add(1); n != 1 {
					e.fatalf("%d callers hold the lock at once", n)
				}
				wins.Add(1)
				runtime.Gosched()
				inside.Add(-1)
				e.drop(l)
			}
		})
	}
	close(begin)
	g.wait()
	if wins.Load() == 0 {
		e.fatalf("no caller acquired the free lock")
	}
}

func readersXorWriter(e *env, open func() locker) {
	if !e.sharedMode() {
		return
	}
	a, b := open(), open()
	reader, writer := want{shared: true}, want{}
	r1 := e.take(a, "k", reader)
	r2 := e.take(b, "k", reader)
	if r2.token <= r1.token {
		e.fatalf("the second reader has token %d, the first %d", r2.token, r1.token)
	}
	e.denied(a, "k", writer)
	e.drop(r1)
	e.denied(b, "k", writer)
	e.drop(r2)
	w := e.take(a, "k", writer)
	e.denied(b, "k", reader)
	e.denied(b, "k", writer)
	e.drop(w)
	e.drop(e.take(b, "k", reader))

	callers, tries := longtest.Pick(12, 24), longtest.Pick(4, 6)
	var readers, writers atomic.Int64
	begin := make(chan struct{})
	g := e.group()
	for i := range callers {
		l, mode, mine, others := a, reader, &readers, &writers
		if i%2 == 1 {
			l = b
		}
		if i%3 == 0 {
			mode, mine, others = writer, &writers, &readers
		}
		g.start(func() {
			<-begin
			for range tries {
				held, err := l.try("k", mode)
				if errors.Is(err, driver.ErrHeld) {
					continue
				}
				if err != nil {
					e.fatalf("try: %w", err)
				}
				if n, m := mine.Add(1), others.Load(); m != 0 || !mode.shared && n != 1 {
					e.fatalf("%d holders in one mode overlap with %d in the other (shared: %v)", n, m, mode.shared)
				}
				runtime.Gosched()
				mine.Add(-1)
				e.drop(held)
			}
		})
	}
	close(begin)
	g.wait()
}

func permits(e *env, open func() locker) {
	if !e.permits() {
		return
	}
	const limit = 3
	one := want{limit: limit}
	lockers := []locker{open(), open()}
	var held []*grip
	for i := range limit {
		p := e.take(lockers[i%2], "k", one)
		if i > 0 && p.token <= held[i-1].token {
			e.fatalf("permit %d has token %d, the one before %d", i+1, p.token, held[i-1].token)
		}
		held = append(held, p)
	}
	e.denied(lockers[0], "k", one)
	e.drop(held[1])
	held[1] = e.take(lockers[0], "k", one)
	e.denied(lockers[1], "k", one)
	for _, p := range held {
		e.drop(p)
	}

	callers, tries := longtest.Pick(12, 30), longtest.Pick(4, 5)
	var inside atomic.Int64
	begin := make(chan struct{})
	g := e.group()
	for i := range callers {
		g.start(func() {
			<-begin
			for range tries {
				p, err := lockers[i%2].try("k", one)
				if errors.Is(err, driver.ErrHeld) {
					continue
				}
				if err != nil {
					e.fatalf("try: %w", err)
				}
				if n := inside.Add(1); n > limit {
					e.fatalf("%d callers hold a semaphore of %d permits", n, limit)
				}
				runtime.Gosched()
				inside.Add(-1)
				e.drop(p)
			}
		})
	}
	close(begin)
	g.wait()
}

// sharedMode reports whether the backend supports shared grants. If not, it checks
// that a manager rejects them.
func (e *env) sharedMode() bool {
	if !e.props.SharedMode {
		e.refused(&dlm.AcquireOptions{Shared: true})
	}
	return e.props.SharedMode
}

// permits reports whether the backend supports limits above 1. If not, it checks that
// a manager rejects them.
func (e *env) permits() bool {
	if !e.props.Permits {
		e.refused(&dlm.AcquireOptions{Limit: 2})
	}
	return e.props.Permits
}

// refused checks that a manager refuses options without asking the backend.
func (e *env) refused(opts *dlm.AcquireOptions) {
	m := e.manage(quick())
	_, err := m.Acquire(e.within(e.patience), "k", e.long, opts)
	if !errors.Is(err, errors.ErrUnsupported) {
		e.fatalf("Acquire with %+v: %v, want an error that matches errors.ErrUnsupported", *opts, err)
	}
	if n := m.faults.AllCalls(); n != 0 {
		e.fatalf("%d calls reached a backend that does not support them", n)
	}
}
