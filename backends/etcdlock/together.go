package etcdlock

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/go-dlm/dlm/driver"
)

var errTooMany = fmt.Errorf("%w: etcdlock: too many keys for one transaction", errors.ErrUnsupported)

// together is one call of [Backend.AcquireAll].
type together struct {
	b     *Backend
	ctx   context.Context
	parts []*part // one for each lock
}

// part is what together knows of one lock.
type part struct {
	acquisition
	s     *session // for the ticket that is to be made
	rev   int64    // the ticket that the owner has as far as is known, or 0
	holds bool     // the lock by that ticket
	first int64    // his ticket, when it was seen to be the first
	made  int64    // the ticket that this call has made
}

// AcquireAll implements [driver.MultiAcquirer], in one transaction, for as many locks as
// fit in one.
func (b *Backend) AcquireAll(ctx context.Context, reqs []driver.Request) (_ []driver.Lease, err error) {
	defer func() { err = b.diagnose(err) }()
	if err := b.enter(ctx); err != nil {
		return nil, err
	}
	t := together{b: b, ctx: ctx}
	start := time.Now()
	for i := range reqs {
		t.parts = append(t.parts, &part{acquisition: acquisition{b: b, ctx: ctx, req: &reqs[i], start: start}})
	}
	for n := range maxLooks {
		if n > 5 {
			pause(ctx, rand.N(time.Duration(min(n, 20))*time.Millisecond))
		}
		leases, again, err := t.look()
		if !again {
			t.leave(err)
			return leases, err
		}
	}
	err = fmt.Errorf("%w: etcdlock: too many concurrent changes to the %d keys", driver.ErrNotApplied, len(reqs))
	t.leave(err)
	return nil, err
}

// leave gives up what a call that has failed has made, and forgets what nothing is left of.
func (t *together) leave(err error) {
	for _, p := range t.parts {
		t.b.mu.Lock()
		if err != nil && p.made != 0 && p.e.rev == p.made {
			t.b.doom(p.e.name, p.made)
			t.b.forget(p.e)
		}
		t.b.mu.Unlock()
		p.leave(err)
	}
}

// look asks the store once. It says whether to look again.
func (t *together) look() ([]driver.Lease, bool, error) {
	b := t.b
	sessions := make(map[int64]*session) // by class
	for _, p := range t.parts {
		var err error
		if p.rev, err = p.enter(); err != nil {
			return nil, false, err
		}
		c := class(p.req.TTL)
		if sessions[c] == nil {
			if sessions[c], err = b.session(t.ctx, c); err != nil {
				return nil, false, err
			}
		}
		p.s = sessions[c]
	}
	all, fenced := t.transaction(sessions)
	if len(t.parts)+len(fenced) > maxOps {
		return nil, false, errTooMany
	}
	resp, rev, err := b.commit(t.ctx, all)
	switch {
	case tooMany(err):
		return nil, false, errTooMany
	case err != nil && gone(err):
		b.endDead(t.ctx, fenced...)
		return nil, true, nil
	case err != nil:
		return nil, false, t.failed(err)
	case !resp.Succeeded:
		for i, s := range fenced {
			b.refence(s, resp.Responses[len(t.parts)+i].GetResponseRange().Kvs)
		}
		for i, p := range t.parts {
			if err := p.blocked(resp.Responses[i].GetResponseRange().Kvs, rev); err != nil {
				return nil, false, err
			}
		}
		return nil, true, nil
	}
	again := false
	for _, p := range t.parts {
		if p.holds {
			continue
		}
		if p.rev = rev; p.exists(rev, p.s) {
			p.made, p.first = rev, rev
		} else {
			again = true
		}
	}
	if again {
		return nil, true, nil
	}
	leases := make([]driver.Lease, len(t.parts))
	for i, p := range t.parts {
		if leases[i], again, err = p.confirm(p.rev); again || err != nil {
			return nil, again, err
		}
	}
	return leases, false, nil
}

// transaction makes the tickets that are missing if nobody has any of the locks, but for
// those that the owners have. Otherwise it tells the first ticket of each, and the fences
// of the leases that it returns.
func (t *together) transaction(sessions map[int64]*session) (all condition, fenced []*session) {
	b := t.b
	prefix := b.opts.Prefix
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, s := range sessions {
		fenced, all.fences = append(fenced, s), append(all.fences, fence{s.name, s.fence})
	}
	for _, p := range t.parts {
		if p.holds = p.rev != 0 && (p.e.granted || p.rev == p.first); p.holds {
			all.conds = append(all.conds, created(p.name, p.rev)...)
			continue
		}
		all.conds = append(all.conds, empty(lockBase(prefix, p.req.Key), lockEnd(prefix, p.req.Key)))
		data := value{p.req.Owner, p.req.TTL, p.e.made}.String()
		all.then = append(all.then, clientv3.OpPut(p.name, data, clientv3.WithLease(p.s.id)))
	}
	all.otherwise = func() (list []clientv3.Op) {
		for _, p := range t.parts {
			base := lockBase(prefix, p.req.Key)
			list = append(list, clientv3.OpGet(base, clientv3.WithRange(lockEnd(prefix, p.req.Key)), byCreation, clientv3.WithLimit(1)))
		}
		for _, f := range all.fences {
			list = append(list, clientv3.OpGet(f.name, clientv3.WithKeysOnly()))
		}
		return list
	}
	return all, fenced
}

// failed notes what a transaction that has failed may have left. What is not known of one
// ticket is not known of the call.
func (t *together) failed(cause error) error {
	err := unconfirmed(t.ctx, classify(t.ctx, cause, t.b.opts.Prefix)) // if the owners have all
	unknown := false
	for _, p := range t.parts {
		if p.holds {
			continue
		}
		if _, _, one := p.createFailed(cause, p.s); !unknown {
			err, unknown = one, !certain(one)
		}
	}
	return err
}

// blocked says why a lock cannot be had, given its first ticket at a revision, if there
// is one.
func (p *part) blocked(kvs []*mvccpb.KeyValue, rev int64) error {
	b, req := p.b, p.req
	list, err := parseTickets(b.opts.Prefix, kvs)
	if err != nil {
		return err
	}
	var first ticket
	if len(list) > 0 {
		first = list[0]
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if p.holds && p.e.rev == p.rev && first.rev != p.rev {
		b.forget(p.e) // it was deleted, or its lease has ended
	}
	switch {
	case len(list) == 0:
	case first.limit != 1:
		return &driver.LimitError{Key: req.Key, Want: 1, Have: first.limit}
	case first.owner != req.Owner:
		return &driver.HeldError{Key: req.Key, Holder: first.owner, Token: first.rev}
	case first.mode != driver.Exclusive:
		return b.otherKind(req)
	case rev >= b.removed && b.find(p.e, &first):
		p.first = first.rev
	}
	return nil
}
