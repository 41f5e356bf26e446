package zklock

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"time"

	"github.com/go-zookeeper/zk"

	"github.com/go-dlm/dlm/driver"
)

// session is one session at the ensemble with the client's connection that
// carries it. It never comes back once it has expired: the client would start
// another one by itself and send under it what was meant for the first, so it is
// closed, and the backend opens the next one.
//
// All fields but b, slot and quit are guarded by Backend.mu.
type session struct {
	b    *Backend
	slot *slot
	conn *zk.Conn
	// events gets what handle gets too; it is closed at the very end.
	events <-chan zk.Event
	quit   chan struct{} // closed when the session is over

	shared *sharer

	id      int64
	timeout time.Duration
	up      bool
	changed chan struct{} // closed and replaced when up or fault change
	authed  bool
	fault   error // that calls need not wait for a connection
	over    bool
	lastErr error
	// downSince is when the established session lost its connection, or zero.
	downSince time.Time
	// tokenFloor is Backend.lastToken at the time the session was opened.
	tokenFloor int64

	// maintaining is set while background requests are in flight. lastProgress is
	// when they started, or when a write was last acknowledged.
	maintaining  bool
	lastProgress time.Time

	// The session was alive at the leader when it was made, or taken over by a
	// server, which was after this.
	base time.Time
	// proofs are when answered writes were sent, in order.
	proofs []time.Time

	watches map[string]*watch
	views   map[string]*view // of keys that have records
	epoch   int              // counts connections
	flights map[string]*flights

	wire     *wire // the newest connection
	dialing  hello // its first answer
	failures int   // failed attempts to connect in a row
}

// hello is what a server has answered to a connection's first request.
type hello struct {
	began   time.Time
	timeout time.Duration
	id      int64
}

// openSession starts a session in a slot. Backend.mu is held, so that no event is handled
// before the fields are set.
func (b *Backend) openSession(sl *slot) error {
	s := &session{
		b: b, quit: make(chan struct{}), changed: make(chan struct{}), timeout: b.opts.SessionTimeout,
		watches: make(map[string]*watch), views: make(map[string]*view), flights: make(map[string]*flights),
		authed: b.opts.Auth == "", slot: sl, tokenFloor: b.lastToken,
	}
	conn, events, err := zk.Connect(b.servers, b.opts.SessionTimeout,
		zk.WithLogger(silence{}), zk.WithLogInfo(false), zk.WithEventCallback(s.handle),
		zk.WithHostProvider(&rotation{over: s.quit}), zk.WithDialer(s.dial))
	if err != nil {
		return invalidf("%v", err)
	}
	s.conn, s.events = conn, events
	s.shared = newSharer(s.commit)
	sl.session = s
	return nil
}

// handle takes an event of the client, in order with its answers.
func (s *session) handle(e zk.Event) {
	b := s.b
	b.mu.Lock()
	defer b.mu.Unlock()
	if s.over {
		return
	}
	switch {
	case e.Type == zk.EventSession && e.State == zk.StateHasSession:
		s.id, s.timeout, s.base = s.dialing.id, s.dialing.timeout, s.dialing.began
		s.failures, s.lastErr, s.downSince = 0, nil, time.Time{}
		s.lastProgress = time.Now()
		for _, w := range s.watches {
			w.armed = false // the client sets them again, but not before other requests
		}
		// What has gone meanwhile is not known, so no ticket rests on what was known
		// before: it is looked up.
		s.epoch++
		clear(s.views)
		if s.authed {
			s.rise()
		} else {
			b.wg.Go(s.authenticate)
		}
	case e.Type == zk.EventSession && e.State == zk.StateDisconnected:
		s.up = false
		if s.id != 0 && s.downSince.IsZero() {
			s.downSince = time.Now()
		}
	case e.Type == zk.EventSession && e.State == zk.StateExpired:
		b.expired(s)
	case e.Type == zk.EventNodeDeleted:
		s.gone(e.Path)
	case e.Type == zk.EventNodeDataChanged:
		if w := s.watches[e.Path]; w != nil {
			w.armed = false // somebody has written into it, and the watch is used up
			b.wake(w)
		}
	}
}

