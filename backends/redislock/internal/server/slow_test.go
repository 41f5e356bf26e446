package server

import (
	"bufio"
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/redis/go-redis/v9/maintnotifications"
)

const readTimeout = 2 * time.Second

// slowServer responds to each command after a delay, and never to a script with the key "hangs".
type slowServer struct {
	delay  atomic.Int64
	logins atomic.Int32
	// slowLogin delays the responses to HELLO too.
	slowLogin atomic.Bool
	// dialDelay stands for a TLS handshake.
	dialDelay atomic.Int64
	// noScripts refuses scripts that come without their source.
	noScripts atomic.Bool
	closed    context.Context
}

func (s *slowServer) serve(conn net.Conn) {
	defer conn.Close()
	for r := bufio.NewReader(conn); ; {
		var n int
		if _, err := fmt.Fscanf(r, "*%d\r\n", &n); err != nil {
			return
		}
		var command strings.Builder
		for range n {
			var size int64
			_, _ = fmt.Fscanf(r, "$%d\r\n", &size) // the next command reports a failure
			_, _ = io.CopyN(&command, r, size+2)
		}
		reply, delay := "+OK\r\n", after(time.Duration(s.delay.Load()))
		switch {
		case strings.Contains(command.String(), "hello"):
			s.logins.Add(1)
			reply = "-ERR unknown command\r\n"
			if !s.slowLogin.Load() {
				delay = after(0)
			}
		case strings.Contains(command.String(), "evalsha") && s.noScripts.Load():
			reply = "-NOSCRIPT No matching script\r\n"
		case strings.Contains(command.String(), "evalsha") && s.slowLogin.Load():
			reply = "*0\r\n" // the test of permissions finds no denial
		case strings.Contains(command.String(), "get-master-addr-by-name"):
			reply = "*2\r\n+127.0.0.1\r\n+2\r\n"
		case strings.Contains(command.String(), "hangs"):
			delay = nil
		}
		select {
		case <-delay:
			_, _ = io.WriteString(conn, reply)
		case <-s.closed.Done():
			return
		}
	}
}

// after is time.After without a timer for 0. With the race detector, Go 1.26 can crash when
// several goroutines of a bubble select on timers that are already due.
func after(d time.Duration) <-chan time.Time {
	if d > 0 {
		return time.After(d)
	}
	due := make(chan time.Time)
	close(due)
	return due
}

func withSlowServer(t *testing.T, test func(*testing.T, *slowServer, *Conn)) {
	// go-redis keeps timers in a sync.Pool, and one from this bubble would crash a later test.
	// Two collections empty the pool.
	defer runtime.GC()
	defer runtime.GC()
	synctest.Test(t, func(t *testing.T) {
		closed, closeServer := context.WithCancel(t.Context())
		s := &slowServer{closed: closed}
		client := redis.NewClient(&redis.Options{
			Addr: "slow", Protocol: 2, DisableIdentity: true, ReadTimeout: readTimeout, PoolSize: 8,
			MaintNotificationsConfig: &maintnotifications.Config{Mode: maintnotifications.ModeDisabled},
			Dialer: func(context.Context, string, string) (net.Conn, error) {
				time.Sleep(time.Duration(s.dialDelay.Load()))
				ours, theirs := net.Pipe()
				go s.serve(theirs)
				return ours, nil
			},
		})
		defer time.Sleep(time.Minute) // for the tests of the pools
		defer client.Close()
		defer closeServer()
		test(t, s, New(client, Config{QuorumNode: true}))
	})
}

func send(t *testing.T, c *Conn, timeout time.Duration, call Call) error {
	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	defer cancel()
	call.Script = probeScript
	call.Keys = append(call.Keys, "k")
	_, err := c.Do(ctx, call)
	return err
}

