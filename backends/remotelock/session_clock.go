package remotelock

import (
	"context"
	"slices"
	"sync"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	dlmv1 "github.com/go-dlm/dlm/api/dlm/v1"
)

// maxProcesses bounds the processes that are remembered for one address.
const maxProcesses = 16

// clockSample is a process's time in its latest response.
type clockSample struct {
	process  uint64
	uptime   time.Duration
	received time.Time
}

// clocks tracks the daemon processes that respond at one address. Behind a proxy
// there can be several.
type clocks struct {
	mu      sync.Mutex
	samples []clockSample // the latest first
	changed chan struct{} // nil unless awaitOther waits
}

func (c *clocks) observe(now *dlmv1.NodeTime) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.samples = slices.DeleteFunc(c.samples, func(s clockSample) bool { return s.process == now.GetProcess() })
	c.samples = slices.Insert(c.samples[:min(len(c.samples), maxProcesses-1)], 0,
		clockSample{now.GetProcess(), now.GetUptime().AsDuration(), time.Now()})
	if c.changed != nil && len(c.samples) > 1 {
		close(c.changed)
		c.changed = nil
	}
}

// inherit adds the processes that an earlier connection to the address knew. One of
// them may be frozen, and must not run a request that has expired.
func (c *clocks) inherit(earlier *clocks) {
	earlier.mu.Lock()
	defer earlier.mu.Unlock()
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, old := range earlier.samples {
		if !slices.ContainsFunc(c.samples, func(s clockSample) bool { return s.process == old.process }) {
			c.samples = append(c.samples, old)
		}
	}
}

// after returns an instant that is at most d from now, on the clock of the process
// that responded last, and on those of the others.
func (c *clocks) after(d time.Duration) (latest *dlmv1.NodeTime, others []*dlmv1.NodeTime) {
	c.mu.Lock()
	defer c.mu.Unlock()
	instants := make([]*dlmv1.NodeTime, len(c.samples))
	for i, s := range c.samples {
		instants[i] = &dlmv1.NodeTime{Process: s.process, Uptime: durationpb.New(s.uptime + time.Since(s.received) + d)}
	}
	return instants[0], instants[1:]
}

// awaitOther waits until a process outside known has responded since an instant.
func (c *clocks) awaitOther(ctx context.Context, known []uint64, since time.Time) {
	for ctx.Err() == nil {
		c.mu.Lock()
		found := slices.ContainsFunc(c.samples, func(s clockSample) bool { return !s.received.Before(since) && !slices.Contains(known, s.process) })
		if c.changed == nil {
			c.changed = make(chan struct{})
		}
		changed := c.changed
		c.mu.Unlock()
		if found {
			return
		}
		select {
		case <-changed:
		case <-ctx.Done():
		}
	}
}
