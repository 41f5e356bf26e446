package zklock_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/go-zookeeper/zk"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/tests/servers"
)

func TestSessionExpiredFromOutside(t *testing.T) {
	r := onSharedServer(t)
	m, tap := r.manage(longSession, nil)
	l := r.Acquire(m, "k", time.Minute)
	r.expire(tap)
	r.Lost(l, dlm.ReasonSession) // not by its deadline
	// A new session serves the next lock.
	again := r.Acquire(m, "k", time.Minute)
	if again.Token <= l.Token {
		r.Errorf("token %d follows %d", again.Token, l.Token)
	}
	if err := l.Release(r.Ctx()); !errors.Is(err, dlm.ErrLost) {
		r.Errorf("release of the lost lock: %v", err)
	}
	if n := len(r.children("k")); n != 1 {
		r.Errorf("%d nodes, want 1", n)
	}
	if err := again.Release(r.Ctx()); err != nil {
		r.Error(err)
	}
}

func TestWaiterOfAnExpiredSession(t *testing.T) {
	r := onSharedServer(t)
	a, _ := r.open(longSession)
	m, tap := r.manage(longSession, nil)
	lease := r.Granted(a, request("k", "a"))
	got := make(chan *dlm.Lock, 1)
	go func() {
		l, err := m.Acquire(context.Background(), "k", time.Minute, nil)
		if err != nil {
			r.Error(err)
		}
		got <- l
	}()
	r.Until("the waiter waits", func() bool { return len(r.children("k")) == 2 })
	old := tap.session()
	r.expire(tap)
	r.Until("the waiter waits again", func() bool { return tap.session() != old && len(r.children("k")) == 2 })
	select {
	case <-got:
		r.Fatal("the waiter was granted a key that is held")
	default:
	}
	r.Must(a.Release(r.Ctx(), lease))
	if l := <-got; l != nil && l.Token <= lease.Token {
		r.Errorf("token %d follows %d", l.Token, lease.Token)
	}
}

func TestStoppedPastItsSession(t *testing.T) { stoppedPastItsSession(onSharedServer(t), session) }

func stoppedPastItsSession(r *fixture, timeout time.Duration) {
	m, tap := r.manage(timeout, nil)
	other, _ := r.manage(longSession, nil)
	l := r.Acquire(m, "k", time.Minute)
	tap.Apply((*servers.Proxy).Blackhole)
	next := r.Acquire(other, "k", time.Minute)
	select {
	case <-l.Done():
	default:
		r.Error("another has the key, and its former holder was not told")
	}
	if next.Token <= l.Token {
		r.Errorf("token %d follows %d", next.Token, l.Token)
	}
	tap.Apply((*servers.Proxy).Resume)
	// The stopped one does no harm, and works again.
	if err := l.Release(r.Ctx()); !errors.Is(err, dlm.ErrLost) {
		r.Errorf("release of the lost lock: %v", err)
	}
	l = r.Acquire(m, "other", time.Minute)
	if err := errors.Join(l.Release(r.Ctx()), next.Release(r.Ctx())); err != nil {
		r.Error(err)
	}
}

func TestAnswerToACreateIsCutOff(t *testing.T) {
	r := onSharedServer(t)
	b, tap := r.open(longSession)
	r.Granted(b, request("warm", "a")) // the session stands
	for i, enqueue := range []bool{true, false} {
		for _, withdraw := range []bool{false, true} {
			key := fmt.Sprintf("k%d%v", i, withdraw)
			req := request(key, "owner")
			req.Enqueue = enqueue
			tap.Apply(func(p *servers.Proxy) { p.Hold(servers.Down) })
			ctx, cancel := context.WithCancel(context.Background())
			done := make(chan error, 1)
			go func() { _, err := b.Acquire(ctx, req); done <- err }()
			r.Until("the node is there", func() bool { return len(r.children(key)) == 1 })
			tap.Apply((*servers.Proxy).Reset)
			tap.Apply((*servers.Proxy).Resume)
			err := <-done
			cancel()
			if err == nil || errors.Is(err, driver.ErrNotApplied) || errors.Is(err, driver.ErrInvalid) {
				r.Errorf("%v, want an unknown outcome", err)
			}
			if !withdraw {
				lease := r.Granted(b, req)
				if n := len(r.children(key)); n != 1 {
					r.Errorf("%d nodes after a repetition, want 1", n)
				}
				if err := b.Release(r.Ctx(), lease); err != nil {
					r.Error(err)
				}
			} else if err := b.Release(r.Ctx(), driver.Lease{Key: key, Owner: "owner"}); err != nil {
				r.Error(err)
			}
			if n := len(r.children(key)); n != 0 {
				r.Errorf("%d nodes are left", n)
			}
		}
	}
}

