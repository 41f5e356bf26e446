package etcdlock

import (
	"context"
	"slices"
	"strconv"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/sessionpool"
	"github.com/go-dlm/dlm/internal/backend/storeerr"
)

// A session is a lease that the tickets of one TTL class share.
type (
	session     = sessionpool.Session[leaseState, *entry]
	sessionInfo = sessionpool.Info[leaseState]
)

type leaseState struct {
	id   clientv3.LeaseID
	idle chan *keepAliveStream // holds the open stream between renewals
}

const createHedgeDelay = 500 * time.Millisecond

var classSteps = []time.Duration{24 * time.Hour, time.Hour, 10 * time.Minute, time.Minute, 10 * time.Second, 5 * time.Second}

// class rounds a TTL up to whole seconds, and a long one by up to a tenth.
func class(ttl time.Duration) time.Duration { return sessionpool.Class(ttl, 12, classSteps) }

func sessionID(lease clientv3.LeaseID) string { return strconv.FormatUint(uint64(lease), 16) }

func (b *Backend) newSessionPool() *sessionpool.Pool[leaseState, *entry] {
	return sessionpool.New(sessionpool.Config[leaseState, *entry]{
		Package: pkg, Mutex: &b.mu, Tasks: b.tasks,
		Create: b.createSession, Renew: b.renewSession, Destroy: b.destroySession,
		RenewPause: func(ttl time.Duration) time.Duration { return b.hedgeDelay(min(ttl/12, time.Second)) },
		Started: func(s *session) {
			for _, l := range b.listeners {
				l.watchSession(s)
			}
		},
		Lost: b.sessionLost,
	})
}

// destroySession revokes a lease, unless it ended with tickets. Such a lease may
// still exist, and its holders may not know of the loss before their deadlines.
func (b *Backend) destroySession(ctx context.Context, id string) {
	lease, _ := strconv.ParseUint(id, 16, 64) // from sessionID
	b.mu.Lock()
	hadTickets := slices.Contains(b.lostLeases, clientv3.LeaseID(lease))
	b.mu.Unlock()
	if !hadTickets {
		_, _ = b.leases.LeaseRevoke(ctx, &pb.LeaseRevokeRequest{ID: int64(lease)}, waitForReady)
	}
}

const maxLostLeases = 256

// sessionLost reports a ticket as lost. etcd may delete it only some time after
// its lease has expired, so the lease is remembered. The mutex is held.
func (b *Backend) sessionLost(e *entry) {
	if s := e.lease.Session(); s != nil && s.Ended() && !slices.Contains(b.lostLeases, s.Data.id) {
		b.lostLeases = append(b.lostLeases[max(len(b.lostLeases)+1-maxLostLeases, 0):], s.Data.id)
	}
	b.lose(e, driver.ReasonSession)
}

// createSession hedges both steps. A surplus lease has no keys and expires, and a
// second put only advances the guard.
func (b *Backend) createSession(ctx context.Context, class time.Duration) (sessionInfo, error) {
	info, err := tryEndpoints(ctx, b.endpoints(), b.hedgeDelay(createHedgeDelay), func(ctx context.Context) (sessionInfo, error) {
		return b.grantLease(ctx, class)
	})
	if err == nil {
		var r result
		r, err = b.commitHedged(ctx, createHedgeDelay, putGuard(info.GuardKey, info.Data.id))
		info.Guard = r.rev
	}
	return info, b.classify(ctx, err)
}

func (b *Backend) grantLease(ctx context.Context, class time.Duration) (sessionInfo, error) {
	if err := b.checkVersion(ctx); err != nil {
		return sessionInfo{}, err
	}
	sent := time.Now()
	lease, err := b.leases.LeaseGrant(ctx, &pb.LeaseGrantRequest{TTL: int64(class / time.Second)}, waitForReady)
	if err != nil {
		return sessionInfo{}, err
	}
	id := clientv3.LeaseID(lease.ID)
	return sessionInfo{
		ID: sessionID(id), TTL: time.Duration(lease.TTL) * time.Second, Created: sent,
		GuardKey: b.opts.Prefix + sessionSection + sessionID(id),
		Data:     leaseState{id: id, idle: make(chan *keepAliveStream, 1)},
	}, nil
}

func putGuard(key string, lease clientv3.LeaseID) clientv3.Op {
	return clientv3.OpPut(key, formatVersion, clientv3.WithLease(lease))
}

// guarded makes a transaction fail if a session's guard key has changed. The
// results of a failed transaction then end with the guard keys.
func (b *Backend) guarded(t txn, sessions []*session) txn {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, s := range sessions {
		t.guards = append(t.guards, guard{s.GuardKey, s.Guard})
		t.otherwise = append(t.otherwise, clientv3.OpGet(s.GuardKey))
	}
	return t
}

// followGuards lets a queued transaction use the guards of the time when it is sent.
// Otherwise the purge after one timeout would make every queued acquisition fail.
// A caller that has left may have been purged already, so it keeps its old guards.
func (b *Backend) followGuards(caller context.Context, t txn, sessions []*session) txn {
	guards := t.guards
	t.latestGuards = func() []guard {
		b.mu.Lock()
		defer b.mu.Unlock()
		if caller.Err() != nil {
			return guards
		}
		latest := make([]guard, len(sessions))
		for i, s := range sessions {
			latest[i] = guard{s.GuardKey, s.Guard}
		}
		return latest
	}
	return t
}

// observeGuards takes the guard keys from the end of a result.
func (b *Backend) observeGuards(r result, sessions []*session) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for i, s := range sessions {
		if kvs := r.kvs(len(r.responses) - len(sessions) + i); len(kvs) > 0 {
			s.ObserveGuard(kvs[0].ModRevision)
		} else {
			b.sessions.End(s)
		}
	}
}

// refreshGuards finds out which session has ended, after a request was refused
// for that reason. It returns errConflict unless the read fails.
func (b *Backend) refreshGuards(ctx context.Context, sessions []*session) error {
	r, err := b.commit(ctx, txn{then: b.guarded(txn{}, sessions).otherwise})
	if err != nil {
		return storeerr.NotApplied(b.classify(ctx, err))
	}
	b.observeGuards(r, sessions)
	return errConflict
}
