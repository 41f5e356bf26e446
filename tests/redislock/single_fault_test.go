package redislock_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/backends/redislock"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/driver/drivertest"
	"github.com/go-dlm/dlm/internal/longtest"
	"github.com/go-dlm/dlm/tests/servers"
)

// Faults that pass, under load: no lock is lost, nobody sees an error.
func TestSingleGoesOn(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		name  string
		cfg   servers.RedisConfig
		seen  string // a part of an error that the managers must have met
		fault func(r *rig, seen func() bool)
	}{
		{"script flush", servers.RedisConfig{}, "", func(r *rig, seen func() bool) {
			for range 20 {
				r.s.MustDo("SCRIPT", "FLUSH")
			}
		}},
		{"all connections killed", servers.RedisConfig{}, "", func(r *rig, seen func() bool) {
			for range 3 {
				r.s.MustDo("CLIENT", "KILL", "TYPE", "normal")
				r.s.MustDo("CLIENT", "KILL", "TYPE", "pubsub")
			}
		}},
		{"restart with data", servers.RedisConfig{Persist: true}, "", func(r *rig, seen func() bool) {
			r.s.Kill()
			r.s.Restart()
		}},
		{"loading", servers.RedisConfig{
			Persist: true,
			Args:    []string{"--key-load-delay", "300", "--loading-process-events-interval-bytes", "1024", "--aof-use-rdb-preamble", "no"},
		}, "LOADING", func(r *rig, seen func() bool) {
			r.s.MustDo("DEBUG", "POPULATE", "3000", "filler", "100")
			r.s.MustDo("BGREWRITEAOF")
			r.until("the log is rewritten", func() bool {
				info, err := r.admin.InfoMap(r.Context(), "persistence").Result()
				p := info["Persistence"]
				return err == nil && p["aof_rewrite_in_progress"] == "0" && p["aof_rewrite_scheduled"] == "0"
			})
			// The load takes about a second, which a stalled client can miss.
			r.until("a call meets LOADING", func() bool {
				r.s.Restart()
				return seen()
			})
		}},
		{"no replicas", servers.RedisConfig{}, "NOREPLICAS", func(r *rig, seen func() bool) {
			r.s.MustDo("CONFIG", "SET", "min-replicas-to-write", "1")
			r.until("a call is refused", seen)
			r.s.MustDo("CONFIG", "SET", "min-replicas-to-write", "0")
		}},
		{"a save that fails", servers.RedisConfig{Args: []string{"--save", "3600", "1"}}, "MISCONF", func(r *rig, seen func() bool) {
			dump := filepath.Join(r.s.Dir(), "dump.rdb")
			if err := os.Mkdir(dump, 0o700); err != nil {
				r.Fatal(err)
			}
			save := func(want string) {
				r.until("a save ends with "+want, func() bool {
					_ = r.admin.BgSave(r.Context()).Err() // another may be under way
					info, err := r.admin.InfoMap(r.Context(), "persistence").Result()
					return err == nil && info["Persistence"]["rdb_last_bgsave_status"] == want
				})
			}
			save("err")
			r.until("a call is refused", seen)
			if err := os.Remove(dump); err != nil {
				r.Fatal(err)
			}
			save("ok")
		}},
		{"read only for a moment", servers.RedisConfig{}, "READONLY", func(r *rig, seen func() bool) {
			r.s.MustDo("REPLICAOF", "127.0.0.1", "1")
			r.until("a call is refused", seen)
			r.s.MustDo("REPLICAOF", "NO", "ONE")
		}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			t.Parallel()
			r := newRig(t, &tt.cfg)
			var journal journal
			cfg := dlm.LockConfig{Observer: &journal, MaxRetries: -1, CallTimeout: 3 * time.Second}
			m1 := r.manager(r.client(redis.Options{}), cfg, redislock.Options{})
			m2 := r.manager(r.client(redis.Options{}), cfg, redislock.Options{})
			kept := r.take(m1, "kept", 20*time.Second)
			l := r.load(m1, m2)
			l.goesOn()
			tt.fault(r, func() bool { return journal.count(dlm.EventStoreError, tt.seen) > 0 })
			l.goesOn()
			l.stop()
			if tt.seen != "" && journal.count(dlm.EventStoreError, tt.seen) == 0 {
				t.Errorf("no call met %s", tt.seen)
			}
			r.held(kept)
			r.release(kept)
			r.clean()
		})
	}
}

