package simulation_test

import (
	"context"
	"slices"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/memlock"
)

// store is an in-memory store whose clock may run fast. It models that by
// shortening every duration that it passes to memlock.
type store struct {
	backend *memlock.Backend
	window  time.Duration // the liveness window that clients are told
	percent time.Duration // the clock's rate; 100 is exact
}

func newStore(window time.Duration, fast bool) (*store, error) {
	s := &store{window: window, percent: 100}
	if fast {
		s.percent = 101
	}
	var err error
	s.backend, err = memlock.New(memlock.NewStore(), &memlock.Options{LivenessWindow: s.actual(window)})
	return s, err
}

// actual returns how long the store's clock takes to advance by d.
func (s *store) actual(d time.Duration) time.Duration { return d * 100 / s.percent }

// nominal undoes actual in a lease. All TTLs of the simulation are whole milliseconds.
func (s *store) nominal(lease driver.Lease) driver.Lease {
	lease.TTL = (lease.TTL * s.percent / 100).Round(time.Millisecond)
	return lease
}

func (s *store) properties() driver.Properties {
	p := s.backend.Properties()
	p.LivenessWindow, p.Resize = s.window, false
	return p
}

func (s *store) acquire(req driver.Request) (driver.Lease, error) {
	req.TTL = s.actual(req.TTL)
	lease, err := s.backend.Acquire(context.Background(), req)
	return s.nominal(lease), err
}

func (s *store) acquireAll(reqs []driver.Request) ([]driver.Lease, error) {
	for i := range reqs {
		reqs[i].TTL = s.actual(reqs[i].TTL)
	}
	leases, err := s.backend.AcquireAll(context.Background(), reqs)
	for i := range leases {
		leases[i] = s.nominal(leases[i])
	}
	return leases, err
}

func (s *store) extend(batch []driver.Renewal) {
	for i := range batch {
		batch[i].Lease.TTL = s.actual(batch[i].Lease.TTL)
	}
	s.backend.Extend(context.Background(), batch)
	for i := range batch {
		batch[i].Lease = s.nominal(batch[i].Lease)
	}
}

// inspect reads a key directly, without faults or latency.
func (s *store) inspect(key string) driver.KeyInfo {
	info, err := s.backend.Inspect(context.Background(), key)
	if err != nil {
		panic(err) // only a closed backend fails
	}
	return info
}

// holder finds a grant.
func (s *store) holder(key string, token int64) (driver.HolderInfo, bool) {
	holders := s.inspect(key).Holders
	if i := slices.IndexFunc(holders, func(h driver.HolderInfo) bool { return h.Token == token }); i >= 0 {
		return holders[i], true
	}
	return driver.HolderInfo{}, false
}

// values lists the lock values of a key's holders and waiters.
func (s *store) values(key string) (values []string) {
	info := s.inspect(key)
	for _, h := range info.Holders {
		values = append(values, h.Owner)
	}
	for _, w := range info.Waiters {
		values = append(values, w.Owner)
	}
	return values
}