// authenticate tells who we are.
func (s *session) authenticate() {
	err := s.conn.AddAuth("digest", []byte(s.b.opts.Auth))
	s.b.mu.Lock()
	defer s.b.mu.Unlock()
	switch {
	case err == nil:
		s.authed = true // the client repeats it by itself from here on
		s.rise()
	case errors.Is(err, zk.ErrAuthFailed):
		s.fault = classify(err, "")
		s.change()
	}
}

// rise lets calls begin. The mutex is held.
func (s *session) rise() {
	if s.over {
		return
	}
	s.up = true
	s.change()
	for _, l := range s.b.listeners {
		l.push(driver.Event{Kind: driver.EventUp})
	}
}

func (s *session) change() {
	close(s.changed)
	s.changed = make(chan struct{})
}

// expired ends a session with all that belongs to it, and begins the next one.
// The mutex is held.
func (b *Backend) expired(s *session) {
	b.end(s)
	for r := range s.slot.records {
		if r.s != s {
			continue
		}
		if r.held {
			b.lose(r, driver.ReasonSession)
		} else {
			if r.name != "" {
				b.push(r.manager, driver.Event{Kind: driver.EventWake, Lease: driver.Lease{Key: r.key, Owner: r.owner}})
			}
			r.clear()
		}
		b.forget(r) // nobody comes for what is lost
	}
	if s.slot.session == s && !b.ended {
		// It cannot fail, as the servers are the same.
		if err := b.openSession(s.slot); err == nil {
			s.slot.session.lastErr = s.lastErr
		}
	}
	s.change()
}

// end closes a session. The mutex is held.
func (b *Backend) end(s *session) {
	if s.over {
		return
	}
	s.over, s.up = true, false
	close(s.quit)
	if s.wire != nil && s.id == 0 {
		_ = s.wire.Close() // nothing else ends the wait for a first answer
	}
	b.wg.Go(func() {
		s.conn.Close()
		b.mu.Lock()
		w := s.wire
		b.mu.Unlock()
		if w != nil {
			_ = w.Close()
		}
		for range s.events {
			// The channel is closed when the client's goroutine ends.
		}
		s.shared.close()
	})
}

// ready waits for a session that is connected.
func (b *Backend) ready(ctx context.Context, sl *slot) (*session, error) {
	for {
		b.mu.Lock()
		if b.ended {
			b.mu.Unlock()
			return nil, driver.ErrClosed
		}
		if sl.removed {
			sl = b.primary
		}
		s := sl.session
		if s.up || s.fault != nil {
			defer b.mu.Unlock()
			return s, s.fault
		}
		changed := s.changed
		b.mu.Unlock()
		select {
		case <-changed:
		case <-b.closed:
		case <-ctx.Done():
			b.mu.Lock()
			defer b.mu.Unlock()
			return nil, fmt.Errorf("%w: zklock: %w: %w", driver.ErrNotApplied, s.outage(), ctx.Err())
		}
	}
}

// outage describes why the session has no connection. The mutex is held.
func (s *session) outage() error {
	if s.lastErr == nil {
		return &driver.UnreachableError{Err: fmt.Errorf("not connected to %s", strings.Join(s.b.servers, ", "))}
	}
	return &driver.UnreachableError{Err: fmt.Errorf("not connected: %w", s.lastErr)}
}

// withOutage adds the connection failure, if there is one, to a context's error.
func (b *Backend) withOutage(err error) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, sl := range b.slots {
		if !sl.session.up {
			return fmt.Errorf("%w: %w", sl.session.outage(), err)
		}
	}
	return err
}

