package pglock

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm/driver"
)

// connRig is a source with one connection, which is taken.
type connRig struct {
	*testing.T
	*connSource
	db *fakePool
}

// connected is what became of an attempt to get a connection, and when.
type connected struct {
	conn
	err error
	at  time.Time
}

func (r *connRig) begin(connect func(context.Context) (conn, error), timeout time.Duration) <-chan connected {
	r.Helper()
	done := make(chan connected, 1)
	go func() {
		ctx, cancel := context.WithTimeout(r.Context(), timeout)
		defer cancel()
		s, err := connect(ctx)
		done <- connected{s, err, time.Now()}
	}()
	synctest.Wait()
	return done
}

// free gives the connection back.
func (r *connRig) free() {
	<-r.db.free
	synctest.Wait()
}

// stuck has the connection taken for a request that takes a while.
func (r *connRig) stuck(done <-chan connected, d time.Duration) {
	r.Helper()
	c := <-done
	if c.err != nil {
		r.Fatal(c.err)
	}
	time.Sleep(d)
	c.release()
	synctest.Wait()
}

func TestRenewalsComeFirst(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct {
		name string
		run  func(r *connRig)
	}{
		{"a request that stood before it gives its connection away", func(r *connRig) {
			request := r.begin(r.get, time.Minute)
			renewal := r.begin(r.getShared, time.Minute)
			start := time.Now()
			r.free()
			r.stuck(renewal, time.Second)
			if c := <-request; c.err != nil || c.at.Sub(start) != time.Second {
				r.Errorf("the request: %v after %v", c.err, c.at.Sub(start))
			} else {
				c.release()
			}
		}},
		{"one that is repeated finds what has become free meanwhile", func(r *connRig) {
			if c := <-r.begin(r.getShared, time.Second); !errors.Is(c.err, driver.ErrNotApplied) || !errors.Is(c.err, context.DeadlineExceeded) {
				r.Fatal(c.err)
			}
			request := r.begin(r.get, time.Minute)
			r.free()
			time.Sleep(reserveTimeout / 2)
			start := time.Now()
			renewal := <-r.begin(r.getShared, time.Second)
			if renewal.err != nil || renewal.at != start {
				r.Fatalf("%v after %v", renewal.err, renewal.at.Sub(start))
			}
			renewal.release()
			r.stuck(request, 0)
		}},
		{"what is kept for one that does not come is given back", func(r *connRig) {
			<-r.begin(r.getShared, time.Second)
			start := time.Now()
			request := r.begin(r.get, time.Minute)
			r.free()
			if c := <-request; c.err != nil || c.at.Sub(start) != reserveTimeout {
				r.Errorf("the request: %v after %v", c.err, c.at.Sub(start))
			} else {
				c.release()
			}
		}},
		{"nothing is kept for one that was called off", func(r *connRig) {
			ctx, cancel := context.WithCancel(r.Context())
			renewal := r.begin(func(context.Context) (conn, error) { return r.getShared(ctx) }, time.Minute)
			cancel()
			if c := <-renewal; !errors.Is(c.err, context.Canceled) {
				r.Error(c.err)
			}
			start := time.Now()
			request := r.begin(r.get, time.Minute)
			r.free()
			if c := <-request; c.err != nil || c.at != start {
				r.Errorf("the request: %v after %v", c.err, c.at.Sub(start))
			} else {
				c.release()
			}
		}},
		{"closing gives back what is kept", func(r *connRig) {
			<-r.begin(r.getShared, time.Second)
			request := r.begin(r.get, time.Second/2)
			r.free()
			r.tasks.Stop()
			r.stuck(request, 0)
		}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				db := &fakePool{free: make(chan struct{}, 1)}
				r := &connRig{t, &db.backend().conns, db}
				db.free <- struct{}{}
				tc.run(r)
				r.tasks.Stop()
				synctest.Wait()
				if len(db.free) > 0 {
					t.Error("the connection is not given back")
				}
			})
		})
	}
}
