package etcdlock

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/go-dlm/dlm/driver"
)

// By default, a server allows 128 operations along each path through a transaction.
const (
	maxOps   = 120
	maxReads = 100
)

// txn is a transaction.
type txn struct {
	conds           []clientv3.Cmp
	guards          []guard // further conditions, which a batch needs only once
	then, otherwise []clientv3.Op
	// access needs the same permissions and quota as the transaction. It is never run.
	access []clientv3.Op
	// latestGuards, if set, replaces guards when the transaction leaves its queue.
	latestGuards func() []guard
}

// dequeued returns the transaction to send now.
func (t txn) dequeued() txn {
	if t.latestGuards != nil {
		t.guards = t.latestGuards()
	}
	return t
}

// guard is the expected revision of a session's guard key.
type guard struct {
	key string
	rev int64
}

func (t txn) comparisons() []clientv3.Cmp {
	conds := slices.Clip(t.conds)
	for _, g := range t.guards {
		conds = append(conds, modifiedAt(g.key, g.rev))
	}
	return conds
}

// result is the outcome of a transaction, with a response for each operation.
type result struct {
	succeeded bool
	responses []*pb.ResponseOp
	rev       int64
}

// kvs returns what an operation has read, which is nothing for a write.
func (r result) kvs(op int) []*mvccpb.KeyValue { return r.responses[op].GetResponseRange().GetKvs() }

// count returns how many keys are in the range of a read, whatever its filters.
func (r result) count(op int) int64 { return r.responses[op].GetResponseRange().GetCount() }

var errBadResponse = errors.New("the response does not match the request")

func (t txn) result(resp *pb.TxnResponse, rev int64) (result, error) {
	ops := t.otherwise
	if resp.GetSucceeded() {
		ops = t.then
	}
	if resp == nil || len(resp.Responses) != len(ops) {
		return result{}, errBadResponse
	}
	return result{resp.Succeeded, resp.Responses, rev}, nil
}

// createdAt compares a key's create revision, which is 0 if there is no such key.
func createdAt(name string, rev int64) clientv3.Cmp {
	return clientv3.Compare(clientv3.CreateRevision(name), "=", rev)
}

func modifiedAt(name string, rev int64) clientv3.Cmp {
	return clientv3.Compare(clientv3.ModRevision(name), "=", rev)
}

func empty(start, end string) clientv3.Cmp {
	return clientv3.Compare(clientv3.CreateRevision(start).WithRange(end), "=", 0)
}

// queueOp reads a lock's keys in creation order.
func (b *Backend) queueOp(key string, opts ...clientv3.OpOption) clientv3.Op {
	opts = append(opts, clientv3.WithRange(lockEnd(b.opts.Prefix, key)), clientv3.WithSort(clientv3.SortByCreateRevision, clientv3.SortAscend))
	return clientv3.OpGet(lockBase(b.opts.Prefix, key), opts...)
}

// commit sends a transaction, and gives up after a failover. Its error is not classified.
func (b *Backend) commit(ctx context.Context, t txn) (result, error) {
	ctx, stop := b.failover.watch(ctx)
	defer stop()
	r, err := b.send(ctx, t)
	if err != nil && errors.Is(context.Cause(ctx), errLeaderChanged) {
		err = errLeaderChanged
	}
	return r, err
}

func (b *Backend) send(ctx context.Context, t txn) (_ result, err error) {
	defer pkg.Recover(&err)
	b.mu.Lock()
	sent, before := time.Now(), b.revision
	b.mu.Unlock()
	resp, err := onVoter(b, func() (*clientv3.TxnResponse, error) {
		return b.transport.kv().Txn(ctx).If(t.comparisons()...).Then(t.then...).Else(t.otherwise...).Commit()
	})
	if err != nil {
		return result{}, err
	}
	b.failover.term.Store(resp.Header.RaftTerm)
	b.observeRevision(sent, before, resp.Header.Revision)
	return t.result((*pb.TxnResponse)(resp), resp.Header.Revision)
}

// commitHedged sends operations that are safe to repeat, which also covers a failover.
func (b *Backend) commitHedged(ctx context.Context, delay time.Duration, ops ...clientv3.Op) (result, error) {
	return tryEndpoints(ctx, b.endpoints(), b.hedgeDelay(delay), func(ctx context.Context) (result, error) {
		for {
			if r, err := b.send(ctx, txn{then: ops}); !errors.Is(err, errReplaced) {
				return r, err
			}
		}
	})
}

// get runs one read. Unlike a transaction, it is repeated after a failover.
func (b *Backend) get(ctx context.Context, op clientv3.Op) (*clientv3.GetResponse, error) {
	resp, err := onVoter(b, func() (clientv3.OpResponse, error) { return b.transport.kv().Do(ctx, op) })
	return resp.Get(), b.classify(ctx, err)
}

// readEach returns a result for each read. It splits what the server finds too long.
func (b *Backend) readEach(ctx context.Context, reads []clientv3.Op, hedgeDelay time.Duration) (results []result, _ error) {
	for n := maxReads; len(reads) > 0; {
		n = min(n, len(reads))
		r, err := b.commitHedged(ctx, hedgeDelay, reads[:n]...)
		if n > 1 && tooManyOps(err) {
			n /= 2
			continue
		}
		if err != nil {
			return nil, b.classify(ctx, err)
		}
		for one := range slices.Chunk(r.responses, 1) {
			results = append(results, result{true, one, r.rev})
		}
		reads = reads[n:]
	}
	return results, nil
}

var errRevisionFell = errors.New("the cluster's revision went backwards, so it has lost data; fencing tokens may repeat")

// observeRevision records the revision of a linearizable response. If it is below
// the one known when the request was sent, the cluster was restored or replaced, and
// state that compares revisions is discarded.
func (b *Backend) observeRevision(sent time.Time, before, rev int64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if rev >= before {
		b.revision = max(b.revision, rev)
		return
	}
	// The handler is the application's, and must not run under the mutex.
	b.tasks.Go(func() {
		slog.Warn("etcdlock: "+errRevisionFell.Error(), "revision", rev, "previous", before, "fix", "raise token_offset above the previous revision")
	})
	b.revision, b.purgedAt = rev, min(b.purgedAt, rev)
	clear(b.checked)
	for _, l := range b.listeners {
		l.stop(errRevisionFell)
	}
	for _, e := range b.entries {
		if rev < e.rev && e.stored.Before(sent) {
			b.lose(e, driver.ReasonGone)
		}
	}
}
