package cas_test

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/driver/cas"
)

var errRefused = fmt.Errorf("connection refused: %w", driver.ErrNotApplied)

// breaking is a connection that, once armed, fails one write and then refuses all requests.
type breaking struct {
	cas.Store
	key           func(string) bool // selects the write
	response      error             // unless it is errRefused, the write is applied
	armed, broken atomic.Bool
}

func (b *breaking) Get(ctx context.Context, key string) (cas.Record, error) {
	if b.broken.Load() {
		return cas.Record{}, errRefused
	}
	return b.Store.Get(ctx, key)
}

func (b *breaking) Put(ctx context.Context, version string, w cas.Write) (cas.Record, error) {
	if b.broken.Load() {
		return cas.Record{}, errRefused
	}
	if !b.armed.Load() || !b.key(w.Key) {
		return b.Store.Put(ctx, version, w)
	}
	if !errors.Is(b.response, errRefused) {
		if _, err := b.Store.Put(ctx, version, w); err != nil {
			return cas.Record{}, err
		}
	}
	b.broken.Store(true)
	return cas.Record{}, b.response
}

func TestAppliedWriteIsNeverReportedAsRefused(t *testing.T) {
	t.Parallel()
	read := func(ctx context.Context, b driver.Backend, owner string) (driver.Lease, error) {
		return b.Acquire(ctx, driver.Request{Key: "k", Owner: owner, TTL: 30 * time.Second, Mode: driver.Shared, Limit: 1})
	}
	calls := map[string]func(context.Context, driver.Backend, driver.Lease) error{
		"acquire": func(ctx context.Context, b driver.Backend, _ driver.Lease) error {
			_, err := read(ctx, b, "new")
			return err
		},
		"release":        func(ctx context.Context, b driver.Backend, lease driver.Lease) error { return b.Release(ctx, lease) },
		"renew":          extend,
		"renewal record": extend,
	}
	responses := map[string]error{"sent twice": cas.ErrConflict, "lost": errors.New("connection reset"), "refused": errRefused}
	for name, call := range calls {
		for fault, response := range responses {
			t.Run(name+"/"+fault, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					n := newNetwork()
					store := &breaking{Store: n.connect(), response: response, key: func(key string) bool { return key == "k" }}
					if name == "renewal record" {
						store.key = isRenewalRecord
						n.how.Store(&slowness{response: 2 * time.Second})
					}
					b := open(t, store, cas.Options{})
					_, otherErr := read(t.Context(), n.open(t), "other")
					lease, err := read(t.Context(), b, "holder")
					if err := errors.Join(otherErr, err); err != nil {
						t.Fatal(err)
					}
					time.Sleep(time.Second)
					store.armed.Store(true)
					err = call(t.Context(), b, lease)
					want := fault == "refused"
					if err == nil || errors.Is(err, driver.ErrNotApplied) != want {
						t.Errorf("got %v, want an error for which ErrNotApplied is %v", err, want)
					}
				})
			})
		}
	}
}

func TestConflictWithAForeignRecordIsRefused(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newServer()
		b, other := s.open(t), &conn{server: s}
		lease := acquire(t, b, "k", "holder", time.Minute)
		rec, getErr := other.Get(t.Context(), "k")
		_, putErr := other.Put(t.Context(), rec.Version, cas.Write{Key: "k", ID: "foreign", Data: []byte("foreign")})
		if err := errors.Join(getErr, putErr); err != nil {
			t.Fatal(err)
		}
		if err := extend(t.Context(), b, lease); !errors.Is(err, driver.ErrInvalid) {
			t.Errorf("got %v, want ErrInvalid", err)
		}
	})
}
