package pglock

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/go-dlm/dlm/backends/pglock/internal/pgsql"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/task"
)

// statementTime is how long the server of these tests takes.
const statementTime = 5 * time.Millisecond

var errBroken = errors.New("broken connection")

// fakePool answers acquires. A batch skips the key "not", and gives other keys their
// first byte as the token. A single request gets aloneToken.
type fakePool struct {
	free   chan struct{} // a place for each connection
	hook   func() error  // called when a batch connects
	answer func(ctx context.Context, rows []pgsql.Row) ([]pgsql.Row, error)
	sent   []string      // the keys of each batch
	opened chan struct{} // single requests wait for it
}

const aloneToken = 1

// callerKey marks a caller's context. A batch has no context values.
type callerKey struct{}

func (d *fakePool) backend() *backend {
	b := newBackend(Options{}, d)
	b.setup.Pass()
	b.clock.observe(b.clock.Bound(), time.Now().UnixMicro())
	return b
}

func (*fakePool) borrowIdle(context.Context) []conn { return nil }
func (*fakePool) config() *pgconn.Config            { return nil }

func (*fakePool) usage() poolUsage { return poolUsage{} }

func (d *fakePool) borrow(ctx context.Context) (conn, error) {
	if ctx.Value(callerKey{}) != nil {
		<-d.opened
		return singleConn{}, nil
	}
	if d.hook != nil {
		if err := d.hook(); err != nil {
			return nil, err
		}
	}
	select {
	case d.free <- struct{}{}:
		return batchConn{d: d}, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

func serverTime() string { return pgsql.Int(time.Now().UnixMicro()) }

type singleConn struct{ conn }

func (singleConn) release() {}

func (singleConn) query(context.Context, queryMode, string, []string) ([]pgsql.Row, error) {
	return []pgsql.Row{pgsql.Values([]string{"", "", pgsql.Int(statusOK), pgsql.Int(aloneToken), "", "", serverTime()})}, nil
}

type batchConn struct {
	conn
	d *fakePool
}

func (c batchConn) release() { <-c.d.free }

func (c batchConn) query(ctx context.Context, _ queryMode, _ string, args []string) ([]pgsql.Row, error) {
	var keys []string
	var rows []pgsql.Row
	for list := pgsql.Split(args[0], ","); len(list.Row) > 0; {
		key := list.Hex()
		if keys = append(keys, key); key != "not" {
			rows = slices.Insert(rows, 0, pgsql.Values([]string{pgsql.Int(len(keys)), pgsql.Int(key[0]), serverTime()}))
		}
	}
	c.d.sent = append(c.d.sent, strings.Join(keys, ","))
	if err := task.Sleep(ctx, statementTime); err != nil || c.d.answer == nil {
		return rows, err
	}
	return c.d.answer(ctx, rows)
}

// batchRig is a backend with so many requests in flight that further calls queue.
type batchRig struct {
	*testing.T
	*backend
	db    *fakePool
	begin func() // sends the queued calls
}

type answered struct {
	token int64
	err   error
}

func newBatchRig(t *testing.T, connections int) *batchRig {
	db := &fakePool{free: make(chan struct{}, connections), opened: make(chan struct{})}
	r := &batchRig{t, db.backend(), db, sync.OnceFunc(func() {
		close(db.opened)
		synctest.Wait()
	})}
	for i := range maxBatchesInFlight {
		r.call(t.Context(), fmt.Sprint(i))
	}
	return r
}

// call starts an acquire by an owner with the key's name.
func (r *batchRig) call(ctx context.Context, key string) <-chan answered {
	done := make(chan answered, 1)
	go func() {
		lease, err := r.Acquire(context.WithValue(ctx, callerKey{}, true), driver.Request{Key: key, Owner: key, Limit: 1})
		done <- answered{lease.Token, err}
	}()
	synctest.Wait()
	return done
}

// busy takes all connections, and idle gives them back.
func (r *batchRig) busy() {
	for range cap(r.db.free) {
		r.db.free <- struct{}{}
	}
}

func (r *batchRig) idle() {
	for range cap(r.db.free) {
		<-r.db.free
	}
}

func (r *batchRig) want(done <-chan answered, text string, alone bool) {
	r.Helper()
	want := int64(aloneToken)
	if !alone {
		want = int64(text[0])
	}
	if a := <-done; a.err != nil || a.token != want {
		r.Errorf("%+v, want token %d", a, want)
	}
}

// wantError checks whether the error says that nothing was done.
func (r *batchRig) wantError(done <-chan answered, certain bool, target error) {
	r.Helper()
	if a := <-done; !errors.Is(a.err, target) || errors.Is(a.err, driver.ErrNotApplied) != certain {
		r.Errorf("%+v, want %v, certain: %v", a, target, certain)
	}
}

func TestBatch(t *testing.T) {
	t.Parallel()
	strange := func(r *batchRig, extra pgsql.Row) {
		r.db.answer = func(_ context.Context, rows []pgsql.Row) ([]pgsql.Row, error) { return append(rows, extra), nil }
		a, b := r.call(r.Context(), "a"), r.call(r.Context(), "b")
		r.begin()
		r.wantError(a, false, pgsql.ErrUnexpected)
		r.wantError(b, false, pgsql.ErrUnexpected)
	}
	for _, tc := range []struct {
		name string
		run  func(r *batchRig)
	}{
		{"each gets its own answer, and who gets none goes alone", func(r *batchRig) {
			a, b, c := r.call(r.Context(), "a"), r.call(r.Context(), "not"), r.call(r.Context(), "c")
			r.begin()
			r.want(a, "a", false)
			r.want(b, "", true)
			r.want(c, "c", false)
			if !slices.Equal(r.db.sent, []string{"a,not,c"}) {
				r.Errorf("sent %q", r.db.sent)
			}
		}},
		{"what has no effect is made alone", func(r *batchRig) {
			r.db.answer = func(context.Context, []pgsql.Row) ([]pgsql.Row, error) { return nil, &pgconn.PgError{Code: "55P03"} }
			a, b := r.call(r.Context(), "a"), r.call(r.Context(), "b")
			r.begin()
			r.want(a, "", true)
			r.want(b, "", true)
		}},
		{"what is wrong with the server is told to all", func(r *batchRig) {
			r.db.answer = func(context.Context, []pgsql.Row) ([]pgsql.Row, error) {
				return nil, &pgconn.PgError{Code: stateNoFunction}
			}
			a, b := r.call(r.Context(), "a"), r.call(r.Context(), "b")
			r.begin()
			r.wantError(a, false, driver.ErrInvalid)
			r.wantError(b, false, driver.ErrInvalid)
		}},
		{"one that has met nobody goes alone", func(r *batchRig) {
			a := r.call(r.Context(), "a")
			r.begin()
			r.want(a, "", true)
			if len(r.db.sent) > 0 {
				r.Errorf("sent %q", r.db.sent)
			}
		}},
		{"a broken connection is an unknown outcome of all", func(r *batchRig) {
			r.db.answer = func(context.Context, []pgsql.Row) ([]pgsql.Row, error) { return nil, errBroken }
			a, b := r.call(r.Context(), "a"), r.call(r.Context(), "b")
			r.begin()
			r.wantError(a, false, errBroken)
			r.wantError(b, false, errBroken)
		}},
		{"no connection", func(r *batchRig) {
			r.db.hook = func() error { return errBroken }
			a, b := r.call(r.Context(), "a"), r.call(r.Context(), "b")
			r.begin()
			r.want(a, "", true)
			r.want(b, "", true)
		}},
		{"a batch that waits for a connection stays together", func(r *batchRig) {
			r.busy()
			a, b := r.call(r.Context(), "a"), r.call(r.Context(), "b")
			r.begin()
			time.Sleep(time.Second)
			r.idle()
			r.want(a, "a", false)
			r.want(b, "b", false)
		}},
		{"a batch does not wait for one slow connection", func(r *batchRig) {
			var connects atomic.Int32
			slow := make(chan struct{})
			defer close(slow)
			r.db.hook = func() error {
				if connects.Add(1) == 1 {
					<-slow
				}
				return nil
			}
			a, b := r.call(r.Context(), "a"), r.call(r.Context(), "b")
			start := time.Now()
			r.begin()
			r.want(a, "a", false)
			r.want(b, "b", false)
			if d := time.Since(start); d != batchConnectWait+statementTime {
				r.Errorf("they took %v", d)
			}
		}},
		{"a hook that panics while a connection is made", func(r *batchRig) {
			r.db.hook = func() error { panic("broken hook") }
			a, b := r.call(r.Context(), "a"), r.call(r.Context(), "b")
			r.begin()
			r.want(a, "", true)
			r.want(b, "", true)
		}},
		{"an answer that is to more calls than there are", func(r *batchRig) { strange(r, pgsql.Row{[]byte("3"), []byte("7")}) }},
		{"an answer without a place", func(r *batchRig) { strange(r, pgsql.Row{[]byte("0"), []byte("7")}) }},
		{"an answer whose place is no number", func(r *batchRig) { strange(r, pgsql.Row{[]byte("x"), []byte("7")}) }},
		{"an empty row", func(r *batchRig) { strange(r, pgsql.Row{}) }},
		{"a call that leaves the queue is not sent", func(r *batchRig) {
			ctx, cancel := context.WithCancel(r.Context())
			a, b, c := r.call(ctx, "a"), r.call(r.Context(), "b"), r.call(r.Context(), "c")
			cancel()
			r.wantError(a, true, context.Canceled)
			r.begin()
			r.want(b, "b", false)
			r.want(c, "c", false)
			if !slices.Equal(r.db.sent, []string{"b,c"}) {
				r.Errorf("sent %q", r.db.sent)
			}
		}},
		{"a call that leaves while its batch connects is not sent", func(r *batchRig) {
			r.busy()
			ctx, cancel := context.WithCancel(r.Context())
			a, b := r.call(ctx, "a"), r.call(r.Context(), "b")
			r.begin()
			cancel()
			r.wantError(a, false, context.Canceled)
			r.idle()
			r.want(b, "", true)
			if len(r.db.sent) > 0 {
				r.Errorf("sent %q", r.db.sent)
			}
		}},
		{"given up after it was sent: a withdrawal waits, the others are served", func(r *batchRig) {
			ctx, cancel := context.WithCancel(r.Context())
			a, b := r.call(ctx, "a"), r.call(r.Context(), "b")
			r.begin()
			start := time.Now()
			cancel()
			r.wantError(a, false, context.Canceled)
			if d := time.Since(start); d != 0 {
				r.Errorf("it came back after %v", d)
			}
			if err := r.inFlight.await(r.Context(), driver.Lease{Key: "a", Owner: "a"}); err != nil {
				r.Error(err)
			}
			if d := time.Since(start); d != statementTime {
				r.Errorf("the withdrawal went on after %v", d)
			}
			r.want(b, "b", false)
		}},
		{"a statement is ended when all have left it for long", func(r *batchRig) {
			r.db.answer = func(ctx context.Context, _ []pgsql.Row) ([]pgsql.Row, error) {
				<-ctx.Done()
				return nil, ctx.Err()
			}
			one, cancelOne := context.WithCancel(r.Context())
			two, cancelTwo := context.WithCancel(r.Context())
			a, b := r.call(one, "a"), r.call(two, "b")
			r.begin()
			cancelOne()
			r.wantError(a, false, context.Canceled)
			time.Sleep(2 * abandonTimeout)
			synctest.Wait()
			if len(r.db.free) == 0 {
				r.Error("the statement was ended for one who waits")
			}
			start := time.Now()
			cancelTwo()
			r.wantError(b, false, context.Canceled)
			if err := r.inFlight.await(r.Context(), driver.Lease{Key: "b", Owner: "b"}); err != nil {
				r.Error(err)
			}
			if d := time.Since(start); d != abandonTimeout {
				r.Errorf("it was ended after %v", d)
			}
		}},
		{"closing", func(r *batchRig) {
			r.db.answer = func(ctx context.Context, _ []pgsql.Row) ([]pgsql.Row, error) {
				<-ctx.Done()
				return nil, ctx.Err()
			}
			a, b := r.call(r.Context(), "a"), r.call(r.Context(), "b")
			r.begin()
			time.Sleep(statementTime)
			c, d, e := r.call(r.Context(), "c"), r.call(r.Context(), "d"), r.call(r.Context(), "e")
			r.Close()
			r.wantError(a, false, context.Canceled)
			r.wantError(b, false, context.Canceled)
			for _, done := range []<-chan answered{c, d, e} {
				if got := <-done; got.err == nil && got.token != aloneToken {
					r.Errorf("%+v after closing", got)
				}
			}
			if err := (<-r.call(r.Context(), "f")).err; !errors.Is(err, driver.ErrClosed) {
				r.Errorf("%v", err)
			}
		}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				r := newBatchRig(t, 2)
				tc.run(r)
				r.begin()
				r.Close()
			})
		})
	}
}
