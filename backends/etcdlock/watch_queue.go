package etcdlock

import (
	"cmp"
	"maps"
	"slices"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// maxDeletions bounds queue.deletions.
const maxDeletions = 1024

// queue is a local copy of one lock's tickets: a snapshot, minus the tickets whose
// deletion has been observed. An event removes only the ticket that it names, so a
// lost, repeated or misrouted event never moves a waiter ahead of a live ticket.
type queue struct {
	// tickets includes every live ticket created at or before revision upTo, in
	// creation order.
	tickets []ticket
	upTo    int64
	// minRev is the revision up to which events may have been missed.
	minRev int64
	// deletions holds the latest deletion after upTo of each name. An event can
	// overtake the snapshot that contains its ticket.
	deletions map[string]int64
}

// stale reports whether the queue needs a newer snapshot.
func (q *queue) stale() bool { return q.upTo < q.minRev }

// invalidate makes the queue stale until it has a snapshot of revision rev or later.
func (q *queue) invalidate(rev int64) { q.minRev = max(q.minRev, rev) }

// load installs a snapshot of the tickets created at or before upTo. It returns
// false if the queue already covers that revision.
func (q *queue) load(list []ticket, upTo int64) bool {
	if upTo <= q.upTo {
		return false
	}
	q.upTo = upTo
	q.tickets = slices.DeleteFunc(slices.Clone(list), func(t ticket) bool { return t.rev < q.deletions[t.name] })
	maps.DeleteFunc(q.deletions, func(_ string, rev int64) bool { return rev <= upTo })
	return true
}

// apply applies a watch event. It returns the create revision of the ticket that
// the event deleted, or 0.
func (q *queue) apply(event *clientv3.Event) int64 {
	name, rev := string(event.Kv.Key), event.Kv.ModRevision
	if event.Type != clientv3.EventTypeDelete || rev <= q.upTo {
		return 0 // names are reused: an older event is about an earlier ticket
	}
	q.recordDeletion(name, rev)
	i := slices.IndexFunc(q.tickets, func(t ticket) bool { return t.name == name })
	if i < 0 {
		return 0
	}
	created := q.tickets[i].rev
	q.tickets = slices.Delete(q.tickets, i, i+1)
	return created
}

func (q *queue) recordDeletion(name string, rev int64) {
	if q.deletions == nil {
		q.deletions = make(map[string]int64)
	}
	if len(q.deletions) >= maxDeletions {
		for _, dropped := range q.deletions {
			q.invalidate(dropped)
		}
		clear(q.deletions)
	}
	q.deletions[name] = max(q.deletions[name], rev)
}

// index finds the ticket with a create revision.
func (q *queue) index(rev int64) (int, bool) {
	return slices.BinarySearchFunc(q.tickets, rev, func(t ticket, rev int64) int { return cmp.Compare(t.rev, rev) })
}