// A release that the server refuses is repeated, and says so when its time is
// over.
func TestSingleReleaseRefused(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	b, ctx := r.backend(redislock.Options{}), newManualDeadline(t)
	var releases atomic.Int64
	m, err := dlm.NewManager(drivertest.Intercept(b, drivertest.Hooks{
		Release: func(callCtx context.Context, lease driver.Lease) error {
			if releases.Add(1) == 2 {
				defer ctx.expire()
			}
			return b.Release(callCtx, lease)
		},
	}), &dlm.LockConfig{MaxRetries: -1})
	must(t, err)
	t.Cleanup(func() { r.end(m) })
	l := r.take(m, "a", time.Minute)
	r.s.MustDo("CONFIG", "SET", "min-replicas-to-write", "1")
	err = l.Release(ctx)
	if !errors.Is(err, dlm.ErrNotApplied) || errors.Is(err, dlm.ErrLost) {
		t.Errorf("a release that was refused: %v", err)
	}
	r.s.MustDo("CONFIG", "SET", "min-replicas-to-write", "0")
	r.release(l)
	r.clean()
}

// Locks that a server has forgotten are lost at their next renewal,
// waiters are served, and tokens go on rising.
func TestSingleRestartWithoutData(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	m1 := r.manager(r.client(redis.Options{}), dlm.LockConfig{RenewInterval: 500 * time.Millisecond}, redislock.Options{})
	m2 := r.manager(r.client(redis.Options{}), dlm.LockConfig{MaxRetries: -1}, redislock.Options{})
	var locks []*dlm.Lock
	var waits []<-chan *dlm.Lock
	for i := range 5 {
		locks = append(locks, r.take(m1, fmt.Sprint(i), longTTL))
		waits = append(waits, r.later(m2, fmt.Sprint(i), time.Minute))
	}
	b := r.backend(redislock.Options{})
	for i := range 5 {
		r.queued(b, fmt.Sprint(i), 1)
	}
	r.s.Restart()
	for i, l := range locks {
		if lost := r.lossOf(l); lost.Reason == dlm.ReasonExpired {
			t.Errorf("no renewal found %q missing", l.Key)
		}
		next := closed(r, "a waiter is served", waits[i])
		if next.Token <= l.Token {
			t.Errorf("token %d follows %d", next.Token, l.Token)
		}
		r.release(next)
	}
	r.clean()
}

// A server that stops for less than the TTL costs nothing.
func TestSingleShortPause(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	var journal journal
	m := r.manager(r.client(redis.Options{}), dlm.LockConfig{Observer: &journal, RenewInterval: 100 * time.Millisecond, CallTimeout: 300 * time.Millisecond, MaxRetries: -1}, redislock.Options{})
	l := r.take(m, "a", 20*time.Second)
	next := r.later(r.plain(), "a", time.Minute)
	r.queued(r.backend(redislock.Options{}), "a", 1)
	r.s.Pause()
	r.until("a renewal fails", func() bool { return journal.count(dlm.EventExtendFailed, "") > 0 })
	r.s.Resume()
	before := journal.count(dlm.EventExtended, "")
	r.until("renewals go on", func() bool { return journal.count(dlm.EventExtended, "") > before })
	r.held(l)
	r.release(l)
	r.release(closed(r, "the waiter is served", next))
	r.clean()
}

// A server that stops for longer than the TTL costs the locks, in time.
func TestSingleLongPause(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	m := r.plain()
	locks := []*dlm.Lock{r.take(m, "a", expiringTTL), r.take(m, "b", expiringTTL)}
	next := r.later(r.plain(), "a", time.Minute)
	r.queued(r.backend(redislock.Options{}), "a", 1)
	r.s.Pause()
	r.expire(locks...)
	r.s.Resume()
	got := closed(r, "the waiter is served", next)
	if got.Token <= locks[0].Token {
		t.Errorf("token %d follows %d", got.Token, locks[0].Token)
	}
	r.release(got)
	r.clean()
}

