package redislock_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/backends/redislock"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/tests/servers"
)

// selectInPipeline leaves a connection of the pipeline pool in database 3.
func selectInPipeline(ctx context.Context, c *redis.Client) error {
	_, err := c.Pipelined(ctx, func(pipe redis.Pipeliner) error { return pipe.Select(ctx, 3).Err() })
	return err
}

func TestSelectOnTheSharedClient(t *testing.T) {
	t.Parallel()
	s := servers.StartRedis(t, nil)
	s.MustDo("ACL", "SETUSER", "noinfo", "on", ">secret", "allkeys", "allchannels", "allcommands", "-info")
	const mainPoolOnly = -1
	for name, c := range map[string]struct {
		opts redis.Options
		db   int // of the locks
		send func(context.Context, *redis.Client) error
	}{
		"pipeline":     {send: selectInPipeline},
		"database 1":   {opts: redis.Options{DB: 1}, db: 1, send: selectInPipeline},
		"without INFO": {opts: redis.Options{Username: "noinfo", Password: "secret"}, send: selectInPipeline},
		"OnConnect": {
			opts: redis.Options{OnConnect: func(ctx context.Context, conn *redis.Conn) error { return conn.Select(ctx, 2).Err() }},
			db:   2, send: selectInPipeline,
		},
		"Do": {opts: redis.Options{PipelinePoolSize: mainPoolOnly}, send: func(ctx context.Context, c *redis.Client) error {
			return c.Do(ctx, "SELECT", "3").Err()
		}},
		"Conn": {opts: redis.Options{PipelinePoolSize: mainPoolOnly}, send: func(ctx context.Context, c *redis.Client) error {
			conn := c.Conn()
			return errors.Join(conn.Select(ctx, 3).Err(), conn.Close())
		}},
	} {
		for _, when := range []string{"before the manager", "before its first call", "later"} {
			t.Run(name+"/"+when, func(t *testing.T) {
				t.Parallel()
				selectIf := func(client *redis.Client, now string) {
					if when == now {
						must(t, c.send(t.Context(), client))
					}
				}
				c := c
				c.opts.Addr = s.Addr()
				shared, own := newClient(c.opts), newClient(redis.Options{Addr: s.Addr(), DB: c.db})
				t.Cleanup(func() { _ = errors.Join(shared.Close(), own.Close()) })
				opts := redislock.Options{Prefix: newPrefix()}
				other := manage(t, own, opts)
				theirs := take(t, other, "theirs")

				selectIf(shared, "before the manager")
				m := manage(t, shared, opts)
				selectIf(shared, "before its first call")
				ours := take(t, m, "ours")
				selectIf(shared, "later")
				for holder, rival := range map[*dlm.Lock]*dlm.Manager{theirs: m, ours: other} {
					if _, err := rival.TryLock(t.Context(), holder.Key, time.Minute); !errors.Is(err, dlm.ErrHeld) {
						t.Errorf("TryLock(%q) = %v, want ErrHeld", holder.Key, err)
					}
				}
				selectIf(shared, "later")
				must(t, ours.Extend(t.Context(), time.Minute))
				selectIf(shared, "later")
				drop(t, ours)
			})
		}
	}
}

// interloper is an application that sends SELECT just before a lock request leaves.
type interloper struct {
	next chan func()
}

func (interloper) DialHook(next redis.DialHook) redis.DialHook          { return next }
func (interloper) ProcessHook(next redis.ProcessHook) redis.ProcessHook { return next }

func (h interloper) ProcessPipelineHook(next redis.ProcessPipelineHook) redis.ProcessPipelineHook {
	return func(ctx context.Context, cmds []redis.Cmder) error {
		select {
		case f := <-h.next:
			f()
		default:
		}
		return next(ctx, cmds)
	}
}

func TestFirstSelectOvertakesARequest(t *testing.T) {
	t.Parallel()
	s := servers.StartRedis(t, nil)
	shared, own := newClient(redis.Options{Addr: s.Addr()}), newClient(redis.Options{Addr: s.Addr()})
	t.Cleanup(func() { _ = errors.Join(shared.Close(), own.Close()) })
	app := interloper{next: make(chan func(), 1)}
	shared.AddHook(app)
	opts := redislock.Options{Prefix: newPrefix()}
	m, theirs := manage(t, shared, opts), take(t, manage(t, own, opts), "k")
	drop(t, take(t, m, "other"))
	if n := s.Commands()["select"]; n != 0 {
		t.Errorf("%d SELECT commands before the application has sent one", n)
	}
	app.next <- func() {
		if err := selectInPipeline(t.Context(), shared); err != nil {
			t.Error(err)
		}
	}
	if _, err := m.TryLock(t.Context(), theirs.Key, time.Minute); !errors.Is(err, dlm.ErrHeld) {
		t.Errorf("TryLock = %v, want ErrHeld", err)
	}
}

// After the setup, the second address begins to lead to the first server.
func TestQuorumCountsEachServerOnce(t *testing.T) {
	t.Parallel()
	q := startNodes(t, 3, nil)
	b := q.connected()
	lease := mustAcquire(t, b, request("held", "a", time.Minute))
	q.awaitGrants("held")
	q.proxies[1].Redirect(q.servers[0].Addr())
	q.proxies[1].Reset()
	// Two servers are still a majority.
	eventually(t, "a lock is granted", func() bool {
		_, err := b.Acquire(t.Context(), request("free", "a", time.Minute))
		return err == nil
	})
	q.proxies[2].Refuse()
	for range 3 {
		if _, err := b.Acquire(t.Context(), request("k", "a", time.Minute)); err == nil {
			t.Fatal("one server has granted a lock")
		}
		batch := []driver.Renewal{{Lease: lease}}
		b.Extend(t.Context(), batch)
		if batch[0].Err == nil {
			t.Fatal("one server has renewed a lock")
		}
	}
	_, err := b.Acquire(t.Context(), request("k", "a", time.Minute))
	wantProblem(t, err, redislock.ProblemSameServer)
	wantProblem(t, renew(t.Context(), b, lease), redislock.ProblemSameServer)
}
