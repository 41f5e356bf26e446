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
	"github.com/go-dlm/dlm/internal/backend/task"
	"github.com/go-dlm/dlm/internal/verify/verifytest"
	"github.com/go-dlm/dlm/tests/servers"
)

// heldKey is held throughout the run. After a wipe of all disks it is taken again.
const heldKey = "held"

// prober uses each node through a fresh client. Unlike the workload's, such a client
// accepts any cluster.
type prober struct {
	t      *testing.T
	ledger *verifytest.Ledger // of the current cluster; it is replaced only while stopped
	stop   func()             // ends what start has begun, and may be called again
	grants atomic.Int64

	mu      sync.Mutex
	highest int64 // token
}

func (p *prober) connect(hosts []*host) *remotelock.Backend {
	return connect(p.t, apiconv.Map(hosts, func(h *host) *servers.DLM { return h.DLM })...)
}

// takeHeldKey takes the held key in a new cluster.
func (p *prober) takeHeldKey(hosts []*host) {
	b := p.connect(hosts)
	defer b.Close()
	holder, earlier := request(heldKey, 12*time.Hour), p.raise(0)
	servers.Until(p.t, "the held key is granted", func() bool {
		lease, err := b.Acquire(p.t.Context(), holder)
		if err == nil && lease.Token <= earlier {
			p.t.Errorf("the new cluster granted token %d after token %d", lease.Token, earlier)
		}
		return err == nil
	})
}

// start fills the ledger and probes all hosts, until stop.
func (p *prober) start(hosts []*host) {
	b := p.connect(hosts)
	ctx, cancel := context.WithCancel(p.t.Context())
	var running sync.WaitGroup
	running.Go(func() { p.ledger.Accumulate(ctx, b, 200*time.Millisecond) })
	for _, h := range hosts {
		running.Go(func() {
			for ctx.Err() == nil {
				p.probe(ctx, h)
				_ = task.Sleep(ctx, 500*time.Millisecond) // the loop sees the end of ctx
			}
		})
	}
	p.stop = func() {
		cancel()
		running.Wait()
		b.Close()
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
