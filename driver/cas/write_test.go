package cas_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/driver/cas"
)

func TestWithdrawalVoidsDelayedWrite(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newServer()
		c := &conn{server: s}
		b := open(t, c, cas.Options{})
		cycle(t, b)
		var delayed func() (cas.Record, error)
		c.onPut = func(_ cas.Write, send func() (cas.Record, error)) (cas.Record, error) {
			c.onPut, delayed = nil, send
			return cas.Record{}, errors.New("connection reset")
		}
		if _, err := b.Acquire(t.Context(), request("k", "a", time.Minute)); err == nil || errors.Is(err, driver.ErrNotApplied) {
			t.Fatalf("Acquire: %v", err)
		}
		release(t, b, driver.Lease{Key: "k", Owner: "a"})
		if _, err := delayed(); !errors.Is(err, cas.ErrConflict) {
			t.Errorf("the delayed write: %v", err)
		}
	})
}

func TestRepeatedWriteIsNoConflict(t *testing.T) {
	t.Parallel()
	for _, call := range []string{"Release", "ForceRelease"} {
		for _, writesBetween := range []int{0, 1, 16} {
			t.Run(fmt.Sprint(call, "/", writesBetween), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					c := &conn{server: newServer()}
					b, other := open(t, c, cas.Options{}), c.open(t)
					lease := acquire(t, b, "k", "a", time.Minute)
					c.onPut = func(_ cas.Write, send func() (cas.Record, error)) (cas.Record, error) {
						c.onPut = nil
						_, _ = send()
						for range writesBetween {
							acquire(t, other, "k", "next", time.Minute)
						}
						return send()
					}
					if call == "Release" {
						release(t, b, lease)
					} else if removed, err := b.ForceRelease(t.Context(), "k", 0); err != nil || len(removed) != 1 || removed[0].Owner != "a" {
						t.Errorf("ForceRelease: %v, %v", removed, err)
					}
				})
			})
		}
	}
}

// hanging makes one request hang.
type hanging struct {
	*conn
	hang chan struct{} // has a value until then
	key  string
}

func (h hanging) Get(ctx context.Context, key string) (cas.Record, error) {
	if key == h.key {
		select {
		case <-h.hang:
			<-ctx.Done()
		default:
		}
	}
	return h.conn.Get(ctx, key)
}

func TestRenewalGetsPastHangingRequest(t *testing.T) {
	t.Parallel()
	for _, key := range []string{"k", cas.FloorKey} {
		t.Run("key "+key, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				store := hanging{&conn{server: newServer()}, make(chan struct{}, 1), key}
				b := open(t, store, cas.Options{})
				req := driver.Request{Key: "k", Owner: "a", TTL: time.Hour, Limit: 2}
				lease, err := b.Acquire(t.Context(), req)
				if err != nil {
					t.Fatal(err)
				}
				time.Sleep(time.Minute) // the next grant needs a block
				store.hang <- struct{}{}
				other := make(chan error)
				go func() {
					req.Owner = "b"
					_, err := b.Acquire(t.Context(), req)
					other <- err
				}()
				synctest.Wait()
				ctx, cancel := context.WithTimeout(t.Context(), time.Second)
				defer cancel()
				if err := extend(ctx, b, lease); !errors.Is(err, context.DeadlineExceeded) {
					t.Fatalf("the first renewal: %v", err)
				}
				if err := extend(t.Context(), b, lease); err != nil {
					t.Errorf("the second renewal: %v", err)
				}
				if err := <-other; err != nil {
					t.Errorf("the hanging call: %v", err)
				}
			})
		})
	}
}

func TestInvalidInput(t *testing.T) {
	t.Parallel()
	store := &conn{server: newServer()}
	for _, opts := range []cas.Options{
		{},
		{Name: "x", LivenessWindow: 1},
		{Name: "x", PollInterval: -1},
		{Name: "x", MaxRecordSize: 100},
		{Name: "x", ClockResolution: -1},
		{Name: "x", ClockSkew: -1},
	} {
		if _, err := cas.New(store, opts); !errors.Is(err, driver.ErrInvalid) {
			t.Errorf("%+v: %v", opts, err)
		}
	}
	b := open(t, store, cas.Options{})
	for _, req := range []driver.Request{request(cas.FloorKey, "a", time.Second), request("k", "\xff", time.Second)} {
		if _, err := b.Acquire(t.Context(), req); !errors.Is(err, driver.ErrInvalid) {
			t.Errorf("%+v: %v", req, err)
		}
	}
}

// A primary shows a write that waits for a replica, and refuses its second copy.
func TestWriteThatWasOnlyReadBackDoesNotCount(t *testing.T) {
	t.Parallel()
	for mode, req := range map[string]driver.Request{
		"exclusive": {Limit: 1}, "shared": {Limit: 1, Mode: driver.Shared}, "permit": {Limit: 2},
	} {
		for _, call := range []string{"grant", "repeated grant", "renewal"} {
			t.Run(mode+"/"+call, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					c := &conn{server: newServer()}
					b := open(t, c, cas.Options{})
					req.Key, req.Owner, req.TTL = "k", "a", time.Minute
					lease, err := b.Acquire(t.Context(), req)
					if err != nil {
						t.Fatal(err)
					}
					if call == "grant" {
						release(t, b, lease)
					}
					replicaBack := time.Now().Add(3 * time.Second)
					c.onPut = func(_ cas.Write, send func() (cas.Record, error)) (cas.Record, error) {
						if time.Now().Before(replicaBack) {
							_, _ = send()
							time.Sleep(time.Second)
						}
						return send()
					}
					if call == "renewal" {
						err = extend(t.Context(), b, lease)
					} else {
						_, err = b.Acquire(t.Context(), req)
					}
					if err != nil || time.Now().Before(replicaBack) {
						t.Errorf("it returned %v, %v before any write was acknowledged", err, time.Until(replicaBack))
					}
				})
			})
		}
	}
}

// Each write is visible at once and acknowledged after 8s, so its repeat conflicts first.
func TestSlowAcknowledgementsKeepTheLock(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := &conn{server: newServer()}
		slowFrom := time.Now().Add(time.Second)
		c.onPut = func(_ cas.Write, send func() (cas.Record, error)) (cas.Record, error) {
			rec, err := send()
			if err == nil && time.Now().After(slowFrom) {
				time.Sleep(8 * time.Second)
			}
			return rec, err
		}
		lock, err := manage(t, open(t, c, cas.Options{})).TryLock(t.Context(), "k", slowTTL)
		if err != nil {
			t.Fatal(err)
		}
		time.Sleep(2 * time.Minute)
		if err := lock.Release(t.Context()); err != nil {
			t.Error(err)
		}
		time.Sleep(time.Minute)
	})
}
