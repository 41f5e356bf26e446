package redislock_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/go-dlm/dlm/backends/redislock"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/longtest"
	"github.com/go-dlm/dlm/tests/servers"
)

// An Extend or a repeated Acquire with a shorter TTL does not shorten a grant on
// the nodes, not even once somebody else has looked at the key.
func TestQuorumShorterRenewal(t *testing.T) {
	t.Parallel()
	q := startNodes(t, 3, nil)
	long := func(o *redislock.QuorumOptions) { o.MaxTTL = time.Hour }
	a, b := q.backend(long), q.backend(long)
	for _, tc := range []struct {
		key   string
		renew func(l driver.Lease) error
	}{
		{"extend", func(l driver.Lease) error {
			l.TTL = time.Minute
			batch := []driver.Renewal{{Lease: l}}
			a.Extend(t.Context(), batch)
			return batch[0].Err
		}},
		{"acquire", func(l driver.Lease) error {
			_, err := a.Acquire(t.Context(), request(l.Key, l.Owner, time.Minute))
			return err
		}},
	} {
		start := time.Now()
		lease, err := a.Acquire(t.Context(), request(tc.key, "a", time.Hour))
		if err != nil {
			t.Fatal(err)
		}
		q.awaitGrants(tc.key)
		if err := tc.renew(lease); err != nil {
			t.Fatal(err)
		}
		if _, err := b.Acquire(t.Context(), request(tc.key, "b", time.Minute)); !errors.Is(err, driver.ErrHeld) {
			t.Errorf("%s: a rival: %v", tc.key, err)
		}
		if info, err := b.Inspect(t.Context(), tc.key); err != nil || len(info.Holders) != 1 || info.Holders[0].Remaining < time.Hour-time.Since(start) {
			t.Errorf("%s: a grant for an hour became %+v, %v", tc.key, info, err)
		}
	}
}

// A waiter with a short TTL does not make the record of a long lock expire.
func TestQuorumWaiterKeepsRecord(t *testing.T) {
	t.Parallel()
	q := startNodes(t, 3, nil)
	opts := q.options()
	opts.KeepTokens, opts.MaxTTL = time.Minute, 24*time.Hour
	b, err := redislock.NewQuorum(q.clients(), opts)
	if err != nil {
		t.Fatal(err)
	}
	defer b.Close()
	if _, err := b.Acquire(t.Context(), request("k", "a", 24*time.Hour)); err != nil {
		t.Fatal(err)
	}
	q.awaitGrants("k")
	check := func(when string) {
		t.Helper()
		for n, s := range q.servers {
			if left, ok := s.MustDo("PTTL", record(q.prefix, "k")).(int64); !ok || left < (24*time.Hour-time.Minute).Milliseconds() {
				t.Errorf("%s: node %d keeps the record for %d ms only", when, n, left)
			}
		}
	}
	check("at first")
	wait := request("k", "b", time.Minute)
	wait.Enqueue = true
	if _, err := b.Acquire(t.Context(), wait); !errors.Is(err, driver.ErrHeld) {
		t.Fatal(err)
	}
	eventually(t, "all nodes have the ticket", func() bool { return q.waiting("k") == 3 })
	check("with a waiter")
	if _, err := b.Acquire(t.Context(), request("k", "a", time.Minute)); err != nil {
		t.Fatal(err)
	}
	b.Close() // waits for what is under way
	check("after a repetition")
}

// A node that comes back with an old snapshot has forgotten the last grants, and
// does not vote.
func TestQuorumOldSnapshot(t *testing.T) {
	t.Parallel()
	q := startNodes(t, 3, nil)
	a, b := q.backend(), q.backend()
	warmUp(t, a)
	warmUp(t, b)
	q.servers[1].MustDo("SAVE")
	q.proxies[2].Refuse()
	if _, err := a.Acquire(t.Context(), request("k", "a", time.Minute)); err != nil {
		t.Fatal(err)
	}
	q.servers[1].Kill()
	q.servers[1].Restart()
	if mark := q.servers[1].MustDo("EXISTS", q.prefix+"!node"); mark != int64(1) {
		t.Fatal("the snapshot is not there")
	}
	q.proxies[2].Resume()
	for start := time.Now(); time.Since(start) < 2*time.Second; {
		if _, err := b.Acquire(t.Context(), request("k", "b", time.Second)); err == nil {
			t.Fatalf("granted to a rival after %v", time.Since(start))
		}
		time.Sleep(20 * time.Millisecond) // between two questions of a rival
	}
}