// While the subscription is down, waiters look for themselves; when it is
// up again, they are woken at once.
func TestSingleSubscriptionLost(t *testing.T) {
	t.Parallel()
	const n = 20
	r := newRig(t, nil)
	holder := r.plain()
	inner := r.backend(redislock.Options{LivenessWindow: time.Hour})
	var grants atomic.Int64
	m, err := dlm.NewManager(drivertest.Intercept(inner, drivertest.Hooks{
		Listen: func(ctx context.Context, manager string, handle func(driver.Event)) error {
			return inner.Listen(ctx, manager, func(e driver.Event) {
				if e.Kind == driver.EventGrant {
					grants.Add(1)
				}
				handle(e)
			})
		},
	}), nil)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { r.end(m) })

	handOver := func(locks []*dlm.Lock, gap func()) []*dlm.Lock {
		t.Helper()
		var waits []<-chan *dlm.Lock
		for i := range n {
			waits = append(waits, r.later(m, fmt.Sprint(i), time.Minute))
		}
		for i := range n {
			r.queued(inner, fmt.Sprint(i), 1)
		}
		gap()
		for _, l := range locks {
			r.release(l)
		}
		var got []*dlm.Lock
		for i := range n {
			got = append(got, closed(r, "a waiter is served", waits[i]))
		}
		return got
	}
	take := func() (locks []*dlm.Lock) {
		for i := range n {
			locks = append(locks, r.take(holder, fmt.Sprint(i), time.Minute))
		}
		return locks
	}
	releaseAll := func(locks []*dlm.Lock) {
		for _, l := range locks {
			r.release(l)
		}
	}
	subscribed := func() bool {
		for _, n := range r.admin.PubSubNumSub(t.Context(), r.channels()...).Val() {
			if n > 0 {
				return true
			}
		}
		return false
	}

	releaseAll(handOver(take(), func() { r.until("the subscription stands", subscribed) }))
	// A poll can find the grant before its notification arrives.
	r.until("every waiter is notified", func() bool { return grants.Load() == n })
	// Without the right to the channel the subscription ends, and does not come
	// back before the locks are released.
	releaseAll(handOver(take(), func() {
		r.s.MustDo("ACL", "SETUSER", "default", "resetchannels")
		r.until("the subscription is gone", func() bool { return !subscribed() })
	}))
	if got := grants.Load(); got != n {
		t.Errorf("%d waiters were handed a lock without a subscription", got-n)
	}
	r.s.MustDo("ACL", "SETUSER", "default", "allchannels")
	releaseAll(handOver(take(), func() { r.until("the subscription stands again", subscribed) }))
	r.until("every waiter is notified again", func() bool { return grants.Load() == 2*n })
	r.clean()
}

func (r *rig) channels() []string {
	return r.admin.PubSubChannels(r.Context(), r.prefix+"!*").Val()
}

// What a client's own time-outs are must not matter: the caller's contexts and
// the locks' deadlines do.
var patientClients = []struct {
	name string
	opts redis.Options
}{
	{"defaults", redis.Options{}},
	{"30s", redis.Options{ReadTimeout: 30 * time.Second, WriteTimeout: 30 * time.Second}},
	{"no time-out", redis.Options{ReadTimeout: -1, WriteTimeout: -1}},
	{"no deadlines", redis.Options{ReadTimeout: -2, WriteTimeout: -2}},
	{"pool of one", redis.Options{ReadTimeout: 30 * time.Second, PoolSize: 1}},
	{"pool of two", redis.Options{ReadTimeout: -1, PoolSize: 2, PoolTimeout: time.Hour}},
	{"contexts", redis.Options{ReadTimeout: 30 * time.Second, ContextTimeoutEnabled: true}},
}

