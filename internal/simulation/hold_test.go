package simulation_test

import (
	"context"
	"time"

	"github.com/go-dlm/dlm"
)

// locker is a [*dlm.Lock] or a [*dlm.MultiLock].
type locker interface {
	Deadline() time.Time
	Done() <-chan struct{}
	Err() error
	Context(parent context.Context) context.Context
	Extend(ctx context.Context, ttl time.Duration) error
	Release(ctx context.Context) error
}

// hold presents a lock to the workload, and compares it with the store.
type hold struct {
	node    *node
	process *process
	lock    locker
	key     string
	token   int64
	mode    dlm.Mode
	ctx     context.Context
	release func(context.Context) error
}

func (n *node) hold(lock locker, key string, token int64, mode dlm.Mode) *hold {
	h := &hold{
		node: n, lock: lock, key: key, token: token, mode: mode,
		ctx: lock.Context(context.Background()), release: lock.Release,
	}
	h.checkStore()
	n.sim.background.Go(h.watch)
	return h
}

func (h *hold) Token() int64 { return h.token }

func (h *hold) Context() context.Context { return h.ctx }

// Deadline ends the promise when the manager closes, because Close releases the lock.
func (h *hold) Deadline() time.Time {
	deadline := h.lock.Deadline()
	if closes := h.process.closes.Load(); closes != nil && closes.Before(deadline) {
		return *closes
	}
	return deadline
}

func (h *hold) Release(ctx context.Context) error {
	h.node.schedule()
	err := h.release(ctx)
	if _, held := h.node.sim.store.holder(h.key, h.token); held && err == nil {
		h.node.sim.violation("%s (token %d) is still held after a confirmed release", h.key, h.token)
	}
	return err
}

// watch checks the lock until it ends.
func (h *hold) watch() {
	sim := h.node.sim
	// Renewals are about a third of the TTL apart, so this sees nearly every deadline.
	tick := time.NewTicker(sim.ttl / 5)
	defer tick.Stop()
	for done := h.lock.Done(); ; {
		select {
		case <-tick.C:
			h.checkStore()
		case <-done:
			switch late := time.Since(h.lock.Deadline()); {
			case late > 0:
				sim.violation("Done of %s (token %d) closed %v after the deadline", h.key, h.token, late)
			case late == 0:
				sim.count(expiry)
			}
			return
		}
	}
}

// checkStore checks that the store would keep the lock until its deadline even if
// no further request arrived.
func (h *hold) checkStore() {
	sim := h.node.sim
	promised := time.Until(h.lock.Deadline())
	record, held := sim.store.holder(h.key, h.token)
	switch {
	case h.lock.Err() != nil: // read last: the lock ends before the store changes
	case !held:
		sim.violation("%s (token %d) is valid for %v more, but is not in the store", h.key, h.token, promised)
	case record.Remaining < promised:
		sim.violation("%s (token %d) is valid for %v more, but expires in the store in %v", h.key, h.token, promised, record.Remaining)
	case record.Mode != h.mode:
		sim.violation("%s (token %d) is %v, but %v in the store", h.key, h.token, h.mode, record.Mode)
	}
}

// extendAtRandom calls Extend with shorter and longer TTLs until the lock ends.
func (h *hold) extendAtRandom() {
	n := h.node
	for sleep(h.ctx, n.rnd.upTo(n.sim.ttl/2)) {
		n.schedule()
		ttl := (n.sim.ttl/10 + n.rnd.upTo(n.sim.ttl/2*3)).Truncate(time.Millisecond)
		if h.lock.Extend(h.ctx, ttl) == nil {
			n.sim.count(extension)
			h.checkStore()
		}
	}
}
