package etcdlock

import (
	"context"
	"fmt"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/go-dlm/dlm/driver"
)

const (
	// maxReads and maxMoves bound what is put into one transaction. A server
	// allows 128 operations, those of nested transactions counted along their
	// path.
	maxReads = 100
	maxMoves = 60
)

// errOvertaken says that a renewal has to be repeated.
var errOvertaken = fmt.Errorf("%w: etcdlock: a concurrent call changed the lock", driver.ErrNotApplied)

// Extend implements [driver.Backend]. The leases are renewed by a stream of
// their own; what has to be asked is whether the keys are still there.
func (b *Backend) Extend(ctx context.Context, batch []driver.Renewal) {
	if err := b.enter(ctx); err != nil {
		fail(batch, err)
		return
	}
	for start := time.Now(); len(batch) > 0; {
		n := min(len(batch), maxReads)
		b.extend(ctx, batch[:n], start)
		for i := range n {
			batch[i].Err = b.diagnose(batch[i].Err)
		}
		batch = batch[n:]
	}
}

func fail(batch []driver.Renewal, err error) {
	for i := range batch {
		batch[i].Err = err
	}
}

// extend renews some grants, with one question for all.
func (b *Backend) extend(ctx context.Context, batch []driver.Renewal, start time.Time) {
	entries := make([]*entry, len(batch))
	ops := make([]clientv3.Op, len(batch))
	pause := time.Second
	b.mu.Lock()
	now := time.Now()
	for i := range batch {
		l := &batch[i].Lease
		batch[i].Err = nil
		pause = min(pause, l.TTL/12)
		e := b.entries[id{l.Key, l.Owner}]
		if e == nil || e.rev != l.Token || !e.granted {
			ops[i] = clientv3.OpGet(lockBase(b.opts.Prefix, l.Key), clientv3.WithRange(lockEnd(b.opts.Prefix, l.Key)), byCreation)
			continue
		}
		entries[i] = e
		ops[i] = clientv3.OpGet(e.name, clientv3.WithKeysOnly())
		if len(e.drift) > 0 {
			ops[i] = clientv3.OpGet(e.name) // with its lease
		}
		if e.session != nil && e.session.age(now) > e.session.ttl/10 {
			b.renew(e.session)
		}
	}
	b.mu.Unlock()
	resp, err := hedged(ctx, len(b.client.Endpoints()), pause, func(ctx context.Context) (*clientv3.TxnResponse, error) {
		return b.client.Txn(ctx).Then(ops...).Commit()
	}, nil)
	if n := len(batch) / 2; n > 0 && tooMany(err) {
		b.extend(ctx, batch[:n], start)
		b.extend(ctx, batch[n:], start)
		return
	}
	if err != nil {
		fail(batch, classify(ctx, err, b.opts.Prefix))
		return
	}

	var lost, moving []int
	b.mu.Lock()
	for i := range batch {
		l := &batch[i].Lease
		kvs := resp.Responses[i].GetResponseRange().Kvs
		if entries[i] == nil {
			if resp.Header.Revision < b.removed {
				batch[i].Err = errOvertaken // the ticket may have been deleted since
				continue
			}
			entries[i] = b.adopt(l, ticketsAmong(b.opts.Prefix, kvs))
			if entries[i] == nil {
				batch[i].Err = lostError(l, len(kvs) > 0)
				continue
			}
		} else if len(kvs) == 0 || kvs[0].CreateRevision != l.Token {
			lost = append(lost, i)
			continue
		}
		e := entries[i]
		if kvs[0].Lease != 0 {
			b.seen(e, kvs[0])
		}
		switch {
		case e.rev != l.Token:
			lost = append(lost, i)
		case !e.lasts(l.TTL):
			e.ttl = l.TTL
			moving = append(moving, i)
		default:
			l.TTL, l.Age = e.term(start)
		}
	}
	b.mu.Unlock()
	b.explain(ctx, batch, entries, lost)
	for len(moving) > 0 {
		n := min(len(moving), maxMoves)
		b.extendMoved(ctx, batch, entries, moving[:n], start)
		moving = moving[n:]
	}
}