func TestRenewalOutlastsTheReadTimeout(t *testing.T) {
	withSlowServer(t, func(t *testing.T, s *slowServer, c *Conn) {
		s.delay.Store(int64(5 * readTimeout))
		if err := send(t, c, time.Minute, Call{Renewal: true}); err != nil {
			t.Error(err)
		}
	})
}

func TestRetryOutlastsTheReadTimeout(t *testing.T) {
	withSlowServer(t, func(t *testing.T, s *slowServer, c *Conn) {
		s.delay.Store(int64(2 * readTimeout))
		first, second := send(t, c, time.Minute, Call{}), send(t, c, time.Minute, Call{})
		if !IsTimeout(first) || second != nil {
			t.Errorf("%v and then %v, want a timeout and a success", first, second)
		}
	})
}

func TestFirstLoginOutlastsTheReadTimeout(t *testing.T) {
	withSlowServer(t, func(t *testing.T, s *slowServer, c *Conn) {
		s.delay.Store(int64(2 * readTimeout))
		s.slowLogin.Store(true)
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		if _, err := c.Verify(ctx); err != nil {
			t.Error(err)
		}
	})
}

func TestSlowCallThatIsGivenUpKeepsItsConnection(t *testing.T) {
	withSlowServer(t, func(t *testing.T, s *slowServer, c *Conn) {
		s.delay.Store(int64(readTimeout * 3 / 2))
		if err := send(t, c, time.Minute, Call{Renewal: true}); err != nil {
			t.Fatal(err)
		}
		if err := send(t, c, time.Second, Call{}); err == nil {
			t.Fatal("the call has outlasted its context")
		}
		time.Sleep(time.Minute)
		if stats := c.Single.PoolStats().PipelineStats; stats.TotalConns != 1 {
			t.Errorf("%d connections are left", stats.TotalConns)
		}
	})
}

func TestSlowServerKeepsItsConnections(t *testing.T) {
	withSlowServer(t, func(t *testing.T, s *slowServer, c *Conn) {
		if _, err := c.Command(t.Context(), "ping"); err != nil {
			t.Fatal(err)
		}
		s.delay.Store(int64(3 * time.Second))
		if err := send(t, c, time.Minute, Call{Renewal: true}); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Minute)
		if stats := c.Single.PoolStats(); stats.TotalConns != 1 || s.logins.Load() != 2 {
			t.Errorf("the main pool has %d connections, after %d logins", stats.TotalConns, s.logins.Load())
		}
	})
}

func TestRenewalsAndReleasesPassStuckAcquisitions(t *testing.T) {
	withSlowServer(t, func(t *testing.T, _ *slowServer, c *Conn) {
		for range maxPipelines {
			go func() { _ = send(t, c, time.Minute, Call{Keys: []string{"hangs"}}) }()
			time.Sleep(readTimeout / 8)
		}
		for _, call := range []Call{{Renewal: true}, {Release: true}} {
			if err := send(t, c, time.Millisecond, call); err != nil {
				t.Errorf("%+v: %v", call, err)
			}
		}
	})
}

func TestSlowServerIsNotBlamedOnThePool(t *testing.T) {
	withSlowServer(t, func(t *testing.T, s *slowServer, c *Conn) {
		if err := send(t, c, time.Second, Call{}); err != nil {
			t.Fatal(err)
		}
		s.delay.Store(int64(time.Hour))
		for range c.Single.Options().PoolSize {
			go func() { _, _ = c.Command(t.Context(), "ping") }()
		}
		if err := send(t, c, time.Second, Call{Renewal: true}); err == nil || strings.Contains(err.Error(), FixPool) {
			t.Errorf("%v, want an error without advice on the pool", err)
		}
	})
}

