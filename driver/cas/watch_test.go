package cas_test

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm/driver/cas"
)

// pooled counts the requests that would have needed a second connection.
type pooled struct {
	*conn
	inFlight, overlaps atomic.Int32
}

func (p *pooled) borrow() (end func()) {
	if p.inFlight.Add(1) > 1 {
		p.overlaps.Add(1)
	}
	return func() { p.inFlight.Add(-1) }
}

func (p *pooled) Get(ctx context.Context, key string) (cas.Record, error) {
	defer p.borrow()()
	return p.conn.Get(ctx, key)
}

func (p *pooled) Put(ctx context.Context, version string, w cas.Write) (cas.Record, error) {
	defer p.borrow()()
	return p.conn.Put(ctx, version, w)
}

func TestProcessWithOneKeyNeedsOneConnection(t *testing.T) {
	for _, delay := range []time.Duration{time.Millisecond, 20 * time.Millisecond, 200 * time.Millisecond} {
		synctest.Test(t, func(t *testing.T) {
			s := newServer()
			results := make(chan error)
			stores := make([]*pooled, 4)
			for i := range stores {
				stores[i] = &pooled{conn: &conn{server: s, delay: delay}}
				m := manage(t, open(t, stores[i], cas.Options{}))
				go func() { results <- holdFor(t.Context(), m, time.Minute) }()
				time.Sleep(5 * time.Second)
			}
			for range stores {
				if err := <-results; err != nil {
					t.Error(err)
				}
			}
			for i, store := range stores {
				if n := store.overlaps.Load(); n > 0 {
					t.Errorf("at a distance of %v, %d requests of process %d overlapped another", delay, n, i)
				}
			}
		})
	}
}