func TestParentDeleted(t *testing.T) {
	r := onSharedServer(t)
	b, _ := r.open(longSession)
	var last int64
	for i := range 10 {
		lease := r.Granted(b, request("k", fmt.Sprint("o", i)))
		if lease.Token <= last {
			r.Fatalf("token %d follows %d", lease.Token, last)
		}
		last = lease.Token
		r.Must(b.Release(r.Ctx(), lease))
		if err := r.conn.Delete(r.root+"/k", -1); err != nil && !errors.Is(err, zk.ErrNoNode) {
			r.Fatal(err)
		}
	}
	// Parent and node go while the lock is held, and somebody else comes.
	lease := r.Granted(b, request("k", "a"))
	path := r.root + "/k/" + r.children("k")[0]
	r.Must(r.conn.Delete(path, -1))
	r.Must(r.conn.Delete(r.root+"/k", -1))
	other, _ := r.open(longSession)
	next := r.Granted(other, request("k", "b"))
	if next.Token <= lease.Token {
		r.Errorf("token %d follows %d", next.Token, lease.Token)
	}
	if err := b.Release(r.Ctx(), lease); !errors.Is(err, driver.ErrLost) {
		r.Errorf("release of a lock that was deleted: %v", err)
	}
	if len(r.children("k")) != 1 {
		r.Error("the release of a lost lock has freed another's")
	}
}

func TestOldSessionsNodeIsNotOurs(t *testing.T) {
	r := onSharedServer(t)
	b, tap := r.open(longSession)
	first := r.Granted(b, request("k", "owner"))
	name := r.children("k")[0]
	r.expire(tap)
	r.Until("its node is gone", func() bool { return len(r.children("k")) == 0 })
	// The server deletes an empty container at any time, so the loop makes a persistent parent.
	parent := r.root + "/k"
	if err := r.conn.Delete(parent, -1); err != nil && !errors.Is(err, zk.ErrNoNode) {
		r.Fatal(err)
	}
	// A node with this very owner, of a session that is not ours: once with the
	// number of the old session, once with that of the new one.
	b2, tap2 := r.open(longSession)
	r.Granted(b2, request("other", "x"))
	mine := fmt.Sprintf("x1-%016x-owner-", uint64(tap2.session()))
	for _, prefix := range []string{name[:len(name)-10], mine} {
		if _, err := r.conn.Create(parent, nil, 0, zk.WorldACL(zk.PermAll)); err != nil && !errors.Is(err, zk.ErrNodeExists) {
			r.Fatal(err)
		}
		path, err := r.conn.Create(parent+"/"+prefix, nil, zk.FlagEphemeralSequential, zk.WorldACL(zk.PermAll))
		r.Must(err)
		held := r.Refused(b2, request("k", "owner"))
		if held.Position != 1 || held.Token <= first.Token {
			r.Errorf("%+v, want the first place behind the node of another session", held)
		}
		r.Must(r.conn.Delete(path, -1))
		lease := r.Granted(b2, request("k", "owner"))
		r.Must(b2.Release(r.Ctx(), lease))
	}
}

// TestNodeOfTheSameName has a stranger make the very node that a lost lock had, when the
// lock's parent was deleted and counts anew: the late release must leave it.
func TestNodeOfTheSameName(t *testing.T) {
	r := onSharedServer(t)
	b, tap := r.open(longSession)
	lease := r.Granted(b, request("k", "owner"))
	parent := r.root + "/k"
	name := r.children("k")[0]
	r.expire(tap)
	r.Until("its node is gone", func() bool { return len(r.children("k")) == 0 })
	other, _ := r.open(longSession)
	next := r.Granted(other, request("k", "owner"))
	r.Must(other.Release(r.Ctx(), next))
	if err := r.conn.Delete(parent, -1); err != nil && !errors.Is(err, zk.ErrNoNode) {
		r.Fatal(err)
	}
	if _, err := r.conn.Create(parent, nil, 0, zk.WorldACL(zk.PermAll)); err != nil {
		r.Fatal(err)
	}
	if _, err := r.conn.Create(parent+"/"+name, nil, zk.FlagEphemeral, zk.WorldACL(zk.PermAll)); err != nil {
		r.Fatal(err)
	}
	if err := b.Release(r.Ctx(), lease); !errors.Is(err, driver.ErrLost) {
		r.Errorf("release of a lost lock: %v", err)
	}
	// Nor does a client that never knew it.
	if err := other.Release(r.Ctx(), lease); !errors.Is(err, driver.ErrLost) {
		r.Errorf("release of a lost lock by another: %v", err)
	}
	if list := r.children("k"); len(list) != 1 || list[0] != name {
		r.Errorf("%q is left, want %q", list, name)
	}
}