// observeToken logs a warning if a new token shows that the ensemble lost data.
// It compares only with tokens from before the session, because concurrent
// calls finish in any order.
func (s *session) observeToken(token int64) {
	b := s.b
	b.mu.Lock()
	floor := s.tokenFloor
	if token <= floor {
		b.lastToken = 0
		for _, sl := range b.slots {
			sl.session.tokenFloor = 0
		}
	}
	b.lastToken = max(b.lastToken, token)
	b.mu.Unlock()
	if token <= floor {
		cmp.Or(b.opts.Logger, slog.Default()).Warn(
			"zklock: fencing tokens restarted because ZooKeeper lost data; reset the tokens stored in fenced resources",
			"token", token, "previous", floor, "root", b.root)
	}
}

// proven notes that a write that was sent at this time has been answered: the
// leader and a majority then knew the session. A read says less, as a server that
// is cut off from the leader goes on answering for a while.
func (b *Backend) proven(s *session, sent time.Time) {
	b.mu.Lock()
	defer b.mu.Unlock()
	s.lastProgress = time.Now() // a server that answers writes does not hang
	n := len(s.proofs)
	if n > 0 && !sent.After(s.proofs[n-1]) {
		return
	}
	// Those that are close together are of no use beside each other.
	if n > 1 && s.proofs[n-1].Sub(s.proofs[n-2]) < s.timeout/64 {
		s.proofs = s.proofs[:n-1]
	}
	s.proofs = append(s.proofs, sent)
	for len(s.proofs) > 1 && sent.Sub(s.proofs[0]) > s.timeout {
		s.proofs = s.proofs[1:]
	}
}

// left is for how long after a moment the session surely lasts. The mutex is
// held.
//
// The leader counts from when it last heard of the client. A server tells it once
// every half tick who has been heard, and a tick is at most half of a session's
// time-out. So when a write is answered, the leader knows of everything that we
// have sent a quarter of the time-out before: of an older write, or at least of one
// of the pings, which the client sends every third of the time-out.
func (s *session) left(from time.Time) time.Duration {
	alive := s.base
	if n := len(s.proofs); n > 0 {
		known := s.proofs[n-1].Add(-s.timeout / 4)
		if ping := known.Add(-s.timeout / 3); ping.After(alive) && ping.After(s.b.stalled) {
			alive = ping
		}
		for _, p := range s.proofs {
			if !p.After(known) && p.After(alive) {
				alive = p
			}
		}
	}
	return alive.Add(s.timeout).Sub(from)
}

// lease makes the lease of a grant whose call began at start. It lasts as long as
// its TTL or, if that is shorter, as the session surely does, which is said by
// Age. Package dlm takes off a hundredth of the TTL for clocks that differ; of
// that only the share of what is left is due. The mutex is held.
func (s *session) lease(key, owner string, mode driver.Mode, token int64, ttl time.Duration, start time.Time) driver.Lease {
	l := driver.Lease{Key: key, Owner: owner, Token: token, TTL: ttl, Mode: mode}
	if left := s.left(start); left < ttl {
		l.Age = (ttl - left) / 100 * 99
	}
	return l
}

// multi makes a transaction about a key, or together with those about others.
func (s *session) multi(key string, ops ...any) ([]zk.MultiResponse, error) {
	return s.shared.do(key, ops)
}

// commit makes a transaction. Every answer to one is a proof.
func (s *session) commit(ops []any) ([]zk.MultiResponse, error) {
	sent := time.Now()
	res, err := s.conn.Multi(ops...)
	if err == nil || refusal(err) {
		s.b.proven(s, sent)
	}
	return res, err
}

// beat makes sure that the session lives, and that this server has caught up
// with the leader: a transaction that changes nothing.
func (s *session) beat() error {
	if _, err := s.commit([]any{&zk.CheckVersionRequest{Path: s.b.root, Version: -1}}); err != nil && !errors.Is(err, zk.ErrNoNode) {
		return classify(err, s.b.root)
	}
	return nil
}

// sync makes this server catch up with the leader.
func (s *session) sync() error {
	_, err := s.conn.Sync(s.b.root)
	return classify(err, s.b.root)
}

// stat returns when and as what a node was created; false means that it is gone.
func (s *session) stat(path string) (*zk.Stat, bool, error) {
	ok, stat, err := s.conn.Exists(path)
	return stat, ok, classify(err, path)
}