func TestSingleBlackhole(t *testing.T) {
	t.Parallel()
	for _, tt := range patientClients {
		t.Run(tt.name, func(t *testing.T) {
			t.Parallel()
			r := newRig(t, nil)
			proxy := servers.StartProxy(t, r.s.Addr())
			tt.opts.Addr = proxy.Addr()
			var journal journal
			m := r.manager(r.client(tt.opts), dlm.LockConfig{Observer: &journal}, redislock.Options{})
			held := r.take(m, "held", expiringTTL)
			freed := r.take(m, "freed", time.Hour)
			waits := make(chan error, 1)
			ctx, cancel := context.WithCancel(t.Context())
			other := r.take(r.plain(), "other", time.Minute)
			go func() {
				_, err := m.AcquireLock(ctx, "other", time.Minute)
				waits <- err
			}()
			r.until("a call waits", func() bool { return journal.count(dlm.EventWaiting, "") == 1 })
			proxy.Blackhole()

			// Any number of calls may hang before.
			errs := make(chan error, 30)
			for i := range cap(errs) {
				go func() {
					ctx, cancel := context.WithTimeout(ctx, 100*time.Millisecond)
					defer cancel()
					_, err := m.AcquireLock(ctx, fmt.Sprint(i), time.Second)
					errs <- err
				}()
			}
			for range cap(errs) {
				if err := closed(r, "an acquisition returns", errs); !errors.Is(err, context.DeadlineExceeded) {
					t.Errorf("an acquisition without answer: %v", err)
				}
			}
			released := make(chan error, 1)
			go func() {
				ctx, cancel := context.WithTimeout(ctx, 100*time.Millisecond)
				defer cancel()
				released <- freed.Release(ctx)
			}()
			if err := closed(r, "the release returns", released); !errors.Is(err, context.DeadlineExceeded) ||
				!errors.Is(err, dlm.ErrIndeterminate) && !errors.Is(err, dlm.ErrNotApplied) {
				t.Errorf("a release without answer: %v", err)
			}
			r.expire(held)
			cancel()
			if err := closed(r, "the wait ends", waits); !errors.Is(err, context.Canceled) || !errors.Is(err, dlm.ErrHeld) {
				t.Errorf("a wait that was cancelled: %v", err)
			}

			proxy.Resume()
			b := r.backend(redislock.Options{})
			r.until("what was given up is freed", func() bool {
				info, err := b.Inspect(t.Context(), "freed")
				return err == nil && len(info.Holders) == 0
			})
			r.release(r.take(m, "held", time.Minute))
			r.release(other)
			r.clean()
			if n := proxy.Conns(); n > 40 {
				t.Errorf("%d connections are open", n)
			}
		})
	}
}

// Closing ends with its context, too.
func TestSingleBlackholeAtClose(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	proxy := servers.StartProxy(t, r.s.Addr())
	m := r.manager(r.client(redis.Options{Addr: proxy.Addr(), ReadTimeout: -1, PoolSize: 2}), dlm.LockConfig{}, redislock.Options{})
	l := r.take(m, "a", expiringTTL)
	proxy.Blackhole()
	ended := make(chan error, 1)
	ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
	defer cancel()
	go func() { ended <- m.Close(ctx) }()
	if err := closed(r, "Close returns", ended); err == nil {
		t.Error("Close has released nothing, and says nothing")
	}
	if !errors.Is(l.Err(), dlm.ErrLost) {
		t.Errorf("after Close: %v", l.Err())
	}
	proxy.Resume()
	r.clean()
}