// TestDeletedByHand deletes the nodes of a lock that may have waited and of one that did
// not: both holders are notified without a renewal.
func TestDeletedByHand(t *testing.T) {
	r := onSharedServer(t)
	m, _ := r.manage(longSession, &dlm.LockConfig{AutoRenew: dlm.Off})
	for _, noWait := range []bool{false, true} {
		l, err := m.Acquire(r.Ctx(), "k", 15*time.Second, &dlm.AcquireOptions{NoWait: noWait})
		r.Must(err)
		r.Must(r.conn.Delete(r.root+"/k/"+r.children("k")[0], -1))
		r.Lost(l, dlm.ReasonGone)
	}
}

func TestDeadlineLiesWithinSession(t *testing.T) {
	r := onSharedServer(t)
	const timeout = 40 * time.Second
	m, _ := r.manage(timeout, nil)
	for i, ttl := range []time.Duration{8 * time.Second, 36 * time.Second, time.Minute, time.Hour, 24 * time.Hour} {
		began := time.Now()
		l := r.Acquire(m, fmt.Sprint("k", i), ttl)
		left, lasts := time.Until(l.Deadline()), l.Deadline().Sub(began)
		if least := min(ttl, timeout/3); left > min(ttl, timeout) || lasts < least-least/100-time.Millisecond {
			r.Errorf("a lock with TTL %v lasts for %v, of which %v are left, in a session of %v", ttl, lasts, left, timeout)
		}
		if err := l.Release(r.Ctx()); err != nil {
			r.Error(err)
		}
	}
}

func TestNothingIsLeft(t *testing.T) {
	r := onSharedServer(t)
	b, _ := r.open(longSession)
	for i := range 6 {
		key := fmt.Sprint("k", i)
		lease := r.Granted(b, request(key, "a"))
		if i%2 == 0 {
			r.Refused(b, request(key, "b"))
			r.Must(b.Release(r.Ctx(), driver.Lease{Key: key, Owner: "b"}))
		}
		r.Must(b.Release(r.Ctx(), lease))
	}
	r.Until("no parent is left", func() bool {
		list, _, err := r.conn.Children(r.root)
		return err == nil && len(list) == 0
	})
}

func TestLostConnection(t *testing.T) {
	r := onSharedServer(t)
	m, tap := r.manage(longSession, nil)
	other, _ := r.open(longSession)
	l := r.Acquire(m, "k", time.Minute)
	lease := r.Granted(other, request("waited", "o"))
	got := make(chan error, 1)
	go func() {
		w, err := m.Acquire(context.Background(), "waited", time.Minute, nil)
		if err == nil {
			err = w.Release(context.Background())
		}
		got <- err
	}()
	r.Until("the waiter waits", func() bool { return len(r.children("waited")) == 2 })
	id := tap.session()
	// What the waiter waits for comes while it is cut off.
	r.whileDisconnected(tap, func() { r.Must(other.Release(r.Ctx(), lease)) })
	if err := <-got; err != nil {
		r.Error(err)
	}
	if l.Err() != nil || tap.session() != id {
		r.Errorf("a short loss of the connection cost the lock: %v", l.Err())
	}
	if err := l.Release(r.Ctx()); err != nil {
		r.Error(err)
	}
}

func TestShortTTLInALongSession(t *testing.T) {
	r := onSharedServer(t)
	m, _ := r.manage(30*time.Second, &dlm.LockConfig{AutoRenew: dlm.Off})
	other, _ := r.manage(30*time.Second, nil)
	l := r.Acquire(m, "k", time.Second)
	next := r.Acquire(other, "k", time.Minute)
	if l.Err() == nil {
		r.Error("the former holder was not told")
	}
	if err := next.Release(r.Ctx()); err != nil {
		r.Error(err)
	}
}

// TestLostLockIsForgotten loses a lock with its session. Nobody comes for it, and the
// key is tidied all the same.
func TestLostLockIsForgotten(t *testing.T) {
	r := onSharedServer(t)
	b, tap := r.open(longSession)
	r.Granted(b, request("k", "lost"))
	r.expire(tap)
	r.Until("its node is gone", func() bool { return len(r.children("k")) == 0 })
	lease := r.Granted(b, request("k", "a"))
	r.Refused(b, request("k", "b"))
	r.Must(b.Release(r.Ctx(), lease))
	r.Must(b.Release(r.Ctx(), r.Granted(b, request("k", "b"))))
	r.Until("the key's node is gone", func() bool {
		ok, _, err := r.conn.Exists(r.root + "/k")
		return err == nil && !ok
	})
}
