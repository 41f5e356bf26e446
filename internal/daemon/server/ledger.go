package server

import (
	"container/heap"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/go-dlm/dlm/internal/apiconv"
	"github.com/go-dlm/dlm/internal/daemon/access"
	"github.com/go-dlm/dlm/internal/policy"
)

// errCannotWait marks the refusal of a request only because it asks for a ticket.
var errCannotWait = errors.New("no room for a waiter")

// claimID identifies a grant or a ticket. The owner is bound to its client.
type claimID struct{ key, owner string }

// claim is a grant or a ticket that the store may have.
type claim struct {
	id       claimID
	account  *account
	manager  string // the subscription for its events
	waiting  bool
	starting bool // its first request is in progress
	computed bool // it has had a TTL that isComputed
	expires  time.Time
	pending  int    // requests in progress; the claim is in the heap if there are none
	settled  uint64 // the ledger's sequence number when the last request ended
	index    int    // in the heap
}

// usage counts claims. Each waiter also counts as a lock.
type usage struct{ locks, waiters int }

// account is one client's part of the ledger.
type account struct {
	usage
	grants     map[*claim]struct{} // claims that are neither waiting nor pending
	nextSample time.Time
}

// ledger tracks the claims made through this node, for quotas and event routing.
// Mutual exclusion never depends on it.
type ledger struct {
	limits   Limits
	sequence atomic.Uint64

	mu       sync.Mutex
	claims   map[claimID]*claim
	byExpiry claimHeap
	clients  map[string]*account
	total    usage
	starting int // claims whose first request is in progress
}

func newLedger(limits Limits) *ledger {
	return &ledger{limits: limits, claims: make(map[claimID]*claim), clients: make(map[string]*account)}
}

// reserve admits an acquisition, which must then be settled. Repeating a known
// one is free, so a client at its limits keeps its places in the queues. A new one
// must pass admit, which gets the number of other new ones in progress.
func (l *ledger) reserve(client *access.Client, id claimID, manager string, enqueue bool, admit func(starting int) error) (*claim, error) {
	l.lockExpired()
	defer l.mu.Unlock()
	known := l.claims[id]
	if enqueue && (known == nil || !known.waiting) {
		if err := checkQuota(client, "waiters", l.accountOf(client).waiters, client.MaxWaiters, l.total.waiters, l.limits.MaxWaiters); err != nil {
			return nil, apiconv.Tag(err, errCannotWait)
		}
	}
	if known == nil {
		if err := checkQuota(client, "locks", l.accountOf(client).locks, client.MaxLocks, l.total.locks, l.limits.MaxLocks); err != nil {
			return nil, err
		}
		if err := admit(l.starting); err != nil {
			return nil, err
		}
		if err := client.Charge(); err != nil {
			return nil, err
		}
	}
	c := l.pin(client, id)
	if known == nil {
		c.starting = true
		l.starting++
	}
	if enqueue || known == nil {
		c.manager = manager
		l.setWaiting(c, enqueue)
	}
	return c, nil
}

func checkQuota(client *access.Client, what string, used, quota, totalUsed, totalQuota int) error {
	switch {
	case policy.Exhausted(quota, used):
		return apiconv.Refusef(apiconv.ErrQuotaExceeded, "client %q has %d %s (max-%[3]s)", client.Name, used, what)
	case policy.Exhausted(totalQuota, totalUsed):
		return apiconv.Refusef(apiconv.ErrQuotaExceeded, "the node has %d %s (total-max-%[2]s)", totalUsed, what)
	}
	return nil
}

// settle ends a reservation. The claim counts for at least the lifetime.
func (l *ledger) settle(c *claim, granted bool, lifetime time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if c.starting {
		c.starting = false
		l.starting--
	}
	l.unpin(c, granted, lifetime)
}

// renewed records a renewal, also of a lock acquired through another node.
func (l *ledger) renewed(client *access.Client, id claimID, ttl time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.unpin(l.pin(client, id), true, ttl)
}