// A reply that is lost leaves the outcome unknown: asking again finds it out.
func TestSingleReplyLost(t *testing.T) {
	t.Parallel()
	for _, timeout := range []time.Duration{0, 30 * time.Second} {
		t.Run(fmt.Sprint(timeout), func(t *testing.T) {
			t.Parallel()
			r := newRig(t, nil)
			proxy := servers.StartProxy(t, r.s.Addr())
			var loss replyLoss
			cut := func() {
				loss.on.Store(false)
				proxy.Reset()
			}
			cfg := dlm.LockConfig{RenewInterval: time.Second}
			m := r.manager(r.client(redis.Options{Addr: proxy.Addr(), ReadTimeout: timeout, Dialer: loss.dial}), cfg, redislock.Options{})
			b := r.backend(redislock.Options{})
			holders := func(key string) []driver.HolderInfo {
				info, err := b.Inspect(t.Context(), key)
				if err != nil {
					t.Fatal(err)
				}
				return info.Holders
			}
			r.release(r.take(m, "a", time.Minute)) // connects

			loss.on.Store(true)
			got := r.later(m, "a", time.Minute)
			r.until("the server has granted", func() bool { return len(holders("a")) == 1 })
			token := holders("a")[0].Token
			cut()
			l := closed(r, "the grant is found", got)
			if l.Token != token {
				t.Errorf("token %d after an answer that was lost, want %d", l.Token, token)
			}

			if err := l.Extend(t.Context(), time.Minute); err != nil { // teaches the server the script
				t.Fatal(err)
			}
			before := holders("a")[0].Remaining
			loss.on.Store(true)
			extended := make(chan error, 1)
			go func() { extended <- l.Extend(t.Context(), time.Hour) }()
			r.until("the server has renewed", func() bool { return holders("a")[0].Remaining > before+time.Minute })
			cut()
			if err := closed(r, "Extend returns", extended); err != nil && !errors.Is(err, dlm.ErrIndeterminate) {
				t.Errorf("a renewal whose answer was lost: %v", err)
			}
			r.held(l)

			lost := loss.scripts.Load()
			loss.on.Store(true)
			r.until("a renewal occupies the connection", func() bool { return loss.scripts.Load() > lost })
			released := make(chan error, 1)
			go func() { released <- l.Release(t.Context()) }()
			r.until("the server has released", func() bool { return len(holders("a")) == 0 })
			cut()
			if err := closed(r, "Release returns", released); err != nil {
				t.Errorf("a release whose answer was lost: %v", err)
			}

			// The caller gives up before he knows.
			loss.on.Store(true)
			ctx, cancel := context.WithCancel(t.Context())
			failed := make(chan error, 1)
			go func() {
				_, err := m.AcquireLock(ctx, "b", time.Hour)
				failed <- err
			}()
			r.until("the server has granted", func() bool { return len(holders("b")) == 1 })
			cancel()
			if err := closed(r, "the acquisition ends", failed); !errors.Is(err, context.Canceled) {
				t.Errorf("an acquisition that was given up: %v", err)
			}
			cut()
			r.clean()
		})
	}
}

// replyLoss discards the replies to scripts while it is on. Logins still succeed, because a
// call needs a new connection if an automatic renewal has taken the idle one.
type replyLoss struct {
	on      atomic.Bool
	scripts atomic.Int64 // sent while it was on
}

func (l *replyLoss) dial(ctx context.Context, network, addr string) (net.Conn, error) {
	conn, err := new(net.Dialer).DialContext(ctx, network, addr)
	if err != nil {
		return nil, err
	}
	return &lossyConn{TCPConn: conn.(*net.TCPConn), loss: l}, nil
}

// lossyConn exposes its socket, so that the pool notices the reset of an idle connection.
type lossyConn struct {
	*net.TCPConn
	loss       *replyLoss
	discarding atomic.Bool
}

func (c *lossyConn) Write(p []byte) (int, error) {
	if c.loss.on.Load() && strings.Contains(string(p), "evalsha") {
		c.discarding.Store(true)
		c.loss.scripts.Add(1)
	}
	return c.TCPConn.Write(p)
}

func (c *lossyConn) Read(p []byte) (int, error) {
	for c.discarding.Load() {
		if _, err := c.TCPConn.Read(p); err != nil {
			return 0, err
		}
	}
	return c.TCPConn.Read(p)
}

// A reset in mid-call, again and again, under load.
func TestSingleResets(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	proxy := servers.StartProxy(t, r.s.Addr())
	m := r.manager(r.client(redis.Options{Addr: proxy.Addr()}), dlm.LockConfig{MaxRetries: -1, RetryInterval: 5 * time.Millisecond}, redislock.Options{})
	kept := r.take(m, "kept", 20*time.Second)
	l := r.load(m, r.plain())
	for range longtest.Pick(3, 10) {
		l.goesOn()
		proxy.Reset()
	}
	l.goesOn()
	l.stop()
	r.held(kept)
	r.release(kept)
	r.clean()
}
