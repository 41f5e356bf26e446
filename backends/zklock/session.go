package zklock

import (
	"cmp"
	"context"
	"log/slog"
	"slices"
	"sync/atomic"
	"time"

	"github.com/go-zookeeper/zk"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/batch"
	"github.com/go-dlm/dlm/internal/backend/sharedread"
	"github.com/go-dlm/dlm/internal/backend/task"
)

// session is one ZooKeeper session with its own client. After an expiry the client
// would start another session and send queued requests in it, so the backend
// replaces both.
type session struct {
	b      *Backend
	ctx    context.Context // ends with the session
	cancel context.CancelFunc
	conn   *zk.Conn
	id     int64 // set once, before the session is connected
	sender *batch.Sender[transaction, results]
	syncs  *sharedread.Group[struct{}]
	queues *sharedread.Group[queue]
	logins *sharedread.Group[int]
	// ensemble must pass before the session creates a lock.
	ensemble *task.Setup

	keyIndex atomic.Pointer[keyIndex]

	// The rest is guarded by Backend.mu.
	tickets  map[ticketID]*ticket
	keys     map[string]*keyState
	watches  map[string]*watch // by path
	bytes    int               // reserved by tickets
	lastUsed time.Time

	life         lifetime
	socket       *socket // the latest connection
	dialFailures int     // since the session was last usable
	dialTimeouts int     // how many of the latest failures were timeouts
	dialErr      error
	connected    bool
	downSince    time.Time // when an established session lost its connection

	identities    []string // the credentials that the server has accepted
	lastLogin     time.Time
	authenticated bool
	authErr       error // of the latest refused login
	authFailed    time.Time

	maintaining  bool      // background requests are in flight
	lastProgress time.Time // when they started, or a write was last acknowledged
	tokenFloor   int64     // Backend.lastToken when the session was opened
}

// openSession starts to connect. The mutex is held, which delays the client's
// callbacks until the session is complete.
func (b *Backend) openSession() (*session, error) {
	if b.tasks.Stopped() {
		return nil, driver.ErrClosed
	}
	s := &session{
		b: b, tickets: make(map[ticketID]*ticket), keys: make(map[string]*keyState), watches: make(map[string]*watch),
		life: lifetime{timeout: b.opts.SessionTimeout}, authenticated: b.opts.Auth == "", tokenFloor: b.lastToken, lastUsed: time.Now(),
	}
	s.ctx, s.cancel = context.WithCancel(b.tasks.Context())
	conn, clientEvents, err := zk.Connect(b.servers, b.opts.SessionTimeout,
		zk.WithLogger(discardLogger{}), zk.WithLogInfo(false), zk.WithEventCallback(s.handleEvent),
		zk.WithHostProvider(&roundRobin{s: s}), zk.WithDialer(s.dial))
	if err != nil {
		s.cancel()
		return nil, pkg.Invalidf("%v", err)
	}
	s.conn, s.sender = conn, newSender(b.opts.ACL, s.commit)
	s.syncs = sharedread.New(b.tasks, func(context.Context, string) (struct{}, error) { return struct{}{}, s.sync() })
	s.queues, s.logins = sharedread.New(b.tasks, s.fetchQueue), sharedread.New(b.tasks, s.login)
	s.ensemble = task.NewSetup(b.tasks, s.compareServers)
	b.tasks.Go(func() { s.closeWhenEnded(clientEvents) })
	return s, nil
}

func (s *session) ended() bool { return s.ctx.Err() != nil }

// handleEvent runs in the client's goroutine, before it delivers later responses.
func (s *session) handleEvent(e zk.Event) {
	s.b.mu.Lock()
	defer s.b.mu.Unlock()
	switch {
	case s.ended():
	case e.Type == zk.EventNodeDeleted:
		s.nodeDeleted(e.Path)
	case e.Type == zk.EventNodeDataChanged:
		s.endWatch(e.Path)
	case e.Type != zk.EventSession:
	case e.State == zk.StateHasSession:
		s.handshakeDone()
	case e.State == zk.StateExpired:
		s.expire()
	case e.State == zk.StateDisconnected:
		s.connected = false
		if s.id != 0 && s.downSince.IsZero() {
			s.downSince = time.Now()
		}
	}
}

// handshakeDone starts to use a new connection. The mutex is held.
func (s *session) handshakeDone() {
	if s.id == 0 {
		s.id = s.socket.sessionID()
	}
	s.life.connect(s.socket.dialed, s.socket.sessionTimeout())
	s.dialErr, s.downSince, s.lastLogin, s.lastProgress = nil, time.Time{}, time.Time{}, time.Now()
	// The client restores watches, but other requests can overtake that.
	for path := range s.watches {
		s.endWatch(path)
	}
	for _, k := range s.keys {
		k.cached = queue{}
	}
	if s.authenticated {
		s.setConnected()
	} else {
		s.b.tasks.Go(s.authenticate)
	}
}

// setConnected lets calls use the session. The mutex is held.
func (s *session) setConnected() {
	s.connected, s.dialFailures, s.dialTimeouts, s.authErr = true, 0, 0, nil
	s.b.sessionsChanged()
	s.b.hub.Broadcast(driver.Event{Kind: driver.EventUp})
}

// expire ends the session and its tickets, and replaces it. The mutex is held.
func (s *session) expire() {
	s.cancel()
	for _, t := range s.tickets {
		t.reset(driver.ReasonSession)
	}
	// The same servers were accepted before, so this fails only after Close.
	if next, err := s.b.openSession(); err == nil {
		next.dialErr = s.dialErr
		s.b.sessions[slices.Index(s.b.sessions, s)] = next
	}
	s.b.sessionsChanged()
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
		for _, other := range b.sessions {
			other.tokenFloor = 0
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

// heartbeat commits a transaction without effect. It proves that the session is
// alive and brings the server up to date.
func (s *session) heartbeat() error {
	_, err := s.commit(transaction{&zk.CheckVersionRequest{Path: s.b.root, Version: anyVersion}})
	return classify(ignoreNoNode(err), s.b.root)
}

// sync brings the server up to date with the leader.
func (s *session) sync() (err error) {
	defer pkg.Recover(&err)
	_, err = s.conn.Sync(s.b.root)
	return classify(err, s.b.root)
}

// stat returns nil for a node that does not exist.
func (s *session) stat(path string) (*zk.Stat, error) {
	exists, stat, err := s.conn.Exists(path)
	if err != nil || !exists {
		return nil, classify(err, path)
	}
	return stat, nil
}
