package faulttable

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-dlm/dlm"
)

// party is a holder or a rival, and stands for one process.
type party struct {
	name    string
	rival   bool
	manager *dlm.Manager
	ledger  *ledger

	ctx   context.Context
	leave context.CancelFunc // ends ctx
	calls sync.WaitGroup

	holding   atomic.Int64
	served    atomic.Bool // it has had a lock
	lastError atomic.Pointer[dlm.Event]
}

// Observe keeps the last failure, to explain why a party makes no progress.
func (p *party) Observe(e dlm.Event) {
	if e.Kind == dlm.EventStoreError {
		p.lastError.Store(&e)
	}
}

func (p *party) String() string {
	text := fmt.Sprintf("%s holds %d", p.name, p.holding.Load())
	if e := p.lastError.Load(); e != nil {
		text += fmt.Sprintf(" (%s %s: %v)", e.Op, e.Key, e.Err)
	}
	return text
}

// call runs f in the background. It records a failure and starts f again, as a supervisor would.
func (p *party) call(f func(context.Context) error) {
	p.calls.Go(func() {
		for p.ctx.Err() == nil {
			err := f(p.ctx)
			switch {
			case errors.Is(err, dlm.ErrLost):
				p.ledger.losses.add(p, err)
			// A release that outlasts its caller goes on in the background, and the next party waits for it.
			case err == nil || p.ctx.Err() != nil || p.rival && p.served.Load():
				return
			default:
				p.ledger.failures.add(p, err)
			}
			time.Sleep(time.Second)
		}
	})
}

// work runs under a lock. A rival returns at once, and a holder when it is told to.
func (p *party) work(ctx context.Context) error {
	defer p.ledger.enter(hold{p, dlm.LockFromContext(ctx)})()
	p.served.Store(true)
	if p.rival {
		return nil
	}
	p.holding.Add(1)
	defer p.holding.Add(-1)
	<-ctx.Done()
	if cause := context.Cause(ctx); p.ctx.Err() == nil && !errors.Is(cause, dlm.ErrShardMoved) {
		p.ledger.losses.add(p, cause)
	}
	return ctx.Err()
}

type hold struct {
	party *party
	lock  *dlm.Lock
}

// ledger records what the parties of one mode hold, and what happens to them.
type ledger struct {
	mode                         *mode
	violations, losses, failures incidents

	mu     sync.Mutex
	holds  map[string][]hold // by key
	tokens map[string]int64  // the highest of each key
}

func newLedger(m *mode) *ledger {
	return &ledger{mode: m, holds: map[string][]hold{}, tokens: map[string]int64{}}
}

// enter records a hold until exit is called, and checks it against the others of its key.
func (l *ledger) enter(h hold) (exit func()) {
	l.mu.Lock()
	defer l.mu.Unlock()
	key, token := h.lock.Key, h.lock.Token
	limit := pick(h.party.rival && l.mode.writers, 1, l.mode.limit)
	valid := slices.DeleteFunc(l.holds[key], func(other hold) bool { return other.lock.Err() != nil })
	if len(valid) >= limit {
		l.violations.add(h.party, fmt.Errorf("it got %s beside %d valid locks", key, len(valid)))
	}
	if limit == 1 && token <= l.tokens[key] {
		l.violations.add(h.party, fmt.Errorf("its token %d for %s follows %d", token, key, l.tokens[key]))
	}
	l.holds[key] = append(valid, h)
	l.tokens[key] = max(l.tokens[key], token)
	return func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.holds[key] = slices.DeleteFunc(l.holds[key], func(other hold) bool { return other == h })
	}
}

// incidents counts errors of one kind, and keeps the first.
type incidents struct {
	mu      sync.Mutex
	count   int
	first   error
	firstAt time.Time
}

func (i *incidents) add(p *party, err error) {
	i.mu.Lock()
	defer i.mu.Unlock()
	i.count++
	if i.first == nil {
		i.first = fmt.Errorf("%s: %w", p.name, err)
		i.firstAt = time.Now()
	}
}

// report fails the test if there are incidents, unless they are allowed.
func (i *incidents) report(t *testing.T, what string, began time.Time, allowed bool) {
	t.Helper()
	i.mu.Lock()
	defer i.mu.Unlock()
	if i.count > 0 {
		pick(allowed, t.Logf, t.Errorf)("%d %s, the first %.1fs into the state: %v", i.count, what, i.firstAt.Sub(began).Seconds(), i.first)
	}
}
