package consullock

import (
	"context"
	"fmt"

	"github.com/hashicorp/consul/api"
)

// move puts a ticket on a session that does for its TTL; it keeps its create index.
// It returns false if the ticket is gone.
func (b *Backend) move(ctx context.Context, e *entry, create uint64) (bool, error) {
	b.mu.Lock()
	var own ticket
	if e.create == create && e.session != nil {
		own = ticket{name: e.name, create: create, mod: e.mod, session: e.session.id}
	}
	b.mu.Unlock()
	for range maxLooks {
		if own.name == "" {
			st, err := b.read(ctx, e.key)
			if err != nil {
				return false, err
			}
			i := find(st.list, e.owner)
			there := i >= 0 && st.list[i].create == create
			b.mu.Lock()
			switch {
			case e.create != create:
			case there:
				b.found(e, &st.list[i])
			default:
				b.drop(e)
			}
			b.mu.Unlock()
			if !there {
				return false, nil
			}
			own = st.list[i]
		}
		b.mu.Lock()
		there, ttl, done := e.create == create, e.ttl, good(e.session, e.ttl)
		b.mu.Unlock()
		if !there || done {
			return there, nil // it may have been moved by another call, for a longer TTL
		}
		s, err := b.session(ctx, class(ttl, b.opts.MinSessionTTL))
		if err != nil {
			return false, err
		}
		if own.session == s.id {
			continue // it has been renewed meanwhile
		}
		put := b.putOp(e, own.name, s)
		free := *put
		free.Verb, free.Session = api.KVUnlock, own.session
		ops := []*api.KVTxnOp{b.fence(s), {Verb: api.KVCheckIndex, Key: own.name, Index: own.mod}, &free, put}
		b.mu.Lock()
		if e.claimed {
			ops = append(ops, b.claimOps(e, s)...)
		}
		_, unsure := e.unsure[s]
		e.doubt(s) // the session that it leaves may end before there is an answer
		b.mu.Unlock()
		results, no, err := b.txn(ctx, ops)
		kvs := pairs(results, own.name)
		b.mu.Lock()
		if len(kvs) > 0 && e.create == create {
			b.found(e, &ticket{name: e.name, create: create, mod: kvs[len(kvs)-1].ModifyIndex, session: s.id})
		}
		if !unsure && (err == nil || certain(err)) {
			delete(e.unsure, s)
		}
		moved := e.session == s
		b.mu.Unlock()
		if err == nil && no != nil && no.op != 1 {
			err = b.fenced(ctx, s)
		}
		if err != nil || moved {
			return moved, err
		}
		own = ticket{}
	}
	return false, fmt.Errorf("consullock: key %q kept changing during the request", e.key)
}