// A node that comes back with an old snapshot does not vote for an owner either whose
// grant is in it: that was given back since, and the key granted to somebody else.
func TestQuorumSnapshotOfLostVote(t *testing.T) {
	t.Parallel()
	q := startNodes(t, 3, nil)
	p := q.beside()
	a, b := q.backend(), p.backend()
	for _, backend := range []*redislock.Quorum{a, b} {
		if _, err := backend.Inspect(t.Context(), "k"); err != nil { // all nodes are known
			t.Fatal(err)
		}
	}
	if _, err := a.Acquire(t.Context(), request("first", "a", time.Minute)); err != nil {
		t.Fatal(err)
	}
	eventually(t, "all nodes know the script", func() bool { return q.grants("first") == 3 })

	// The first vote reaches node 1 only, and its answer waits for the snapshot.
	q.proxies[0].Refuse()
	q.proxies[2].Refuse()
	q.proxies[1].Hold(servers.Down)
	voted := make(chan error, 1)
	go func() {
		_, err := a.Acquire(t.Context(), request("k", "a", time.Minute))
		voted <- err
	}()
	eventually(t, "node 1 has the grant", func() bool { return q.holds(1, "k") })
	q.servers[1].MustDo("SAVE")
	q.proxies[1].Resume()
	if err := <-voted; err == nil {
		t.Fatal("granted by one node")
	}
	eventually(t, "it is given back", func() bool { return !q.holds(1, "k") })

	p.proxies[0].Refuse()
	granted := time.Now()
	lease, err := b.Acquire(t.Context(), request("k", "b", time.Minute))
	if err != nil {
		t.Fatal(err)
	}
	q.servers[1].Kill()
	q.servers[1].Restart()
	if !q.holds(1, "k") {
		t.Fatal("the grant is not in the snapshot")
	}
	q.proxies[0].Resume()
	q.proxies[2].Resume()
	for err = nil; !errors.Is(err, driver.ErrHeld); { // a connection may have to be made anew
		var second driver.Lease
		second, err = a.Acquire(t.Context(), request("k", "a", time.Minute))
		if time.Since(granted) > lease.TTL {
			t.Fatalf("never refused: %v", err)
		}
		if err == nil {
			t.Fatalf("token %d is granted beside %d", second.Token, lease.Token)
		}
	}
}

// A client whose clock stood still, as in a machine that was suspended, does not
// get old tokens from nodes that have forgotten the key.
func TestQuorumOldProposal(t *testing.T) {
	t.Parallel()
	s := servers.StartRedis(t, nil)
	source := luaSource(t, "quorum/record", "quorum/queue", "quorum/marker", "quorum/acquire")
	c := redis.NewClient(&redis.Options{Addr: s.Addr()})
	defer c.Close()
	if err := c.Set(t.Context(), "p:!node", "0 "+s.RunID(), 0).Err(); err != nil {
		t.Fatal(err)
	}
	now := time.Now().UnixMicro()
	reply, err := c.Eval(t.Context(), source, []string{"p:{k}", "p:{k}:q", "p:!node", "p:!tokens"},
		"a", 1000000, "", 60000, 0, now-(2*time.Hour).Microseconds(), 1, 1020000, "").Slice()
	if err != nil {
		t.Fatal(err)
	}
	if token, ok := reply[2].(int64); !ok || token < now-(2*time.Second).Microseconds() {
		t.Errorf("the token is %v before the clock", time.Duration(now-token)*time.Microsecond)
	}
}

// A removal by force whose answer is late removes the holder, and not the next one, too.
func TestForceReleaseOnce(t *testing.T) {
	t.Parallel()
	s := servers.StartRedis(t, nil)
	p := servers.StartProxy(t, s.Addr())
	opts := redislock.Options{Prefix: newPrefix()}
	b := backend(t, client(t, s), opts)
	slow := redis.NewClient(&redis.Options{Addr: p.Addr()})
	t.Cleanup(func() { slow.Close() })
	tool := backend(t, slow, opts)
	if _, err := tool.ForceRelease(t.Context(), "other", 0); err != nil { // it is connected
		t.Fatal(err)
	}
	for i, owner := range []string{"stuck", "first", "second"} {
		req := request("k", owner, time.Minute)
		req.Enqueue = true
		if _, err := b.Acquire(t.Context(), req); errors.Is(err, driver.ErrHeld) != (i > 0) {
			t.Fatal(err)
		}
	}
	p.Delay(servers.Down, 400*time.Millisecond)
	removed, err := tool.ForceRelease(t.Context(), "k", 0)
	if err != nil || len(removed) != 1 || removed[0].Owner != "stuck" {
		t.Errorf("removed %+v, %v, want stuck", removed, err)
	}
	info, err := b.Inspect(t.Context(), "k")
	if err != nil || len(info.Holders) != 1 || info.Holders[0].Owner != "first" {
		t.Errorf("held by %+v, %v, want first", info.Holders, err)
	}
}

