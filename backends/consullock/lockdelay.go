package consullock

import (
	"strings"

	"github.com/hashicorp/consul/api"

	"github.com/go-dlm/dlm/driver"
)

// delayed reports whether e must lock the delay key before it is granted. The
// mutex is held.
func (e *entry) delayed() bool {
	return e.session != nil && e.session.lockDelay > 0 && e.mode == driver.Exclusive && e.limit == 1
}

// claimOps lock the key that Consul keeps from others for some time after the
// session has ended. Who holds the lock may take it from whoever forgot it.
func (b *Backend) claimOps(e *entry, s *session) []*api.KVTxnOp {
	name := lockBase(b.opts.Prefix, e.key) + delayName
	return []*api.KVTxnOp{{Verb: api.KVDelete, Key: name}, {Verb: api.KVLock, Key: name, Session: s.id}}
}

// claim locks the delay key, and returns false while a lock-delay is in force.
// It must not share a transaction with the ticket: Consul checks lock-delay before
// it commits, so it would miss a session that is invalidated in between.
func (a *acquisition) claim(s *session) (claimed, again bool, err error) {
	b, e := a.b, a.e
	b.mu.Lock()
	create := e.create
	e.claimSent, e.first = true, false // a retry must read the ticket again
	ops := []*api.KVTxnOp{{Verb: api.KVCheckIndex, Key: e.name, Index: e.mod}}
	b.mu.Unlock()
	_, no, err := b.txn(a.ctx, append(ops, b.claimOps(e, s)...))
	switch {
	case err != nil:
		return false, false, unconfirmed(a.ctx, err)
	case no != nil && strings.Contains(no.says, lockDelayed):
		return false, false, nil
	case no != nil && no.op == 0:
		return false, true, nil
	case no != nil:
		return false, true, b.fenced(a.ctx, s)
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	e.claimed = e.create == create
	return true, false, nil
}
