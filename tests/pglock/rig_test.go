package pglock_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/backends/pglock"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/tests/rig"
	"github.com/go-dlm/dlm/tests/servers"
)

// fixture is a server of one test's own with tables, and what is needed to look at it
// past the backend.
type fixture struct {
	rig.Fixture
	s *servers.Postgres
}

func fixtureOn(t *testing.T, s *servers.Postgres) *fixture { return &fixture{rig.Fixture{T: t}, s} }

func newFixture(t *testing.T, cfg *servers.PostgresConfig) *fixture {
	t.Helper()
	r := fixtureOn(t, serverFor(t, cfg))
	if err := pglock.CreateSchema(t.Context(), r.pool(""), nil); err != nil {
		t.Fatal(err)
	}
	return r
}

// pool returns a pool of connections to the server, with further parameters.
func (r *fixture) pool(params string) *pgxpool.Pool {
	r.Helper()
	return newPool(r.T, r.s.URL("postgres")+params, nil)
}

// journal notes what a manager reports.
type journal struct {
	mu     sync.Mutex
	events []dlm.Event
}

func (j *journal) Observe(e dlm.Event) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.events = append(j.events, e)
}

// count counts the events of a kind and of an operation.
func (j *journal) count(kind dlm.EventKind, op string) int {
	j.mu.Lock()
	defer j.mu.Unlock()
	n := 0
	for _, e := range j.events {
		if e.Kind == kind && e.Op == op {
			n++
		}
	}
	return n
}

// storeErrors returns the errors of store calls, except for those whose context ended.
func (j *journal) storeErrors() (err error) {
	j.mu.Lock()
	defer j.mu.Unlock()
	for _, e := range j.events {
		if e.Kind == dlm.EventStoreError && !errors.Is(e.Err, context.Canceled) && !errors.Is(e.Err, context.DeadlineExceeded) {
			err = errors.Join(err, fmt.Errorf("%s: %w", e.Op, e.Err))
		}
	}
	return err
}

// manager returns a manager, which the test need not close.
func (r *fixture) manager(pool *pgxpool.Pool, cfg *dlm.LockConfig, opts *pglock.Options) *dlm.Manager {
	r.Helper()
	return r.Manage(r.tables(pool, opts), cfg)
}

// plain returns a manager with a pool of its own and the defaults.
func (r *fixture) plain() *dlm.Manager {
	r.Helper()
	return r.manager(r.pool(""), nil, nil)
}

func (r *fixture) backend() *pglock.Backend {
	r.Helper()
	return r.tables(r.pool(""), longTickets)
}

// tables returns a table-mode backend that is closed when the test ends.
func (r *fixture) tables(pool *pgxpool.Pool, opts *pglock.Options) *pglock.Backend {
	r.Helper()
	b, err := pglock.New(pool, opts)
	r.Must(err)
	r.Cleanup(func() { b.Close() })
	return b
}

// release is Release for any goroutine.
func (r *fixture) release(l *dlm.Lock) {
	r.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), rig.Timeout)
	defer cancel()
	if err := l.Release(ctx); err != nil {
		r.Error(err)
	}
}

// survived renews a lock after its connections have broken, which the pool may not
// know yet: such a call says that it had no effect.
func (r *fixture) survived(l *dlm.Lock) {
	r.Helper()
	r.Until("the lock is renewed", func() bool {
		err := l.Extend(r.Context(), time.Minute)
		if err != nil && !errors.Is(err, driver.ErrNotApplied) {
			r.Fatalf("the lock did not survive: %v", err)
		}
		return err == nil
	})
}

// queued waits until n wait for a key.
func (r *fixture) queued(b driver.Inspector, key string, n int) {
	r.Helper()
	r.Until(fmt.Sprintf("%d wait for %q", n, key), func() bool {
		info, err := b.Inspect(r.Context(), key)
		if err != nil {
			r.Fatal(err)
		}
		return len(info.Waiters) == n
	})
}

// clean waits until nothing but the memory of tokens is left.
func (r *fixture) clean() {
	r.Helper()
	r.Until("nothing is left", func() bool {
		rows := r.s.MustDo("postgres", `select (select count(*) from dlm.tickets) + (select count(*) from dlm.holds) +
			(select count(*) from dlm.keys where owner is not null)`)
		return rows[0][0] == "0"
	})
}