// released forgets a claim. since is the sequence number from before the release:
// an acquisition that overlapped it may have reached the store later.
func (l *ledger) released(id claimID, since uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if c := l.claims[id]; c != nil && c.pending == 0 && c.settled <= since {
		l.remove(c)
	}
}

func (l *ledger) managerOf(id claimID) string {
	l.mu.Lock()
	defer l.mu.Unlock()
	if c := l.claims[id]; c != nil {
		return c.manager
	}
	return ""
}

// configuredRest returns what is left of a claim. It is 0 if the claim is unknown, or has
// had a computed TTL: a holder that computes all its TTLs may also repeat a renewal.
func (l *ledger) configuredRest(id claimID) time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	c := l.claims[id]
	if c == nil || c.computed {
		return 0
	}
	return time.Until(c.expires)
}

func (l *ledger) totals() usage {
	l.lockExpired()
	defer l.mu.Unlock()
	return l.total
}

// lockExpired takes the mutex and removes all expired claims. It lets renewals pass
// between its steps: a node whose clients have moved on may have a million.
func (l *ledger) lockExpired() {
	for l.mu.Lock(); !l.expire(); l.mu.Lock() {
		l.mu.Unlock()
	}
}

// The methods below require the mutex.

func (l *ledger) accountOf(client *access.Client) *account {
	if l.clients[client.Name] == nil {
		l.clients[client.Name] = &account{grants: make(map[*claim]struct{})}
	}
	return l.clients[client.Name]
}

// pin finds or creates a claim and keeps it from expiring.
func (l *ledger) pin(client *access.Client, id claimID) *claim {
	c := l.claims[id]
	if c == nil {
		c = &claim{id: id, account: l.accountOf(client)}
		l.claims[id] = c
		c.account.locks++
		l.total.locks++
	} else if c.pending == 0 {
		heap.Remove(&l.byExpiry, c.index)
	}
	delete(c.account.grants, c)
	c.pending++
	return c
}

func (l *ledger) unpin(c *claim, granted bool, lifetime time.Duration) {
	if expires := time.Now().Add(lifetime); expires.After(c.expires) {
		c.expires = expires
	}
	c.computed = c.computed || isComputed(lifetime)
	c.settled = l.sequence.Add(1)
	if c.pending--; c.pending == 0 {
		l.setWaiting(c, c.waiting && !granted)
		heap.Push(&l.byExpiry, c)
		if !c.waiting {
			c.account.grants[c] = struct{}{}
		}
	}
	l.expire()
}

func (l *ledger) setWaiting(c *claim, waiting bool) {
	if c.waiting == waiting {
		return
	}
	delta := -1
	if c.waiting = waiting; waiting {
		delta = 1
	}
	c.account.waiters += delta
	l.total.waiters += delta
}

// expiriesPerStep bounds the work of a renewal, which is one step for each lock.
const expiriesPerStep = 16

// expire removes some expired claims, and reports whether that was all.
func (l *ledger) expire() (all bool) {
	now := time.Now()
	for range expiriesPerStep {
		if len(l.byExpiry) == 0 || l.byExpiry[0].expires.After(now) {
			return true
		}
		l.remove(l.byExpiry[0])
	}
	return false
}

func (l *ledger) remove(c *claim) {
	heap.Remove(&l.byExpiry, c.index)
	delete(l.claims, c.id)
	delete(c.account.grants, c)
	l.setWaiting(c, false)
	c.account.locks--
	l.total.locks--
}

// claimHeap implements heap.Interface, earliest expiry first.
type claimHeap []*claim

func (h claimHeap) Len() int           { return len(h) }
func (h claimHeap) Less(i, j int) bool { return h[i].expires.Before(h[j].expires) }

func (h claimHeap) Swap(i, j int) {
	h[i], h[j] = h[j], h[i]
	h[i].index, h[j].index = i, j
}

func (h *claimHeap) Push(x any) {
	c := x.(*claim)
	c.index = len(*h)
	*h = append(*h, c)
}

func (h *claimHeap) Pop() any {
	last := len(*h) - 1
	c := (*h)[last]
	*h = slices.Delete(*h, last, last+1)
	return c
}
