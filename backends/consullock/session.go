package consullock

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/go-dlm/dlm/internal/backend/sessionpool"
)

type (
	session     = sessionpool.Session[sessionData, *entry]
	sessionInfo = sessionpool.Info[sessionData]
)

type sessionData struct {
	onAgentNode bool // the token cannot use sessionNode
	lockDelay   time.Duration
	granted     chan struct{} // wakes watchSession

	// Only for a session on the agent's node.
	deadline *deadlineKey
	retired  bool // the token can use sessionNode now; guarded by Backend.mu
}

// maxSession is the longest TTL that Consul grants.
const maxSession = 24 * time.Hour

var classSteps = []time.Duration{
	4 * time.Hour, time.Hour, 30 * time.Minute, 10 * time.Minute, 5 * time.Minute, 2 * time.Minute, time.Minute,
	30 * time.Second, 10 * time.Second, 5 * time.Second, 2 * time.Second,
}

// class returns the TTL of the session that locks with this TTL share.
func class(ttl, least time.Duration) time.Duration {
	return min(sessionpool.Class(max(ttl, least), 4, classSteps), maxSession)
}

// suits reports whether a lock with this TTL can stay on s. The caller holds the mutex.
func suits(s *session, ttl time.Duration) bool {
	return s.Lasts(min(ttl, maxSession)) && !s.Data.retired
}

// leaseAge returns the part of ttl, counted from start, that a ticket on s is not
// certain to last. The caller holds the mutex.
func leaseAge(s *session, start time.Time, ttl time.Duration) time.Duration {
	limit := maxSession
	if s.Data.onAgentNode {
		limit = s.Data.lockDelay // the session can end at any time
	}
	// Package dlm also subtracts a hundredth of the whole TTL for clock drift. The part
	// beyond the limit is never timed, so its share is discounted. Otherwise a TTL of a
	// hundred times the limit would leave no lease at all.
	return max(ttl-min(s.Remaining(start), limit), 0) - max(ttl-limit, 0)/100
}

func (b *Backend) newPool() *sessionpool.Pool[sessionData, *entry] {
	return sessionpool.New(sessionpool.Config[sessionData, *entry]{
		Package: pkg, Mutex: &b.mu, Tasks: b.tasks,
		Create: b.createSession, Renew: b.renewSession, Destroy: b.destroySession,
		RenewPause: func(ttl time.Duration) time.Duration { return max(min(ttl/6, 4*time.Second), 250*time.Millisecond) },
		Started:    b.sessionStarted, Lost: (*entry).reconcile,
	})
}

func (b *Backend) sessionStarted(s *session) {
	b.tasks.Go(func() { b.watchSession(s) })
	if s.Data.onAgentNode {
		b.tasks.Go(func() { b.leaveAgentNode(s) })
	}
}

// session returns the session for locks with this TTL.
func (b *Backend) session(ctx context.Context, ttl time.Duration) (*session, error) {
	s, err := b.sessions.Get(ctx, class(ttl, b.opts.MinSessionTTL))
	if err == nil {
		b.warnOfAgentNode(s)
	}
	return s, err
}

// createSession creates a session and its guard key. The caller must destroy a
// session that is returned with an error.
func (b *Backend) createSession(ctx context.Context, ttl time.Duration) (sessionInfo, error) {
	if err := b.identifyAgent(ctx); err != nil {
		return sessionInfo{}, err
	}
	s := sessionInfo{TTL: ttl, Created: time.Now(), Data: sessionData{granted: make(chan struct{}, 1)}}
	if err := b.createOnNode(ctx, &s); err != nil {
		return s, err
	}
	s.GuardKey = b.opts.Prefix + sessionSection + s.ID
	switch out, err := b.commit(ctx, write{ops: []api.KVTxnOp{{Verb: api.KVLock, Key: s.GuardKey, Session: s.ID, Value: nonce()}}, urgent: true}); {
	case err != nil:
		return s, err
	case out.conflict != "":
		return s, fmt.Errorf("consullock: creating the session key: %s", out.conflict)
	case len(out.kvs) == 0:
		return s, b.hiddenKeys()
	default:
		s.Guard = int64(out.kvs[0].ModifyIndex)
		return s, b.compareAgents(ctx, &s)
	}
}

// destroySession may fail, because the session also expires by itself.
func (b *Backend) destroySession(ctx context.Context, id string) {
	_ = b.call(ctx, b.slots, func(ctx context.Context) error {
		_, err := b.client.Session().Destroy(id, writeOptions(ctx))
		if err == nil && b.usedAgentNode.Load() {
			_, err = b.client.KV().DeleteTree(b.opts.Prefix+sessionSection+id, writeOptions(ctx))
		}
		return err
	})
}

func (b *Backend) renewSession(ctx context.Context, s *session) (time.Time, error) {
	sent := time.Now()
	return sent, b.call(ctx, b.renewalSlots, func(ctx context.Context) error {
		// The client's Renew method drops the body of an error, which names its cause.
		var renewed []api.SessionEntry
		_, err := b.client.Raw().Write("/v1/session/renew/"+s.ID, nil, &renewed, writeOptions(ctx))
		status, _ := errors.AsType[api.StatusError](err)
		if err == nil && len(renewed) > 0 && renewed[0].ID == s.ID || err != nil && status.Code != http.StatusNotFound {
			return err
		}
		// A new leader responds before it knows all sessions.
		found, meta, err := b.client.Session().Info(s.ID, consistent(ctx))
		if found != nil {
			return errors.New("the leader did not know the session yet")
		}
		return cmp.Or(fromConsul(meta, err), sessionpool.ErrGone)
	})
}

// rewriteGuard makes the writes on a session that are still in transit fail. It also
// restores a guard key that was deleted, and ends a session that is gone.
func (b *Backend) rewriteGuard(ctx context.Context, s *session) error {
	out, err := b.commit(ctx, write{ops: []api.KVTxnOp{{Verb: api.KVLock, Key: s.GuardKey, Session: s.ID, Value: nonce()}}})
	b.mu.Lock()
	defer b.mu.Unlock()
	switch {
	case err != nil:
	case out.conflict != "":
		b.sessions.End(s)
	case len(out.kvs) == 0:
		return b.hiddenKeys()
	default:
		s.ObserveGuard(int64(out.kvs[0].ModifyIndex))
	}
	return err
}

// readGuard finds out why a write failed its guard.
func (b *Backend) readGuard(ctx context.Context, s *session) error {
	var kv *api.KVPair
	err := b.call(ctx, b.slots, func(ctx context.Context) error {
		pair, meta, err := b.client.KV().Get(s.GuardKey, consistent(ctx))
		kv = pair
		return fromConsul(meta, err)
	})
	if err != nil {
		return err
	}
	if kv == nil || kv.Session != s.ID {
		return b.rewriteGuard(ctx, s) // ending a live session would free its locks early
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	s.ObserveGuard(int64(kv.ModifyIndex))
	return nil
}