// load is a crowd that takes and releases locks without pause, and checks that
// nobody else has them and that tokens rise.
type load struct {
	r      *fixture
	cancel context.CancelFunc
	wg     sync.WaitGroup
	rounds []atomic.Int64
	last   []atomic.Int64 // tokens by key
	inside []atomic.Int32 // holders by key

	mu   sync.Mutex
	errs []error
}

const loadKeys = 3

// loadTTL outlasts every fault.
const loadTTL = 30 * time.Second

func (r *fixture) load(workers int, managers ...*dlm.Manager) *load {
	ctx, cancel := context.WithCancel(context.Background())
	l := &load{
		r: r, cancel: cancel, rounds: make([]atomic.Int64, workers*len(managers)),
		last: make([]atomic.Int64, loadKeys), inside: make([]atomic.Int32, loadKeys),
	}
	for i := range l.rounds {
		l.wg.Go(func() { l.work(ctx, managers[i/workers], i) })
	}
	r.Cleanup(l.stop)
	return l
}

func (l *load) work(ctx context.Context, m *dlm.Manager, i int) {
	for n := i; ctx.Err() == nil; n++ {
		key := n % loadKeys
		lock, err := m.AcquireLock(ctx, fmt.Sprintf("load%d", key), loadTTL)
		if err != nil {
			if ctx.Err() == nil {
				l.fail(err)
			}
			return
		}
		if l.inside[key].Add(1) != 1 {
			l.fail(fmt.Errorf("two hold %q", lock.Key))
		}
		if last := l.last[key].Swap(lock.Token); last >= lock.Token {
			l.fail(fmt.Errorf("token %d of %q follows %d", lock.Token, lock.Key, last))
		}
		l.inside[key].Add(-1)
		if err := lock.Release(context.Background()); err != nil {
			l.fail(err)
		}
		l.rounds[i].Add(1)
	}
}

func (l *load) fail(err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.errs = append(l.errs, err)
}

// goesOn waits until everybody has had a lock n times more. A busy machine has its time
// for each of them.
func (l *load) goesOn(n int64) {
	l.r.Helper()
	before := make([]int64, len(l.rounds))
	for i := range before {
		before[i] = l.rounds[i].Load()
	}
	for more := range n {
		l.r.Until("everybody gets a lock again", func() bool {
			l.mu.Lock()
			err := errors.Join(l.errs...)
			l.mu.Unlock()
			if err != nil {
				l.r.Fatal(err)
			}
			for i := range before {
				if l.rounds[i].Load() <= before[i]+more {
					return false
				}
			}
			return true
		})
	}
}

// stop ends the load and reports what went wrong.
func (l *load) stop() {
	l.cancel()
	l.wg.Wait()
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, err := range l.errs {
		l.r.Error(err)
	}
	l.errs = nil
}

// counter counts the waiters that are in the queue for the first time.
type counter struct{ waiting atomic.Int64 }

func (c *counter) Observe(e dlm.Event) {
	if e.Kind == dlm.EventWaiting {
		c.waiting.Add(1)
	}
}

// begin runs a statement in a transaction that stays open.
func (r *fixture) begin(text string) pgx.Tx {
	r.Helper()
	tx, err := r.pool("").Begin(r.Context())
	r.Must(err)
	r.Cleanup(func() { _ = tx.Rollback(context.Background()) }) // it may have ended
	_, err = tx.Exec(r.Context(), text)
	r.Must(err)
	return tx
}

// wantProblem asserts that err is a ServerError whose message has all the texts.
func (r *fixture) wantProblem(err error, problem pglock.Problem, texts ...string) {
	r.Helper()
	if e, ok := errors.AsType[*pglock.ServerError](err); !ok || e.Problem != problem {
		r.Fatalf("got %v, want the problem %q", err, problem)
	}
	r.wantText(err.Error(), texts...)
}

func (r *fixture) wantText(got string, texts ...string) {
	r.Helper()
	for _, text := range texts {
		if !strings.Contains(got, text) {
			r.Errorf("%q does not contain %q", got, text)
		}
	}
}

// checkedBackend is a backend of either mode.
type checkedBackend interface {
	driver.Backend
	driver.Checker
}

func (r *fixture) bothModes(pool *pgxpool.Pool) []checkedBackend {
	r.Helper()
	return []checkedBackend{r.tables(pool, nil), r.advisory(pool, nil)}
}
