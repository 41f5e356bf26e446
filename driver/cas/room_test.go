package cas_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/driver/cas"
)

// quota limits the records of a server. Like that of Kubernetes, it credits a deletion late.
type quota struct {
	*conn
	limit int
	delay time.Duration

	mu   sync.Mutex
	used int
}

func newQuota(limit int, delay time.Duration) *quota {
	return &quota{conn: &conn{server: newServer()}, limit: limit, delay: delay}
}

func (q *quota) Put(ctx context.Context, version string, w cas.Write) (cas.Record, error) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if version == "" && q.used == q.limit {
		return cas.Record{}, &driver.RefusedError{Err: cas.ErrFull}
	}
	rec, err := q.conn.Put(ctx, version, w)
	if version == "" && err == nil {
		q.used++
	}
	return rec, err
}

func (q *quota) Delete(ctx context.Context, key, version string) error {
	err := q.conn.Delete(ctx, key, version)
	if err == nil {
		time.AfterFunc(q.delay, func() {
			q.mu.Lock()
			defer q.mu.Unlock()
			q.used--
		})
	}
	return err
}

func TestFullStoreIsSwept(t *testing.T) {
	t.Parallel()
	for name, leave := range map[string]func(t *testing.T, b *cas.Backend, key string){
		"expired lease": func(t *testing.T, b *cas.Backend, key string) {
			acquire(t, b, key, "a", time.Second)
			_ = b.Close()
		},
		"released by a running process": func(t *testing.T, b *cas.Backend, key string) {
			release(t, b, acquire(t, b, key, "a", time.Hour))
		},
	} {
		for _, delay := range []time.Duration{0, 3 * time.Second} {
			for _, floor := range []string{"kept", "deleted"} {
				t.Run(fmt.Sprint(name, "/credit after ", delay, "/floor ", floor), func(t *testing.T) {
					synctest.Test(t, func(t *testing.T) {
						q := newQuota(6, delay)
						held := acquire(t, open(t, q, cas.Options{}), "held", "a", time.Hour)
						for i := range 4 {
							leave(t, open(t, q, cas.Options{}), fmt.Sprint("old", i))
						}
						if floor == "deleted" { // the first new key takes its place
							q.delete(cas.FloorKey)
							q.used--
						}
						time.Sleep(time.Second)
						b := open(t, q, cas.Options{})
						var callers sync.WaitGroup
						for i := range 4 {
							callers.Go(func() {
								if _, err := b.Acquire(t.Context(), request(fmt.Sprint("new", i), "b", time.Hour)); err != nil {
									t.Error(err)
								}
							})
						}
						callers.Wait()
						wantKeys(t, q.server, "held", "new0", "new1", "new2", "new3")
						release(t, b, held)
					})
				})
			}
		}
	}
}

func TestStoreThatStaysFull(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		ttl, step, took time.Duration
		keys            []string
	}{
		"all held":                 {time.Minute, 0, time.Second, []string{"a", "b"}},
		"all held, clock set on":   {time.Minute, time.Hour, time.Second, []string{"a", "b"}},
		"deletion is not credited": {time.Second, 0, 4 * time.Second, []string{"a"}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				q := newQuota(3, time.Hour)
				b := open(t, q, cas.Options{})
				acquire(t, b, "a", "a", time.Minute)
				acquire(t, open(t, q, cas.Options{}), "b", "b", tt.ttl)
				q.locked(func() { q.offset = tt.step })
				time.Sleep(time.Second)
				start := time.Now()
				_, err := b.Acquire(t.Context(), request("new", "a", time.Minute))
				if took := time.Since(start); !errors.Is(err, cas.ErrFull) || took != tt.took {
					t.Errorf("Acquire returned %v after %v", err, took)
				}
				wantKeys(t, q.server, tt.keys...)
			})
		})
	}
}

// eagerQuota counts a creation while it is in flight, and for good if it loses its race.
type eagerQuota struct {
	*conn
	room *atomic.Int32
}

func (q eagerQuota) Put(ctx context.Context, version string, w cas.Write) (cas.Record, error) {
	if version == "" && q.room.Add(-1) < 0 {
		return cas.Record{}, &driver.RefusedError{Err: cas.ErrFull}
	}
	return q.conn.Put(ctx, version, w)
}

func TestRaceToCreateAKeyNeedsRoomForOne(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s, room := newServer(), new(atomic.Int32)
		acquire(t, s.open(t), "other", "a", time.Hour)
		room.Store(3)
		var clients sync.WaitGroup
		for i := range 8 {
			b := open(t, eagerQuota{&conn{server: s, delay: 10 * time.Millisecond}, room}, cas.Options{})
			clients.Go(func() {
				req := request("k", fmt.Sprint(i), time.Minute)
				req.Mode = driver.Shared
				if _, err := b.Acquire(t.Context(), req); err != nil {
					t.Error(err)
				}
			})
		}
		clients.Wait()
	})
}
