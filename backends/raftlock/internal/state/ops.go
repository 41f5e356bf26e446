package state

import (
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/lockrules"
)

func (m *Machine) applyOp(step *lockrules.Step, op *Op) Result {
	lease := driver.Lease{Key: op.Key, Owner: op.Owner, Token: op.Token, TTL: op.TTL}
	switch op.Kind {
	case Acquire, Resize, AcquireAll:
		return m.acquire(step, op)
	case Extend:
		if err := m.checkTTL(op.TTL); err != nil {
			return Result{Err: err}
		}
		return Result{Err: step.Extend(lease)}
	case Release:
		return Result{Err: m.release(step, lease, op.Retry)}
	case Downgrade:
		return Result{Err: step.Downgrade(lease)}
	case ForceRelease:
		return Result{Removed: step.ForceRelease(op.Key, op.Token)}
	case Restore, Initialize:
		if op.Kind == Restore || m.table.LastToken == 0 {
			m.table.LastToken = max(m.table.LastToken, op.Token, 1)
			m.pausedUntil = max(m.pausedUntil, m.now+op.TTL)
		}
	case ShortenPause:
		m.pausedUntil -= max(m.pausedUntil-m.now-op.TTL, 0)
	}
	return Result{}
}

func (m *Machine) acquire(step *lockrules.Step, op *Op) Result {
	reqs := op.Requests
	if op.Kind != AcquireAll {
		reqs = []driver.Request{op.Request}
	}
	for _, req := range reqs {
		if err := m.checkTTL(req.TTL); err != nil {
			return Result{Err: err}
		}
		if m.table.Find(req.Key, req.Owner) == nil && m.ended.find(req.Key, req.Owner).number > op.After {
			return Result{EndedAt: m.endings}
		}
	}
	switch op.Kind {
	case AcquireAll:
		leases, err := step.AcquireAll(op.Requests, op.TicketLife)
		return Result{Leases: leases, Err: err}
	case Resize:
		return leaseResult(step.Resize(op.Request, op.From, op.TicketLife))
	default:
		return leaseResult(step.Acquire(op.Request, op.TicketLife))
	}
}

func leaseResult(lease driver.Lease, err error) Result {
	if err != nil {
		return Result{Err: err}
	}
	return Result{Leases: []driver.Lease{lease}}
}

func (m *Machine) release(step *lockrules.Step, lease driver.Lease, retry bool) error {
	if err := step.Release(lease); err != nil {
		if retry && m.ended.find(lease.Key, lease.Owner).token == lease.Token {
			return nil
		}
		return err
	}
	m.endings++
	m.ended.add(ending{owner: digestOf(lease.Key, lease.Owner), number: m.endings, token: lease.Token, at: m.now})
	return nil
}