// waiting counts the tickets that nodes have for a key.
func (q *nodes) waiting(key string) int {
	q.t.Helper()
	n := 0
	for _, s := range q.servers {
		fields, _ := s.MustDo("HKEYS", record(q.prefix, key)).([]any)
		for _, f := range fields {
			if strings.HasPrefix(fmt.Sprint(f), "s") {
				n++
			}
		}
	}
	return n
}

// Waiters that give up leave no tickets behind, at whatever moment they do.
func TestQuorumCancelledWaiters(t *testing.T) {
	t.Parallel()
	q := startNodes(t, 3, nil)
	m := q.manager(nil)
	held, err := m.AcquireLock(t.Context(), "k", time.Minute)
	if err != nil {
		t.Fatal(err)
	}
	var wg sync.WaitGroup
	for range 8 {
		wg.Go(func() {
			for range longtest.Pick(15, 60) {
				ctx, cancel := context.WithTimeout(t.Context(), rand.N(3*time.Millisecond))
				if _, err := m.AcquireLock(ctx, "k", time.Minute); err == nil {
					t.Error("granted")
				}
				cancel()
			}
		})
	}
	wg.Wait()
	eventually(t, "no ticket is left", func() bool { return q.waiting("k") == 0 })
	if err := held.Release(t.Context()); err != nil {
		t.Error(err)
	}
}

// voteAtOnce checks that no node waits for a time before it votes.
func (q *nodes) voteAtOnce() {
	q.t.Helper()
	for n, s := range q.servers {
		var mark any
		eventually(q.t, "the node is marked", func() bool { // which a majority does not wait for
			mark = s.MustDo("GET", q.prefix+"!node")
			return mark != nil
		})
		if !strings.HasPrefix(fmt.Sprint(mark), "0") {
			q.t.Errorf("node %d votes only after %v", n, mark)
		}
	}
}

// A new quorum begins at once, however many ask at the same time.
func TestQuorumBeginsInCrowd(t *testing.T) {
	t.Parallel()
	for round := range longtest.Pick(1, 3) {
		q := startNodes(t, 3, nil)
		backends := []*redislock.Quorum{q.backend(), q.backend()}
		var wg sync.WaitGroup
		var failed atomic.Int64
		for i := range 32 {
			wg.Go(func() {
				time.Sleep(rand.N(10 * time.Millisecond))
				if _, err := backends[i%2].Acquire(t.Context(), request(fmt.Sprint("k", i), "a", time.Minute)); err != nil {
					failed.Add(1)
				}
			})
		}
		wg.Wait()
		q.voteAtOnce()
		if n := failed.Load(); n > 0 {
			t.Logf("round %d: %d calls failed", round, n)
		}
	}
}

// Close does not mind calls that are under way.
func TestQuorumCloseUnderWay(t *testing.T) {
	t.Parallel()
	q := startNodes(t, 3, nil)
	clients := q.clients()
	for range longtest.Pick(5, 40) {
		b, err := redislock.NewQuorum(clients, q.options())
		if err != nil {
			t.Fatal(err)
		}
		var wg sync.WaitGroup
		for i := range 8 {
			wg.Go(func() {
				for {
					lease, err := b.Acquire(t.Context(), request("k", fmt.Sprint(i), time.Second))
					if errors.Is(err, driver.ErrClosed) {
						return
					}
					if err == nil {
						_ = b.Release(t.Context(), lease)
					}
				}
			})
		}
		time.Sleep(5*time.Millisecond + rand.N(5*time.Millisecond)) // calls are under way
		if err := b.Close(); err != nil {
			t.Error(err)
		}
		wg.Wait()
	}
}

