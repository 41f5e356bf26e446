package server

import (
	"context"
	"errors"
	"net"
	"sync"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/redis/go-redis/v9/maintnotifications"
)

const (
	// A direct connection is opened after directAfter lone calls within directIdle. It is not
	// used again after a pause of directIdle, because a firewall may have dropped it.
	directAfter = 16
	directIdle  = time.Second
	// directDialTimeout limits the dial and the login.
	directDialTimeout = 5 * time.Second
)

// directSlot holds at most one direct connection. It is safe for concurrent use.
type directSlot struct {
	mu     sync.Mutex
	idle   *directConn // nil while the connection is being dialled or used
	exists bool        // a connection is idle, being dialled or being used
	closed bool
	// calls counts the calls that have found no connection, from the time since.
	calls int
	since time.Time
}

// take returns the idle connection, which the caller must put back, or nil. It never waits.
func (s *directSlot) take(o *redis.Options) *directConn {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.idle != nil && time.Since(s.idle.used) > directIdle {
		s.discard(s.idle)
	}
	if s.exists || s.closed {
		conn := s.idle
		s.idle = nil
		return conn
	}
	if time.Since(s.since) > directIdle {
		s.calls, s.since = 0, time.Now()
	}
	// The count goes on after a failure, so there is at most one dial in each directIdle.
	s.calls++
	if s.calls == directAfter {
		s.exists = true
		go func() {
			conn, err := dialDirect(o)
			s.put(conn, err == nil)
		}()
	}
	return nil
}

// put ends the use of a connection. It can be nil if it is not reusable.
func (s *directSlot) put(conn *directConn, reusable bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !reusable || s.closed {
		s.discard(conn)
		return
	}
	s.idle, conn.used = conn, time.Now()
}

// discard empties the slot. The mutex is held.
func (s *directSlot) discard(conn *directConn) {
	s.idle, s.exists = nil, false
	if conn != nil {
		go conn.Close() // with TLS this writes, and can block
	}
}

func (s *directSlot) close() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.closed = true
	if s.idle != nil {
		s.discard(s.idle)
	}
}

// keptConn outlives the client that has logged in on it.
type keptConn struct{ net.Conn }

func (keptConn) Close() error { return nil }

// dialDirect lets a temporary client connect, log in and select the database, as the
// application's would. It can return a connection with an error.
func dialDirect(o *redis.Options) (_ *directConn, err error) {
	defer Package.Recover(&err)
	ctx, cancel := context.WithTimeout(context.Background(), directDialTimeout)
	defer cancel()
	conn, err := o.Dialer(ctx, o.Network, o.Addr)
	if err != nil {
		return nil, err
	}
	unused := make(chan net.Conn, 1)
	unused <- keptConn{conn}
	client := redis.NewClient(&redis.Options{
		Network: o.Network, Addr: o.Addr, DB: o.DB, ClientName: o.ClientName, OnConnect: o.OnConnect,
		Username: o.Username, Password: o.Password, CredentialsProvider: o.CredentialsProvider,
		CredentialsProviderContext: o.CredentialsProviderContext, StreamingCredentialsProvider: o.StreamingCredentialsProvider,
		Protocol: 2, DisableIdentity: true, PoolSize: 1, MaxRetries: -1, DialerRetries: 1, ContextTimeoutEnabled: true,
		MaintNotificationsConfig: &maintnotifications.Config{Mode: maintnotifications.ModeDisabled},
		Dialer: func(context.Context, string, string) (net.Conn, error) {
			select {
			case kept := <-unused:
				return kept, nil
			default:
				return nil, net.ErrClosed
			}
		},
	})
	// A connection without deadlines, such as one through SSH, could not be interrupted.
	return &directConn{Conn: conn}, errors.Join(client.Ping(ctx).Err(), client.Close(), conn.SetDeadline(time.Time{}))
}