// adopt makes an entry for a grant that this backend has not made, or does not
// know to be granted. The mutex is held.
func (b *Backend) adopt(l *driver.Lease, list []ticket) *entry {
	for _, t := range list[:holders(list)] {
		if t.owner != l.Owner || t.rev != l.Token || b.isDoomed(&t) {
			continue
		}
		e := b.entries[id{l.Key, l.Owner}]
		if e == nil || e.mode != t.mode || e.limit != t.limit {
			if e != nil {
				b.forget(e)
			}
			e = &entry{id: id{l.Key, l.Owner}, mode: t.mode, limit: t.limit, ttl: l.TTL, made: t.made}
			b.entries[e.id] = e
		}
		b.find(e, &t)
		e.granted = true
		return e
	}
	return nil
}

// explain finds out whether somebody else has the locks that are gone.
func (b *Backend) explain(ctx context.Context, batch []driver.Renewal, entries []*entry, lost []int) {
	if len(lost) == 0 {
		return
	}
	ops := make([]clientv3.Op, len(lost))
	for n, i := range lost {
		ops[n] = b.anybody(batch[i].Lease.Key)
	}
	resp, err := b.client.Txn(ctx).Then(ops...).Commit()
	b.mu.Lock()
	defer b.mu.Unlock()
	for n, i := range lost {
		l := &batch[i].Lease
		batch[i].Err = lostError(l, err == nil && len(resp.Responses[n].GetResponseRange().Kvs) > 0)
		if e := entries[i]; e.rev == l.Token {
			b.forget(e)
		}
	}
}

// extendMoved puts grants on leases with a longer TTL, or on ones that are
// renewed, in one step for each lease.
func (b *Backend) extendMoved(ctx context.Context, batch []driver.Renewal, entries []*entry, moving []int, start time.Time) {
	sessions := make(map[int64]*session)
	var sent []int
	var moves []move
	for _, i := range moving {
		b.mu.Lock()
		from := entries[i].session
		b.mu.Unlock()
		want := max(class(batch[i].Lease.TTL), b.classOf(from))
		s := sessions[want]
		if s == nil {
			var err error
			if s, err = b.session(ctx, want); err != nil {
				batch[i].Err = err
				continue
			}
			sessions[want] = s
		}
		b.mu.Lock()
		m, ok := b.newMove(entries[i], batch[i].Lease.Token, from, s)
		age := s.age(start)
		b.mu.Unlock()
		if !ok {
			batch[i].Err = errOvertaken
			continue
		}
		batch[i].Lease.TTL, batch[i].Lease.Age = s.ttl, age
		sent, moves = append(sent, i), append(moves, m)
	}
	if len(moves) > 0 {
		b.moveAll(ctx, batch, sent, moves)
	}
}

// moveAll carries out moves of some grants of a batch, in one step.
func (b *Backend) moveAll(ctx context.Context, batch []driver.Renewal, sent []int, moves []move) {
	ops := make([]clientv3.Op, len(moves))
	for i, m := range moves {
		ops[i] = clientv3.OpTxn(m.conds, m.then, m.otherwise())
	}
	resp, rev, err := b.txn(ctx, nil, ops, nil)
	if n := len(moves) / 2; n > 0 && tooMany(err) {
		b.moveAll(ctx, batch, sent[:n], moves[:n])
		b.moveAll(ctx, batch, sent[n:], moves[n:])
		return
	}
	if err != nil {
		err = b.moveFailed(ctx, err, moves...)
		for _, i := range sent {
			batch[i].Err = err
		}
		return
	}
	for n, i := range sent {
		l := &batch[i].Lease
		switch done, there := b.moved(moves[n], resp.Responses[n].GetResponseTxn(), rev); {
		case done:
			batch[i].Err = nil
		case there:
			batch[i].Err = errOvertaken
		default:
			batch[i].Err = lostError(l, false)
		}
	}
}