// The queue outlasts its tickets, however short the memory for tokens is.
func TestQueueOutlastsTickets(t *testing.T) {
	t.Parallel()
	s := servers.StartRedis(t, nil)
	c := redis.NewClient(&redis.Options{Addr: s.Addr()})
	defer c.Close()
	prefix := newPrefix()
	b, err := redislock.New(c, &redislock.Options{Prefix: prefix, KeepTokens: time.Minute, LivenessWindow: time.Hour})
	if err != nil {
		t.Fatal(err)
	}
	defer b.Close()
	if _, err := b.Acquire(t.Context(), request("k", "a", time.Minute)); err != nil {
		t.Fatal(err)
	}
	wait := request("k", "b", time.Second)
	wait.Enqueue = true
	if _, err := b.Acquire(t.Context(), wait); !errors.Is(err, driver.ErrHeld) {
		t.Fatal(err)
	}
	for _, key := range []string{record(prefix, "k"), record(prefix, "k") + ":q"} {
		if left := s.MustDo("PTTL", key).(int64); left < (90 * time.Minute).Milliseconds() {
			t.Errorf("%s is kept for %d ms, its ticket for 90 minutes", key, left)
		}
	}
}

// A new quorum begins at once, also if the first to ask gives up meanwhile.
func TestQuorumBeginsThoughGivenUp(t *testing.T) {
	t.Parallel()
	for round := range longtest.Pick(2, 5) {
		q := startNodes(t, 3, nil)
		b := q.backend()
		ctx, cancel := context.WithTimeout(t.Context(), time.Duration(round)*1500*time.Microsecond)
		_, _ = b.Acquire(ctx, request("first", "a", time.Minute))
		cancel()
		if _, err := b.Acquire(t.Context(), request("k", "a", time.Minute)); err != nil {
			t.Errorf("round %d: %v", round, err)
		}
		q.voteAtOnce()
	}
}

// luaSource makes a script of Lua files. It takes no bound on the clock, and does not return the time.
func luaSource(t *testing.T, names ...string) string {
	t.Helper()
	return strings.Replace(luaFiles(t, "server/clock"), "table.remove(ARGV)", "''", 1) + luaFiles(t, names...)
}

// luaFiles concatenates Lua files. Those of an internal package are named PACKAGE/FILE.
func luaFiles(t *testing.T, names ...string) string {
	t.Helper()
	var source strings.Builder
	for _, name := range names {
		dir, file := path.Split(name)
		if dir != "" {
			dir = "internal/" + dir
		}
		text, err := os.ReadFile("../../backends/redislock/" + dir + "lua/" + file + ".lua")
		if err != nil {
			t.Fatal(err)
		}
		source.WriteString(string(text))
	}
	return source.String()
}

// The token of an attempt that has failed, arriving late, does not replace that
// of a later attempt of the same owner.
func TestQuorumLateToken(t *testing.T) {
	t.Parallel()
	s := servers.StartRedis(t, nil)
	c := redis.NewClient(&redis.Options{Addr: s.Addr()})
	defer c.Close()
	if err := c.Set(t.Context(), "p:!node", "0 "+s.RunID(), 0).Err(); err != nil {
		t.Fatal(err)
	}
	keys := []string{"p:{k}", "p:{k}:q", "p:!node", "p:!tokens"}
	acquire := func(attempt int) int64 {
		t.Helper()
		reply, err := c.Eval(t.Context(), luaSource(t, "quorum/record", "quorum/queue", "quorum/marker", "quorum/acquire"), keys,
			"a", 60000000, "", 60000, 0, 0, attempt, 1020000).Slice()
		if err != nil {
			t.Fatal(err)
		}
		return reply[2].(int64)
	}
	first := acquire(1)
	if err := c.Eval(t.Context(), luaSource(t, "quorum/record", "quorum/queue", "quorum/rollback"), keys, "a", 1, 0, 0, "", 60000).Err(); err != nil {
		t.Fatal(err)
	}
	second := acquire(2)
	if second <= first {
		t.Fatalf("token %d after %d", second, first)
	}
	set, err := c.Eval(t.Context(), luaSource(t, "quorum/record", "quorum/commit"), keys, "a", first, 1).Int()
	if err != nil || set != 0 {
		t.Errorf("set: %d, %v", set, err)
	}
	if token := acquire(2); token != second {
		t.Errorf("token %d became %d", second, token)
	}
}

