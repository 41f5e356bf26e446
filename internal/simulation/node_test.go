package simulation_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/internal/verify"
)

// Operations and their outcomes.
const (
	exclusiveLock occurrence = "exclusive lock"
	readLock      occurrence = "read lock"
	permit        occurrence = "permit"
	multiLock     occurrence = "multi-lock"
	leadership    occurrence = "leadership"
	downgrade     occurrence = "downgrade"
	extension     occurrence = "Extend"
	handOver      occurrence = "hand-over"
	canceledWait  occurrence = "canceled wait"
	expiry        occurrence = "expired lock"
)

var operations = []occurrence{
	exclusiveLock, readLock, permit, multiLock, leadership, downgrade, extension, handOver, canceledWait,
}

const (
	// semaphoreCapacity is the capacity that the checker expects.
	semaphoreCapacity = 2
	// secondKey is the suffix of a multi-lock's other key.
	secondKey = "+"
)

// node is one machine. It serves the requests of the workload with varying calls
// of the API.
type node struct {
	sim     *simulation
	name    string
	rnd     *random
	episode atomic.Pointer[episode]
	process atomic.Pointer[process]
	calls   atomic.Int64
}

// process is one life of a node, from its start to its Close or crash.
type process struct {
	manager *dlm.Manager
	link    *link
	closes  atomic.Pointer[time.Time]
}

func (n *node) start() {
	p := &process{link: &link{node: n}}
	var err error
	if p.manager, err = dlm.NewManager(p.link, &dlm.LockConfig{Label: n.name}); err != nil {
		panic(err) // the configuration is constant
	}
	n.process.Store(p)
}

func (*node) Features() verify.Features {
	return verify.Features{Tokens: true, ReadLocks: true, Permits: true, Elections: true}
}

func (n *node) InUse(_ context.Context, key string) (bool, error) {
	return len(n.sim.store.values(key))+len(n.sim.store.values(key+secondKey)) > 0, nil
}

func (n *node) Close(ctx context.Context) error { return n.process.Load().manager.Close(ctx) }

func (n *node) Acquire(ctx context.Context, req verify.Request) (verify.Lock, error) {
	n.schedule()
	defer n.schedule()
	p := n.process.Load()
	acquire, kind := n.choose(req.Kind)
	h, err := acquire(ctx, p.manager, req)
	if err != nil {
		if errors.Is(err, context.Canceled) && errors.Is(err, dlm.ErrHeld) {
			n.sim.count(canceledWait)
		}
		return nil, err
	}
	n.sim.count(kind)
	h.process = p
	if n.rnd.oneIn(3) {
		n.sim.background.Go(h.extendAtRandom)
	}
	return h, nil
}

type acquireFunc func(context.Context, *dlm.Manager, verify.Request) (*hold, error)

func (n *node) choose(kind verify.Kind) (acquireFunc, occurrence) {
	switch {
	case kind == verify.KindLeader:
		return n.lead, leadership
	case kind == verify.KindPermit:
		return n.acquireOne, permit
	case kind == verify.KindRead && n.rnd.oneIn(3):
		return n.writeThenRead, downgrade
	case kind == verify.KindRead:
		return n.acquireOne, readLock
	case n.rnd.oneIn(6):
		return n.acquireTwo, multiLock
	}
	return n.acquireOne, exclusiveLock
}

func (n *node) acquireOne(ctx context.Context, m *dlm.Manager, req verify.Request) (*hold, error) {
	label := fmt.Sprintf("%s-%d", n.name, n.calls.Add(1))
	opts := dlm.AcquireOptions{NoWait: req.NoWait, Shared: req.Kind == verify.KindRead, Label: label}
	if req.Kind == verify.KindPermit {
		opts.Limit = semaphoreCapacity
	}
	lock, err := m.Acquire(ctx, req.Key, req.TTL, &opts)
	if err != nil {
		n.checkWithdrawn(req.Key, label, err)
		return nil, err
	}
	return n.hold(lock, req.Key, lock.Token, lock.Mode), nil
}

// checkWithdrawn checks that a failed acquisition left nothing, unless its error
// says so or one of its requests arrived late.
func (n *node) checkWithdrawn(key, label string, err error) {
	if errors.Is(err, dlm.ErrIndeterminate) {
		return
	}
	for _, value := range n.sim.store.values(key) {
		if _, late := n.sim.late.Load(value); !late && strings.HasPrefix(value, label+"/") {
			n.sim.violation("%s is still in the store after its acquisition failed: %v", value, err)
		}
	}
}

func (n *node) acquireTwo(ctx context.Context, m *dlm.Manager, req verify.Request) (*hold, error) {
	acquire := dlm.AcquireMulti
	if req.NoWait {
		acquire = dlm.TryMulti
	}
	lock, err := acquire(ctx, m, []string{req.Key + secondKey, req.Key}, req.TTL)
	if err != nil {
		return nil, err
	}
	return n.hold(lock, req.Key, lock.Token(req.Key), dlm.Exclusive), nil
}

// writeThenRead gets a read lock by a downgrade. A writer that entered during the
// downgrade would appear in the history as a token out of order.
func (n *node) writeThenRead(ctx context.Context, m *dlm.Manager, req verify.Request) (*hold, error) {
	write, err := m.Acquire(ctx, req.Key, req.TTL, &dlm.AcquireOptions{NoWait: req.NoWait})
	if err != nil {
		return nil, err
	}
	n.hold(write, req.Key, write.Token, write.Mode)
	sleep(ctx, n.rnd.upTo(req.TTL/10))
	read, err := m.DowngradeLock(ctx, write)
	if err != nil {
		return nil, errors.Join(err, write.Release(context.WithoutCancel(ctx)))
	}
	return n.hold(read, req.Key, read.Token, read.Mode), nil
}

// lead returns a term as a lock whose release makes the leader's function return.
func (n *node) lead(ctx context.Context, m *dlm.Manager, req verify.Request) (*hold, error) {
	election, err := dlm.NewLeaderElection(m, req.Key, n.name, &dlm.ElectionConfig{TTL: req.TTL})
	if err != nil {
		return nil, err
	}
	campaign, cancel := context.WithCancel(context.Background())
	elected, resign, result := make(chan context.Context), make(chan struct{}), make(chan error, 1)
	n.sim.background.Go(func() {
		defer cancel()
		result <- election.Lead(campaign, func(ctx context.Context, _ int64) error {
			select {
			case elected <- ctx:
				<-resign
			case <-campaign.Done():
			}
			return campaign.Err()
		})
	})
	select {
	case term := <-elected:
		lock := dlm.LockFromContext(term)
		h := n.hold(lock, req.Key, lock.Token, lock.Mode)
		h.ctx = term
		h.release = func(context.Context) error {
			close(resign)
			return <-result
		}
		return h, nil
	case <-ctx.Done():
		cancel()
		return nil, <-result
	case err := <-result:
		return nil, err
	}
}
