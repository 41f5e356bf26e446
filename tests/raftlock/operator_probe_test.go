package raftlock_test

import (
	"context"
	"crypto/rand"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/backends/remotelock"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/apiconv"
	"github.com/go-dlm/dlm/internal/verify/verifytest"
	"github.com/go-dlm/dlm/tests/servers"
)

// heldKey is held throughout the run.
const heldKey = "held"

// prober uses each node through a fresh client. Unlike the workload's, such a client
// accepts any cluster.
type prober struct {
	t      *testing.T
	ledger verifytest.Ledger
	grants atomic.Int64

	mu      sync.Mutex
	highest int64 // token
}

// start takes the held key, and probes all hosts until stop.
func (p *prober) start(hosts []*host) (stop func()) {
	b := connect(p.t, apiconv.Map(hosts, func(h *host) *servers.DLM { return h.DLM })...)
	holder := request(heldKey, 12*time.Hour)
	servers.Until(p.t, "the held key is granted", func() bool {
		_, err := b.Acquire(p.t.Context(), holder)
		return err == nil
	})
	ctx, cancel := context.WithCancel(p.t.Context())
	var running sync.WaitGroup
	running.Go(func() { p.ledger.Accumulate(ctx, b, 200*time.Millisecond) })
	for _, h := range hosts {
		running.Go(func() {
			for ; ctx.Err() == nil; time.Sleep(500 * time.Millisecond) {
				p.probe(ctx, h)
			}
		})
	}
	return func() {
		cancel()
		running.Wait()
	}
}

func request(key string, ttl time.Duration) driver.Request {
	return driver.Request{Key: key, Owner: rand.Text(), TTL: ttl, Limit: 1}
}

// probe reports whether a node refuses the held key and grants a free one. It fails
// the test on a second holder, or on a token below an earlier one.
func (p *prober) probe(ctx context.Context, h *host) bool {
	if !h.Running() {
		return false
	}
	b, err := remotelock.New(ctx, []string{h.Addr()}, nil)
	if err != nil {
		return false
	}
	defer b.Close()
	lease, err := b.Acquire(ctx, request(heldKey, time.Second))
	if err == nil {
		p.t.Errorf("%s granted the held key again, with token %d", h.name, lease.Token)
	}
	if !errors.Is(err, dlm.ErrHeld) {
		return false
	}
	earlier := p.raise(0)
	if lease, err = b.Acquire(ctx, request(rand.Text(), time.Second)); err != nil {
		return false
	}
	if lease.Token <= earlier {
		p.t.Errorf("%s granted token %d after token %d", h.name, lease.Token, earlier)
	}
	p.raise(lease.Token)
	p.grants.Add(1)
	return true
}

// raise records a token, and returns the highest one.
func (p *prober) raise(token int64) int64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.highest = max(p.highest, token)
	return p.highest
}
