package redislock_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/backends/redislock"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/longtest"
	"github.com/go-dlm/dlm/tests/servers"
)

// connections counts the connections of clients with a name.
func (r *rig) connections(name string) int {
	r.Helper()
	list, err := r.admin.ClientList(r.Context()).Result()
	if err != nil {
		r.Fatal(err)
	}
	return strings.Count(list, " name="+name+" ")
}

// scripts counts the calls of scripts that the server has had.
func (r *rig) scripts() int64 {
	r.Helper()
	c := r.s.Commands()
	return c["evalsha"] + c["eval"]
}

// Waiters take no connections. (go-redis itself opens more than its pool
// has room for while many connections are being made.)
func TestSingleManyWaiters(t *testing.T) {
	t.Parallel()
	const each, most = 10, 20
	keys := longtest.Pick(10, 50)
	r := newRig(t, nil)
	m := r.manager(r.client(redis.Options{PoolSize: 5, ClientName: "crowd"}), dlm.LockConfig{RenewInterval: time.Second}, redislock.Options{})
	kept := r.take(m, "kept", time.Minute)
	other := r.plain()
	var locks []*dlm.Lock
	for i := range keys {
		locks = append(locks, r.take(other, fmt.Sprint(i), time.Minute))
	}
	var wg sync.WaitGroup
	for i := range keys * each {
		wg.Go(func() {
			ctx, cancel := context.WithTimeout(t.Context(), rigPatience)
			defer cancel()
			l, err := m.AcquireLock(ctx, fmt.Sprint(i%keys), time.Minute)
			if err == nil {
				err = l.Release(ctx)
			}
			if err != nil {
				t.Error(err)
			}
		})
	}
	b := r.backend(redislock.Options{})
	for i := range keys {
		r.queued(b, fmt.Sprint(i), each)
	}
	if n := r.connections("crowd"); n > most {
		t.Errorf("%d connections of %d waiters, want at most %d", n, keys*each, most)
	}
	goOn(t, m, kept)
	for _, l := range locks {
		r.release(l)
	}
	wg.Wait()
	if n := r.connections("crowd"); n > most {
		t.Errorf("%d connections of %d waiters, want at most %d", n, keys*each, most)
	}
	r.held(kept)
	r.release(kept)
	r.clean()
}

// A holder that is cut off holds nobody up for longer than its TTL.
func TestSingleHolderCutOff(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	proxy := servers.StartProxy(t, r.s.Addr())
	dead := r.manager(r.client(redis.Options{Addr: proxy.Addr()}), dlm.LockConfig{}, redislock.Options{})
	l := r.take(dead, "a", expiringTTL)
	m := r.plain()
	var waits []<-chan *dlm.Lock
	for i := range 5 {
		waits = append(waits, r.later(m, "a", time.Minute))
		r.queued(r.backend(redislock.Options{}), "a", i+1)
	}
	proxy.Blackhole()
	last := l.Token
	for _, w := range waits {
		next := closed(r, "a waiter is served", w)
		if l.Err() == nil {
			t.Error("the holder that was cut off does not know that its lock is gone")
		}
		if next.Token <= last {
			t.Errorf("token %d follows %d", next.Token, last)
		}
		last = next.Token
		r.release(next)
	}
	proxy.Resume()
	r.clean()
}

// A manager has one subscription, whoever waits, and closing it
// ends that.
func TestSingleOneSubscription(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	client := r.client(redis.Options{ClientName: "shared", PoolSize: 20})
	other := r.plain()
	for range 2 {
		m, err := redislock.NewLockManager(client, nil, nil)
		if err != nil {
			t.Fatal(err)
		}
		var locks []*dlm.Lock
		var waits []<-chan *dlm.Lock
		for i := range 20 {
			locks = append(locks, r.take(other, fmt.Sprint(i), time.Minute))
		}
		for i := range 20 {
			waits = append(waits, r.later(m, fmt.Sprint(i), time.Minute))
		}
		r.until("the subscription stands", func() bool { return len(r.channels()) > 0 })
		for i, l := range locks {
			r.release(l)
			r.release(closed(r, "a waiter is served", waits[i]))
		}
		channels := r.channels()
		if len(channels) != 1 || r.admin.PubSubNumSub(t.Context(), channels...).Val()[channels[0]] != 1 {
			t.Errorf("the subscriptions of one manager: %q", channels)
		}
		if err := m.Close(t.Context()); err != nil {
			t.Error(err)
		}
		r.until("the subscription has ended", func() bool { return len(r.channels()) == 0 })
	}
	if n := r.connections("shared"); n > client.Options().PoolSize {
		t.Errorf("%d connections are left", n)
	}
	if err := client.Ping(t.Context()).Err(); err != nil {
		t.Errorf("the client after its managers: %v", err)
	}
	r.clean()
}

// A client that is closed ends everything, and says so.
func TestSingleClientClosed(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	client := r.client(redis.Options{})
	m := r.manager(client, dlm.LockConfig{MaxRetries: -1}, redislock.Options{LivenessWindow: time.Second})
	held := r.take(m, "held", expiringTTL)
	r.take(r.plain(), "a", time.Minute)
	ended := make(chan error, 1)
	go func() {
		_, err := m.AcquireLock(t.Context(), "a", time.Minute)
		ended <- err
	}()
	r.queued(r.backend(redislock.Options{}), "a", 1)
	if err := client.Close(); err != nil {
		t.Fatal(err)
	}
	if err := closed(r, "the wait ends", ended); !errors.Is(err, dlm.ErrClosed) {
		t.Errorf("a wait on a client that was closed: %v", err)
	}
	if _, err := m.AcquireLock(t.Context(), "b", time.Minute); !errors.Is(err, dlm.ErrClosed) {
		t.Errorf("an acquisition on a client that was closed: %v", err)
	}
	r.lossOf(held)
}

