package state

import (
	"slices"
	"time"

	"github.com/go-dlm/dlm/driver"
)

// findGrant returns the grant with the step's owner and token, or a LostError.
func (m *Machine) findGrant(k *keyState, op *Op) (*record, error) {
	if r := m.owners[ownerKey{k, op.Owner}]; r != nil && r.status == granted && r.id == op.Token {
		return r, nil
	}
	lost := &driver.LostError{Key: k.name, Token: op.Token, Reason: driver.ReasonGone}
	if len(k.holders) > 0 {
		lost.Reason = driver.ReasonTaken
	}
	return nil, lost
}

func (m *Machine) renew(r *record, ttl time.Duration) {
	r.ttl = ttl
	m.reschedule(r, max(r.expires, m.now+ttl))
}

func (m *Machine) extend(k *keyState, op *Op) error {
	if err := m.checkTTL(op.TTL); err != nil {
		return err
	}
	r, err := m.findGrant(k, op)
	if err == nil {
		m.renew(r, op.TTL)
	}
	return err
}

func (m *Machine) release(k *keyState, op *Op) error {
	if op.Token != 0 {
		if _, err := m.findGrant(k, op); err != nil {
			if op.Retry && m.ended.find(op.Key, op.Owner).token == op.Token {
				return nil
			}
			return err
		}
	}
	if r := m.owners[ownerKey{k, op.Owner}]; r != nil {
		m.remove(r)
	}
	m.endings++
	m.ended.add(ending{owner: digestOf(op.Key, op.Owner), number: m.endings, token: op.Token, at: m.now})
	m.serve(k, nil)
	return nil
}

func (m *Machine) downgrade(k *keyState, op *Op) error {
	r, err := m.findGrant(k, op)
	if err != nil {
		return err
	}
	if r.limit != 1 {
		return invalidf("key %q is held with limit %d, which has no shared mode", k.name, r.limit)
	}
	r.mode = driver.Shared
	m.serve(k, nil)
	return nil
}

func (m *Machine) forceRelease(k *keyState, token int64) (removed []driver.HolderInfo) {
	for _, r := range slices.Clone(k.holders) {
		if token == 0 || r.id == token {
			m.remove(r)
			removed = append(removed, m.holderInfo(r))
			lost := &driver.LostError{Key: k.name, Token: r.id, Reason: driver.ReasonGone}
			m.notify(r, driver.Event{Kind: driver.EventLost, Err: lost})
		}
	}
	m.serve(k, nil)
	return removed
}
