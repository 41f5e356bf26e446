package etcdlock

import (
	"context"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/go-dlm/dlm/driver"
)

// A request for a lock with many holders counts the tickets instead of listing
// them. The counts alone decide whether there is room. Records must also be checked
// for an unknown format, so the backend remembers up to which revision it has done
// that, and reads only those written since.

const (
	// manyHolders is the number from which counting is cheaper than listing.
	manyHolders = 32
	// maxChecked bounds Backend.checked.
	maxChecked = 1024
)

// setChecked records that a lock's records up to a revision have a known format.
// If it has few holders, the next request lists them.
func (b *Backend) setChecked(key string, rev int64, holders int) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if holders < manyHolders {
		delete(b.checked, key)
		return
	}
	if len(b.checked) >= maxChecked {
		clear(b.checked)
	}
	b.checked[key] = rev
}

// prepareCount sets checkedAt if the attempt is to count. A try for a permit must
// not leave a ticket, so it first looks for room.
func (a *acquisition) prepareCount(ctx context.Context) error {
	b, req := a.b, a.req
	if req.Mode == driver.Exclusive && req.Limit == 1 {
		return nil
	}
	b.mu.Lock()
	a.checkedAt = b.checked[req.Key]
	b.mu.Unlock()
	if a.checkedAt == 0 || req.Enqueue || req.Limit == 1 || a.freeAt != 0 {
		return nil
	}
	r, err := b.polls.get(ctx, a.countOwnKind())
	if err != nil {
		return err
	}
	if a.fitsBeside(r.Count) {
		a.freeAt = r.Header.Revision
	} else {
		a.checkedAt = 0 // a refusal needs the list
	}
	return nil
}

// fitsBeside reports whether the request can be granted beside n tickets of its kind.
func (a *acquisition) fitsBeside(n int64) bool {
	return a.req.Mode == driver.Shared || n < int64(a.req.Limit)
}

func (a *acquisition) countOwnKind() clientv3.Op {
	base := modeBase(a.b.opts.Prefix, a.req.Key, a.req.Limit, a.req.Mode)
	return clientv3.OpGet(base, clientv3.WithPrefix(), clientv3.WithCountOnly())
}

// countOps returns the reads for decideByCount. The first returns the names of the
// unchecked records. Its count ignores that filter, so it covers the whole lock.
func (a *acquisition) countOps() []clientv3.Op {
	prefix, key := a.b.opts.Prefix, a.req.Key
	unchecked := clientv3.OpGet(lockBase(prefix, key),
		clientv3.WithRange(lockEnd(prefix, key)), clientv3.WithKeysOnly(), clientv3.WithMinModRev(a.checkedAt+1))
	return []clientv3.Op{unchecked, a.countOwnKind()}
}

// decideByCount grants a new ticket if all tickets ahead are of its kind and leave
// room. Otherwise it lists the queue.
func (a *acquisition) decideByCount(ctx context.Context, r result) error {
	ahead, unchecked := r.count(0), r.kvs(0)
	if r.count(1) != ahead || !a.fitsBeside(ahead) || len(unchecked) > maxReads {
		a.rev = r.rev
		return a.poll(ctx)
	}
	records, err := a.b.readValues(ctx, unchecked)
	if err != nil {
		return unconfirmed(ctx, err)
	}
	if _, err := parseTickets(a.b.opts.Prefix, records); err != nil {
		return a.reject(ctx, err)
	}
	a.b.setChecked(a.req.Key, r.rev, int(ahead)+1)
	return a.confirm(ctx)
}

// readValues reads keys in full, and omits those that are gone.
func (b *Backend) readValues(ctx context.Context, keys []*mvccpb.KeyValue) (records []*mvccpb.KeyValue, _ error) {
	reads := make([]clientv3.Op, len(keys))
	for i, kv := range keys {
		reads[i] = clientv3.OpGet(string(kv.Key))
	}
	results, err := b.readEach(ctx, reads, time.Second)
	for _, r := range results {
		records = append(records, r.kvs(0)...)
	}
	return records, err
}
