package keeper

import (
	"context"
	"encoding/json"
	"errors"
	"maps"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/cmd/dlm/internal/display"
	"github.com/go-dlm/dlm/internal/backend/task"
)

const (
	// retryPause is the time between two attempts to renew for a client, or to accept one.
	retryPause = 250 * time.Millisecond
	// writeTimeout keeps a suspended client from blocking the keeper.
	writeTimeout = time.Second
)

// Lock is one lock, or several that end together. Its manager renews it.
type Lock interface {
	Deadline() time.Time
	Done() <-chan struct{}
	Err() error
	Extend(ctx context.Context, ttl time.Duration) error
	Release(ctx context.Context) error
}

// Config describes the lock that [Serve] keeps.
type Config struct {
	Lock Lock
	TTL  time.Duration
	// Renewed receives after each renewal.
	Renewed <-chan struct{}
	// Release releases the lock, within a limited time.
	Release func() error
}

// server is the state of [Serve].
type server struct {
	Config
	end      context.CancelCauseFunc // begins to end the hold
	over     context.Context         // is canceled when result is set
	result   report                  // of the release
	detached chan struct{}           // receives when a client has left attached

	mu       sync.Mutex // guards the rest
	attached map[*peer]bool
	ending   error // once it is set, only attached clients can rely on the lock
	revoked  bool  // nobody can rely on the lock
}

// Serve keeps the lock until a client releases it, it is lost or ctx ends. Attached clients
// are told ctx's cause. Serve returns the result of the release, and closes the listener.
func Serve(ctx context.Context, listener net.Listener, config Config) error {
	ctx, end := context.WithCancelCause(ctx)
	defer end(nil)
	over, finish := context.WithCancel(context.Background())
	s := &server{Config: config, end: end, over: over, detached: make(chan struct{}, 1), attached: map[*peer]bool{}}
	var peers sync.WaitGroup
	peers.Go(func() { s.accept(listener, &peers) })

	s.stopCommands(s.hold(ctx))
	err := s.Release()
	if errors.Is(err, dlm.ErrLost) {
		s.result = endedBy(err)
	} else if err != nil {
		s.result.Unreleased = display.PlainError(err)
	}
	finish()
	_ = listener.Close() // nothing is buffered
	peers.Wait()
	return err
}

// hold reports renewals until the hold is to end, and returns why.
func (s *server) hold(ctx context.Context) error {
	for {
		select {
		case <-s.Renewed:
			s.broadcast("")
		case <-s.Lock.Done():
			return s.Lock.Err()
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// stopCommands returns when no command runs under the lock any more. Commands get two thirds
// of a TTL to end by themselves, so that the lock is free within a TTL.
func (s *server) stopCommands(cause error) {
	s.mu.Lock()
	s.ending = cause
	s.mu.Unlock()
	s.broadcast(cause.Error())
	s.awaitDetached(time.Now().Add(s.TTL/3*2), s.Lock.Done())

	s.mu.Lock()
	s.revoked = true
	s.mu.Unlock()
	s.broadcast("")
	// If a client is suspended, its supervisor kills the command before the last deadline that it knows.
	s.awaitDetached(s.Lock.Deadline(), nil)
}

// awaitDetached reports renewals until no client is attached, the limit passes or lost is closed.
func (s *server) awaitDetached(limit time.Time, lost <-chan struct{}) {
	timeout := time.After(time.Until(limit))
	for len(s.attachedPeers()) > 0 {
		select {
		case <-s.detached:
		case <-s.Renewed:
			s.broadcast("")
		case <-lost:
			return
		case <-timeout:
			return
		}
	}
}

func (s *server) attachedPeers() []*peer {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Collect(maps.Keys(s.attached))
}

// broadcast sends the lock's state to the attached clients, with a reason to stop if there is one.
func (s *server) broadcast(stop string) {
	for _, p := range s.attachedPeers() {
		r := s.state(p)
		r.Stop = stop
		p.send(r)
	}
}

// state returns how long a client can rely on the lock.
func (s *server) state(p *peer) report {
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.Lock.Err(); errors.Is(err, dlm.ErrLost) {
		return endedBy(err)
	}
	if s.revoked || s.ending != nil && !s.attached[p] {
		return endedBy(s.ending)
	}
	return report{Deadline: s.Lock.Deadline().Sub(p.accepted)}
}

// peer is the connection to one client.
type peer struct {
	conn     net.Conn
	accepted time.Time
}

// send ignores errors: a client that gets no reports stops its command by itself.
func (p *peer) send(r report) {
	_ = p.conn.SetWriteDeadline(time.Now().Add(writeTimeout))
	_ = json.NewEncoder(p.conn).Encode(r)
}

func (s *server) accept(listener net.Listener, peers *sync.WaitGroup) {
	for {
		conn, err := listener.Accept()
		if err == nil {
			peers.Go(func() { s.serve(&peer{conn, time.Now()}) })
		} else if task.Sleep(s.over, retryPause) != nil {
			return
		}
	}
}

// serve handles the requests of one client.
func (s *server) serve(p *peer) {
	defer p.conn.Close()
	defer s.detach(p)
	stop := context.AfterFunc(s.over, func() { _ = p.conn.SetReadDeadline(time.Now()) })
	defer stop()
	for decoder := json.NewDecoder(p.conn); ; {
		var req request
		if decoder.Decode(&req) != nil {
			return
		}
		var reply report
		switch req {
		case requestAttach:
			s.attach(p)
			reply = s.renew(p)
		case requestRenew:
			reply = s.renew(p)
		case requestRelease:
			s.end(errors.New("dlm release was called"))
			<-s.over.Done()
			reply = s.result
		default:
			return
		}
		reply.Reply = true
		p.send(reply)
	}
}

// renew returns when the store has confirmed the lock, or the lock has ended.
func (s *server) renew(p *peer) report {
	for s.Lock.Extend(s.over, s.TTL) != nil && s.state(p).err() == nil {
		_ = task.Sleep(s.over, retryPause) // the state then says that the lock has ended
	}
	return s.state(p)
}

func (s *server) attach(p *peer) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.ending == nil {
		s.attached[p] = true
	}
}

func (s *server) detach(p *peer) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.attached, p)
	task.Signal(s.detached)
}
