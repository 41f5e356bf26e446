package cas_test

import (
	"context"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/driver/cas"
	"github.com/go-dlm/dlm/driver/drivertest"
)

func TestMain(m *testing.M) { drivertest.Main(m) }

// server is a store in memory.
type server struct {
	mu         sync.Mutex
	records    map[string]cas.Record
	changed    chan struct{} // closed and replaced by every write
	thawed     chan struct{} // nil unless frozen
	name       string        // of the primary
	offset     time.Duration // of its clock
	resolution time.Duration
	requests   int
	writes     int // successful ones
}

func newServer() *server {
	return &server{records: make(map[string]cas.Record), changed: make(chan struct{})}
}

func (s *server) now() time.Time { return time.Now().Add(s.offset).Truncate(s.resolution) }

func (s *server) set(key string, rec cas.Record) {
	if rec.Version == "" {
		delete(s.records, key)
	} else {
		s.records[key] = rec
	}
	close(s.changed)
	s.changed = make(chan struct{})
}

// locked runs f as one step of the server.
func (s *server) locked(f func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	f()
}

func (s *server) delete(keys ...string) {
	s.locked(func() {
		for _, key := range keys {
			s.set(key, cas.Record{})
		}
	})
}

func (s *server) keys() (keys []string) {
	s.locked(func() {
		for key := range s.records {
			keys = append(keys, key)
		}
	})
	slices.Sort(keys)
	return keys
}

func (s *server) count() (requests, writes int) {
	s.locked(func() { requests, writes = s.requests, s.writes })
	return requests, writes
}

func (s *server) freeze(testing.TB) (thaw func()) {
	thawed := make(chan struct{})
	s.locked(func() { s.thawed = thawed })
	return func() {
		s.locked(func() { s.thawed = nil })
		close(thawed)
	}
}

// conn is one client's connection.
type conn struct {
	*server
	delay time.Duration // each way
	// onPut, if set, replaces Put. send does the write.
	onPut func(w cas.Write, send func() (cas.Record, error)) (cas.Record, error)
}

func (c *conn) travel(ctx context.Context) error {
	if c.delay > 0 {
		select {
		case <-time.After(c.delay):
		case <-ctx.Done():
		}
	}
	return ctx.Err()
}

func (c *conn) request(ctx context.Context, f func() error) (err error) {
	var thawed chan struct{}
	if c.locked(func() { thawed = c.thawed }); thawed != nil {
		select {
		case <-thawed:
		case <-ctx.Done():
		}
	}
	if err := c.travel(ctx); err != nil {
		return err
	}
	c.locked(func() {
		c.requests++
		err = f()
	})
	if err := c.travel(ctx); err != nil {
		return err
	}
	return err
}

func (c *conn) Get(ctx context.Context, key string) (rec cas.Record, err error) {
	err = c.request(ctx, func() error {
		rec = c.records[key]
		rec.Now, rec.Server = c.now(), c.name
		return nil
	})
	return rec, err
}

func (c *conn) Put(ctx context.Context, version string, w cas.Write) (cas.Record, error) {
	send := func(ctx context.Context) (cas.Record, error) {
		return cas.Record{Version: w.ID}, c.request(ctx, func() error {
			if c.records[w.Key].Version != version {
				return cas.ErrConflict
			}
			c.writes++
			c.set(w.Key, cas.Record{Key: w.Key, Data: w.Data, Version: w.ID, Written: c.now()})
			return nil
		})
	}
	if c.onPut != nil {
		return c.onPut(w, func() (cas.Record, error) { return send(context.Background()) })
	}
	return send(ctx)
}

func (c *conn) Delete(ctx context.Context, key, version string) error {
	return c.request(ctx, func() error {
		if c.records[key].Version != version {
			return cas.ErrConflict
		}
		c.set(key, cas.Record{})
		return nil
	})
}

func (c *conn) List(ctx context.Context, prefix, after string, limit int) (list []cas.Record, err error) {
	err = c.request(ctx, func() error {
		for key, rec := range c.records {
			if rec.Now = c.now(); strings.HasPrefix(key, prefix) && key > after {
				list = append(list, rec)
			}
		}
		return nil
	})
	slices.SortFunc(list, func(a, b cas.Record) int { return strings.Compare(a.Key, b.Key) })
	return list[:min(limit, len(list))], err
}

// watching adds Watch to a connection.
type watching struct{ *conn }

func (c watching) Watch(ctx context.Context, key string, handle func(cas.Record)) error {
	for last := "none"; ; {
		var rec cas.Record
		var changed chan struct{}
		if c.locked(func() { rec, changed = c.records[key], c.changed }); rec.Version != last {
			if err := c.travel(ctx); err != nil {
				return err
			}
			last = rec.Version
			handle(rec)
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

func open(tb testing.TB, store cas.Store, opts cas.Options) *cas.Backend {
	tb.Helper()
	opts.Name = "test"
	b, err := cas.New(store, opts)
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(func() { _ = b.Close() })
	return b
}

// open returns a new client with the default options.
func (s *server) open(tb testing.TB) *cas.Backend {
	return open(tb, &conn{server: s}, cas.Options{ClockResolution: s.resolution})
}

func request(key, owner string, ttl time.Duration) driver.Request {
	return driver.Request{Key: key, Owner: owner, TTL: ttl, Limit: 1}
}

func acquire(t *testing.T, b driver.Backend, key, owner string, ttl time.Duration) driver.Lease {
	t.Helper()
	lease, err := b.Acquire(t.Context(), request(key, owner, ttl))
	if err != nil {
		t.Fatalf("acquire %q as %s: %v", key, owner, err)
	}
	return lease
}

func release(t *testing.T, b driver.Backend, lease driver.Lease) {
	t.Helper()
	if err := b.Release(t.Context(), lease); err != nil {
		t.Fatalf("release %q: %v", lease.Key, err)
	}
}

func extend(ctx context.Context, b driver.Backend, lease driver.Lease) error {
	batch := []driver.Renewal{{Lease: lease}}
	b.Extend(ctx, batch)
	return batch[0].Err
}
