package server

import (
	"context"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/redis/go-redis/v9"
)

// firewall leads to a slowServer, and can drop what is sent on the open connections.
type firewall struct {
	server *slowServer
	dials  atomic.Int32
	// dropped is the number of the last connection that is silent.
	dropped atomic.Int32
	// down makes new connections silent too.
	down atomic.Bool
}

type firewalledConn struct {
	net.Conn
	wall   *firewall
	number int32
}

func (f *firewall) dial(context.Context, string, string) (net.Conn, error) {
	ours, theirs := net.Pipe()
	go f.server.serve(theirs)
	return firewalledConn{ours, f, f.dials.Add(1)}, nil
}

func (c firewalledConn) Write(p []byte) (int, error) {
	if c.wall.down.Load() || c.number <= c.wall.dropped.Load() {
		return len(p), nil
	}
	return c.Conn.Write(p)
}

// The open connections go silent, and no new one works until the first test of the pools has failed.
func TestStallDuringAFailedPoolTestIsNotForgotten(t *testing.T) {
	const poolSize = 8
	for name, tc := range map[string]struct {
		open   func(*firewall) *redis.Client
		outage time.Duration
	}{
		"outage": {outage: 5 * time.Second, open: func(f *firewall) *redis.Client {
			return redis.NewClient(&redis.Options{Addr: "127.0.0.1:1", Dialer: f.dial, Protocol: 2, DisableIdentity: true, PoolSize: poolSize})
		}},
		// Each dial waits until a lookup on one of the silent connections has timed out.
		"full pool of Sentinel connections": {open: func(f *firewall) *redis.Client {
			return redis.NewFailoverClient(&redis.FailoverOptions{
				MasterName: "m", SentinelAddrs: []string{"127.0.0.1:1"},
				Dialer: f.dial, Protocol: 2, DisableIdentity: true, PoolSize: poolSize,
			})
		}},
	} {
		t.Run(name, func(t *testing.T) {
			withSlowServer(t, func(t *testing.T, s *slowServer, _ *Conn) {
				wall := &firewall{server: s}
				client := tc.open(wall)
				defer client.Close()
				c := New(client, Config{QuorumNode: true})
				pingOnce(client, false)
				s.delay.Store(int64(time.Millisecond))
				var fill sync.WaitGroup
				for range poolSize {
					fill.Go(func() { pingOnce(client, true) })
				}
				fill.Wait()
				s.delay.Store(0)
				synctest.Wait()

				wall.dropped.Store(wall.dials.Load())
				wall.down.Store(tc.outage > 0)
				time.AfterFunc(tc.outage, func() { wall.down.Store(false) })
				// These are the first attempts to renew a lock with a TTL of 10s.
				for _, patience := range []time.Duration{3280, 1640, 820} {
					go func() { _ = send(t, c, time.Minute, Call{Renewal: true}) }()
					time.Sleep(patience * time.Millisecond)
				}
				if err := send(t, c, 820*time.Millisecond, Call{Renewal: true}); err != nil {
					t.Error(err)
				}
			})
		})
	}
}

func TestPoolTestsEndWithTheStalls(t *testing.T) {
	withSlowServer(t, func(t *testing.T, s *slowServer, _ *Conn) {
		wall := &firewall{server: s}
		client := redis.NewClient(&redis.Options{Addr: "127.0.0.1:1", Dialer: wall.dial, Protocol: 2, DisableIdentity: true})
		defer client.Close()
		c := New(client, Config{QuorumNode: true})
		pingOnce(client, false)
		before := wall.dials.Load()
		wall.down.Store(true)
		for range 3 {
			go c.testPools(nil)
			time.Sleep(time.Second)
		}
		time.Sleep(time.Hour)
		if tests := wall.dials.Load() - before; tests != 2 {
			t.Errorf("%d tests, want one for the first stall and one for the others", tests)
		}
	})
}