// What a renewal has confirmed is not given back by a vote that was lost, whose
// message arrives late.
func TestQuorumLateGiveBack(t *testing.T) {
	t.Parallel()
	s := servers.StartRedis(t, nil)
	c := redis.NewClient(&redis.Options{Addr: s.Addr()})
	defer c.Close()
	if err := c.Set(t.Context(), "p:!node", "0 "+s.RunID(), 0).Err(); err != nil {
		t.Fatal(err)
	}
	keys := []string{"p:{k}", "p:{k}:q", "p:!node", "p:!tokens"}
	reply, err := c.Eval(t.Context(), luaSource(t, "quorum/record", "quorum/queue", "quorum/marker", "quorum/acquire"), keys,
		"a", 60000000, "", 60000, 0, 0, 1, 1020000).Slice()
	if err != nil {
		t.Fatal(err)
	}
	extend := func() {
		t.Helper()
		kept, err := c.Eval(t.Context(), luaSource(t, "quorum/record", "quorum/marker", "quorum/extend"), []string{keys[0], keys[2], keys[3]}, 60000, "", "a", reply[2], 60000000, 1).Slice()
		if err != nil || kept[0] != int64(1) {
			t.Fatalf("renewed: %v, %v", kept, err)
		}
	}
	extend()
	if err := c.Eval(t.Context(), luaSource(t, "quorum/record", "quorum/queue", "quorum/rollback"), keys, "a", 1, 0, 0, "", 60000).Err(); err != nil {
		t.Fatal(err)
	}
	extend()
}

// A waiter that wins while a node is away has a ticket there, which goes with the
// release, whether or not a renewal has given the node the grant.
func TestQuorumReleaseDropsTicket(t *testing.T) {
	t.Parallel()
	const away = 2
	q := startNodes(t, 3, nil)
	long := func(o *redislock.QuorumOptions) { o.LivenessWindow, o.MaxTTL = time.Hour, time.Minute } // nothing lapses
	a, b := q.backend(long), q.beside().backend(long)
	for _, key := range []string{"renewed", "not renewed"} {
		held, err := b.Acquire(t.Context(), request(key, "b", time.Minute))
		if err != nil {
			t.Fatal(err)
		}
		q.awaitGrants(key)
		waiter := request(key, "a", time.Minute)
		waiter.Enqueue = true
		if _, err := a.Acquire(t.Context(), waiter); !errors.Is(err, driver.ErrHeld) {
			t.Fatal(err)
		}
		eventually(t, "all nodes have the ticket", func() bool { return q.waiting(key) == 3 })
		q.proxies[away].Refuse()
		if err := b.Release(t.Context(), held); err != nil {
			t.Fatal(err)
		}
		eventually(t, "all nodes are free", func() bool { return q.grants(key) == 0 })
		lease, err := a.Acquire(t.Context(), waiter)
		if err != nil {
			t.Fatal(err)
		}
		q.proxies[away].Resume()
		if key == "renewed" {
			eventually(t, "the node has the grant", func() bool {
				batch := []driver.Renewal{{Lease: lease}}
				a.Extend(t.Context(), batch)
				return batch[0].Err == nil && q.holds(away, key)
			})
		}
		if err := a.Release(t.Context(), lease); err != nil {
			t.Fatal(err)
		}
		eventually(t, "no ticket is left", func() bool { return q.waiting(key) == 0 })
	}
}

// A lock that is given up while a renewal is under way is not given to the node that
// lacks it.
func TestQuorumReleaseDuringRenewal(t *testing.T) {
	t.Parallel()
	q := startNodes(t, 3, nil)
	a := q.backend()
	if _, err := a.Inspect(t.Context(), "k"); err != nil { // the quorum has begun
		t.Fatal(err)
	}
	q.voteAtOnce()
	q.proxies[2].Refuse()
	lease, err := a.Acquire(t.Context(), request("k", "a", time.Minute))
	if err != nil {
		t.Fatal(err)
	}
	q.proxies[2].Resume()
	q.proxies[1].Delay(servers.Down, 200*time.Millisecond) // without this node there is no majority
	begin := func(what string, call func(), nodes ...int) <-chan struct{} {
		scripts := func(node int) int64 {
			c := q.servers[node].Commands()
			return c["evalsha"] + c["eval"]
		}
		before, done := make([]int64, len(nodes)), make(chan struct{})
		for i, node := range nodes {
			before[i] = scripts(node)
		}
		go func() {
			defer close(done)
			call()
		}()
		for i, node := range nodes {
			eventually(t, what+" has reached the node", func() bool { return scripts(node) > before[i] })
		}
		return done
	}
	renewed := begin("the renewal", func() { a.Extend(t.Context(), []driver.Renewal{{Lease: lease}}) }, 1, 2)
	released := begin("the release", func() { _ = a.Release(t.Context(), lease) }, 2)
	<-renewed
	<-released
	if err := a.Close(); err != nil { // and with it all that is under way
		t.Error(err)
	}
	if n := q.grants("k"); n != 0 {
		t.Errorf("%d nodes have a grant that was given up", n)
	}
}