// Calls that meet go together, in one command, and what one of them is refused for
// costs the others nothing.
func TestSingleMergedCalls(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		name    string
		start   func(t *testing.T) *rig
		options redis.Options
		refused redislock.Problem // of key 7
		apart   bool              // the server refuses calls that go together
	}{
		{name: "plain", start: func(t *testing.T) *rig { return newRig(t, nil) }},
		{name: "foreign", refused: redislock.ProblemForeign, start: func(t *testing.T) *rig {
			r := newRig(t, nil)
			r.s.MustDo("SET", r.prefix+"{7}", "x")
			return r
		}},
		{name: "forbidden", apart: true, refused: redislock.ProblemPermission, options: redis.Options{Username: "app", Password: "secret"}, start: func(t *testing.T) *rig {
			r := newRig(t, nil)
			rights := []string{"ACL", "SETUSER", "app", "on", ">secret", "&*", "+@all", "~" + r.prefix + "{%*"}
			for i := range 20 {
				if i != 7 {
					rights = append(rights, fmt.Sprintf("~%s{%d}*", r.prefix, i))
				}
			}
			r.s.MustDo(rights...)
			return r
		}},
		{name: "cluster of one", apart: true, start: func(t *testing.T) *rig {
			c := servers.StartCluster(t, 1, 0)
			return &rig{T: t, s: c.Nodes[0], prefix: "dlm:"}
		}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			t.Parallel()
			r := tt.start(t)
			tt.options.Addr = r.s.Addr()
			b := backend(t, r.client(tt.options), redislock.Options{})
			rounds := 0
			r.until("calls go together", func() bool {
				before := r.scripts()
				var wg sync.WaitGroup
				for i := range 20 {
					wg.Go(func() {
						l, err := try(t, b, fmt.Sprint(i), fmt.Sprint("owner", i))
						if i == 7 && tt.refused != "" {
							if !problem(err, tt.refused, driver.ErrInvalid) {
								t.Errorf("key %d: %v, want %s", i, err, tt.refused)
							}
							return
						}
						if err == nil {
							err = b.Release(t.Context(), l)
						}
						if err != nil {
							t.Errorf("key %d: %v", i, err)
						}
					})
				}
				wg.Wait()
				rounds++
				return t.Failed() || tt.apart && rounds > 25 || r.scripts()-before < 20
			})
		})
	}
}

// Calls in one command keep their own arguments, whichever of them differ.
func TestSingleMergedArguments(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	b := r.backend(redislock.Options{})
	for name, vary := range map[string]func(req *driver.Request, i int){
		"nothing": func(*driver.Request, int) {},
		"owner":   func(req *driver.Request, i int) { req.Owner = fmt.Sprint("owner", i) },
		"TTL":     func(req *driver.Request, i int) { req.TTL += time.Duration(i) * time.Second },
		"limit":   func(req *driver.Request, i int) { req.Limit += i },
	} {
		const callers = 20
		r.until("calls share a command", func() bool {
			reqs, leases, errs := make([]driver.Request, callers), make([]driver.Lease, callers), make([]error, callers)
			before := r.scripts()
			concurrently(callers, func(i int) {
				reqs[i] = request(fmt.Sprint(i), "a", time.Hour)
				vary(&reqs[i], i)
				leases[i], errs[i] = b.Acquire(t.Context(), reqs[i])
			})
			shared := r.scripts()-before < callers
			must(t, errors.Join(errs...))
			for _, req := range reqs {
				info, err := b.Inspect(t.Context(), req.Key)
				if err != nil || info.Limit != req.Limit || len(info.Holders) != 1 || info.Holders[0].Owner != req.Owner || info.Holders[0].TTL != req.TTL {
					t.Fatalf("%s differs: %+v has left %+v, %v", name, req, info, err)
				}
			}
			concurrently(callers, func(i int) { errs[i] = b.Release(t.Context(), leases[i]) })
			must(t, errors.Join(errs...))
			return shared || name == "limit" // permits are not merged
		})
	}
}

// On a full server, those who go on do not let new ones in with whom they go together.
func TestSingleMergedWithoutMemory(t *testing.T) {
	t.Parallel()
	r := newRig(t, &servers.RedisConfig{Args: []string{"--maxmemory-policy", "noeviction"}})
	b := r.backend(redislock.Options{})
	for i := range 20 {
		if _, err := try(t, b, fmt.Sprint("held", i), "me"); err != nil {
			t.Fatal(err)
		}
	}
	r.s.MustDo("CONFIG", "SET", "maxmemory", "1")
	for range 20 {
		var wg sync.WaitGroup
		for i := range 20 {
			wg.Go(func() {
				if _, err := try(t, b, fmt.Sprint("held", i), "me"); err != nil {
					t.Errorf("a repeated acquisition: %v", err)
				}
			})
			wg.Go(func() {
				if _, err := try(t, b, fmt.Sprint("new", i), "me"); !problem(err, redislock.ProblemMemory, driver.ErrNotApplied) {
					t.Errorf("a new one: %v", err)
				}
			})
		}
		wg.Wait()
	}
}
