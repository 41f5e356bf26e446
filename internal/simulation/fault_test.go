package simulation_test

import (
	"context"
	"math/rand/v2"
	"sync"
	"time"
)

// occurrence is a fault or an operation that every run must include.
type occurrence string

// Faults.
const (
	slowRequest        occurrence = "slow request"
	slowResponse       occurrence = "slow response"
	refusedRequest     occurrence = "refused request"
	lostRequest        occurrence = "lost request"
	lostResponse       occurrence = "lost response"
	lateRequest        occurrence = "request applied after its caller gave up"
	lostNotification   occurrence = "lost notification"
	lateNotification   occurrence = "late notification"
	brokenSubscription occurrence = "broken subscription"
	partition          occurrence = "partition"
	processPause       occurrence = "pause of messages and application"
	applicationPause   occurrence = "pause of the application"
	managerClose       occurrence = "Close"
	crash              occurrence = "crash"
)

var faults = []occurrence{
	slowRequest, slowResponse, refusedRequest, lostRequest, lostResponse, lateRequest, lostNotification, lateNotification,
	brokenSubscription, partition, processPause, applicationPause, managerClose, crash,
}

// episode is a period in which one fault affects a node.
type episode struct {
	fault occurrence
	end   time.Time
	oneIn int // the fault affects one in this many messages
}

// injectFaults subjects the node to every fault once, in an order and for times
// that depend only on rnd. record notes a fault in the history.
func (n *node) injectFaults(rnd *random, record func(name string) (end func())) {
	ttl := n.sim.ttl
	run := func(fault occurrence, d time.Duration, oneIn int) {
		defer record(n.name + ": " + string(fault))()
		n.episode.Store(&episode{fault: fault, end: time.Now().Add(d), oneIn: oneIn})
		time.Sleep(d)
	}
	for _, i := range rnd.perm(len(faults)) {
		time.Sleep(rnd.upTo(ttl))
		switch fault := faults[i]; fault {
		case managerClose, crash:
			end := record(n.name + ": " + string(fault))
			n.restart(fault, rnd.upTo(ttl))
			end()
		case brokenSubscription:
			if unsubscribe := n.process.Load().link.unsubscribe.Load(); unsubscribe != nil {
				n.sim.count(fault)
				(*unsubscribe)()
			}
		case partition, processPause, applicationPause:
			run(fault, rnd.upTo(2*ttl), 1)
		default:
			run(fault, ttl/2+rnd.upTo(ttl), 1+rnd.intN(3))
			// A deadline that the fault made too late shows only if no renewal follows.
			if rnd.oneIn(3) {
				run(partition, ttl+rnd.upTo(ttl/2), 1)
			}
		}
	}
}

// suffers reports whether a fault strikes now, and counts it.
func (n *node) suffers(fault occurrence) bool {
	e := n.episode.Load()
	if e == nil || e.fault != fault || !time.Now().Before(e.end) || !n.rnd.oneIn(e.oneIn) {
		return false
	}
	n.sim.count(fault)
	return true
}

// sitOut waits for the end of a pause.
func (n *node) sitOut(pause occurrence) {
	if n.suffers(pause) {
		time.Sleep(time.Until(n.episode.Load().end))
	}
}

// schedule returns when the application may run.
func (n *node) schedule() {
	n.sitOut(processPause)
	n.sitOut(applicationPause)
}

// latency is the time that a message takes on a healthy network.
func (n *node) latency() { time.Sleep(n.rnd.upTo(2 * time.Millisecond)) }

// delay holds a message up: usually for less than a renewal's timeout, but
// sometimes for longer than a lease.
func (n *node) delay() {
	longest := n.sim.ttl / 3
	if n.rnd.oneIn(4) {
		longest = n.sim.ttl / 2 * 3
	}
	time.Sleep(n.rnd.upTo(longest))
}

// restart closes the manager, with a timeout, and replaces it. After a crash, none
// of its messages arrives.
func (n *node) restart(fault occurrence, timeout time.Duration) {
	old := n.process.Load()
	// Announced ahead, so that all goroutines agree on it when the locks end.
	closes := time.Now().Add(time.Nanosecond)
	old.closes.Store(&closes)
	time.Sleep(time.Until(closes))
	n.sim.count(fault)
	old.link.crashed.Store(fault == crash)
	n.start()
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	_ = old.manager.Close(ctx) // what it cannot release must expire
}

// random is a seeded source that is safe for concurrent use.
type random struct {
	mu  sync.Mutex
	rnd *rand.Rand
}

func newRandom(seed, stream uint64) *random { return &random{rnd: rand.New(rand.NewPCG(seed, stream))} }

func (r *random) intN(n int) int { return int(r.upTo(time.Duration(n))) - 1 }

func (r *random) oneIn(n int) bool { return r.intN(n) == 0 }

// upTo returns a positive duration of at most d.
func (r *random) upTo(d time.Duration) time.Duration {
	r.mu.Lock()
	defer r.mu.Unlock()
	return 1 + time.Duration(r.rnd.Int64N(int64(d)))
}

func (r *random) perm(n int) []int {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.rnd.Perm(n)
}
