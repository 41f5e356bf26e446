package quorum

import (
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"github.com/go-dlm/dlm/driver"
)

// owners holds the local state of acquisitions that have a lease or requests in flight.
type owners struct {
	nodes int

	mu      sync.Mutex
	byID    map[ownerID]*owner
	sweepAt int // the size at which leases that were never released are removed
}

type ownerID struct{ key, owner string }

type owner struct {
	id    ownerID
	table *owners
	// voting is held during a vote. A concurrent vote that fails would roll back the
	// grant of one that wins.
	voting chan struct{}
	// lastVote is the number of the latest vote, or 0.
	lastVote atomic.Int64

	// Guarded by table.mu.
	users       int
	lastRequest []chan struct{} // by node; closed when the request has ended
	releases    int
	endOvertime func() // ends the last vote that could outlast its caller, or nil
	token       int64  // returned to the caller, and valid until expires
	expires     time.Time
}

// ownerRef is one call's reference to an owner.
type ownerRef struct {
	*owner
	releasesAtStart int
}

// open returns a reference that the caller must close.
func (t *owners) open(key, name string) ownerRef {
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.byID) >= t.sweepAt {
		maps.DeleteFunc(t.byID, func(_ ownerID, o *owner) bool { return o.unused() })
		t.sweepAt = 2*len(t.byID) + 1000
	}
	id := ownerID{key, name}
	o := t.byID[id]
	if o == nil {
		o = &owner{id: id, table: t, voting: make(chan struct{}, 1), lastRequest: make([]chan struct{}, t.nodes)}
		t.byID[id] = o
	}
	o.users++
	return ownerRef{o, o.releases}
}

func (o *owner) close() {
	o.table.mu.Lock()
	defer o.table.mu.Unlock()
	if o.users--; o.unused() {
		delete(o.table.byID, o.id)
	}
}

func (o *owner) unused() bool { return o.users == 0 && time.Now().After(o.expires) }

// inOrder reserves the owner's next turn on a node. The caller must run the result,
// which waits for that turn and calls request.
func (o *owner) inOrder(n *node, request func()) func() {
	o.table.mu.Lock()
	defer o.table.mu.Unlock()
	previous, done := o.lastRequest[n.index], make(chan struct{})
	o.lastRequest[n.index] = done
	o.users++
	return func() {
		defer o.close()
		defer close(done)
		if previous != nil {
			<-previous
		}
		request()
	}
}

// returnedToken is the token of the lease that the caller may be using, or 0.
func (o *owner) returnedToken() int64 {
	o.table.mu.Lock()
	defer o.table.mu.Unlock()
	if time.Now().After(o.expires) {
		return 0
	}
	return o.token
}

// markReleased forgets the lease, unless the release names another token.
func (o *owner) markReleased(token int64) {
	o.table.mu.Lock()
	defer o.table.mu.Unlock()
	o.releases++
	if token == 0 || token == o.token {
		o.expires = time.Time{}
	}
}

// released reports whether a release has started since the reference was opened.
func (r ownerRef) released() bool {
	r.table.mu.Lock()
	defer r.table.mu.Unlock()
	return r.releases != r.releasesAtStart
}

// recordLease notes a lease before it is returned. A shorter TTL does not shorten it.
func (o *owner) recordLease(lease driver.Lease) {
	o.table.mu.Lock()
	defer o.table.mu.Unlock()
	if expires := time.Now().Add(lease.TTL); lease.Token != o.token || expires.After(o.expires) {
		o.token, o.expires = lease.Token, expires
	}
}