func TestRenewalTakesTheNextFreeConnection(t *testing.T) {
	withSlowServer(t, func(t *testing.T, s *slowServer, c *Conn) {
		const delay = 400 * time.Millisecond
		if err := send(t, c, time.Minute, Call{}); err != nil {
			t.Fatal(err)
		}
		s.delay.Store(int64(delay))
		s.slowLogin.Store(true)
		start := time.Now()
		go func() { _ = send(t, c, time.Minute, Call{}) }()
		// This pipeline is due while the renewal waits, and must be held back.
		time.AfterFunc(delay*3/4, func() { _ = send(t, c, time.Minute, Call{Release: true}) })
		time.AfterFunc(delay*7/8, func() {
			if logins := s.logins.Load(); logins != 2 {
				t.Errorf("%d logins, want the first and the spare connection's", logins)
			}
		})
		time.Sleep(delay / 2)
		err := send(t, c, time.Minute, Call{Renewal: true})
		if took := time.Since(start); err != nil || took != 2*delay {
			t.Errorf("%v after %v, want a success after %v", err, took, 2*delay)
		}
	})
}

// The probe of an overdue batch has little time, and the next batch shares its wait.
func TestRenewalWaitsARoundTripForAConnection(t *testing.T) {
	withSlowServer(t, func(t *testing.T, s *slowServer, c *Conn) {
		const delay = 400 * time.Millisecond
		s.delay.Store(int64(delay))
		if err := send(t, c, time.Minute, Call{}); err != nil {
			t.Fatal(err)
		}
		s.slowLogin.Store(true)
		start := time.Now()
		go func() { _ = send(t, c, time.Minute, Call{}) }()
		time.AfterFunc(delay/8, func() { _ = send(t, c, delay/2, Call{Renewal: true}) })
		time.Sleep(delay / 4)
		err := send(t, c, time.Minute, Call{Renewal: true})
		if took := time.Since(start); err != nil || took != 2*delay {
			t.Errorf("%v after %v, want a success after %v", err, took, 2*delay)
		}
	})
}

func TestCallThatEndsDuringItsDialLeavesNoLoginToARenewal(t *testing.T) {
	withSlowServer(t, func(t *testing.T, s *slowServer, c *Conn) {
		const delay = 400 * time.Millisecond
		c.Single.Options().TLSConfig = new(tls.Config)
		s.delay.Store(int64(delay))
		if err := send(t, c, time.Minute, Call{}); err != nil {
			t.Fatal(err)
		}
		s.slowLogin.Store(true)
		s.dialDelay.Store(int64(delay))
		go func() { _ = send(t, c, time.Minute, Call{}) }()
		time.Sleep(delay / 4)
		start := time.Now()
		err := send(t, c, delay/4, Call{Release: true})
		if took := time.Since(start); !IsTimeout(err) || took != delay/4 {
			t.Fatalf("%v after %v, want a timeout after %v", err, took, delay/4)
		}
		time.Sleep(delay)
		start = time.Now()
		err = send(t, c, time.Minute, Call{Renewal: true})
		if took := time.Since(start); err != nil || took != delay {
			t.Errorf("%v after %v, want a success after %v", err, took, delay)
		}
	})
}

func TestFirstRenewalTakesOneRoundTrip(t *testing.T) {
	withSlowServer(t, func(t *testing.T, s *slowServer, c *Conn) {
		s.delay.Store(int64(time.Second))
		s.noScripts.Store(true)
		start := time.Now()
		err := send(t, c, 10*time.Second, Call{Renewal: true})
		if took := time.Since(start); err != nil || took != time.Second {
			t.Errorf("%v after %v, want a success after 1s", err, took)
		}
	})
}

func TestRenewalLeavesASlowSurvey(t *testing.T) {
	withSlowServer(t, func(t *testing.T, s *slowServer, c *Conn) {
		s.delay.Store(int64(time.Hour))
		ctx, cancel := context.WithTimeout(t.Context(), 16*time.Second)
		defer cancel()
		start := time.Now()
		together := c.RenewsTogether(ctx)
		if took := time.Since(start); !together || took != time.Second {
			t.Errorf("%v after %v, want true after 1s", together, took)
		}
	})
}
