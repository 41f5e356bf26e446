package pglock_test

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/backends/pglock"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/longtest"
	"github.com/go-dlm/dlm/tests/rig"
	"github.com/go-dlm/dlm/tests/servers"
)

// advisory returns a backend, which the test need not close.
func (r *fixture) advisory(pool *pgxpool.Pool, opts *pglock.AdvisoryOptions) *pglock.Advisory {
	r.Helper()
	a, err := pglock.NewAdvisory(pool, opts)
	if err != nil {
		r.Fatal(err)
	}
	r.Cleanup(func() { a.Close() })
	return a
}

// advise returns a manager with advisory locks, which the test need not close.
func (r *fixture) advise(pool *pgxpool.Pool, cfg *dlm.LockConfig, opts *pglock.AdvisoryOptions) *dlm.Manager {
	r.Helper()
	return r.Manage(r.advisory(pool, opts), cfg)
}

// unlocked waits until no advisory lock is left but those of the sessions
// themselves, and nothing is in the tables.
func (r *fixture) unlocked(sessions int) {
	r.Helper()
	r.Until("nothing is left", func() bool {
		rows := r.s.MustDo("postgres", `select (select count(*) from dlm.adv_tickets) + (select count(*) from dlm.adv_holds),
			(select count(*) from pg_locks where locktype = 'advisory')`)
		return rows[0][0] == "0" && rows[0][1] == strconv.Itoa(sessions)
	})
}

// holderEnv has the URL of a server in the environment of a process that takes
// locks and keeps them.
const holderEnv = "DLM_TEST_ADVISORY_HOLDER"

// hold takes "a", and waits for "b" which another process has, until it is killed.
func hold(url string) {
	fail := func(err error) {
		fmt.Println("error:", err)
		os.Exit(1)
	}
	ctx := context.Background()
	pool, err := pgxpool.New(ctx, url)
	if err != nil {
		fail(err)
	}
	m, err := pglock.NewAdvisoryLockManager(pool, nil, &pglock.AdvisoryOptions{SessionTimeout: time.Hour})
	if err != nil {
		fail(err)
	}
	if _, err := m.AcquireLock(ctx, "a", time.Hour); err != nil {
		fail(err)
	}
	fmt.Println("holding")
	if _, err := m.AcquireLock(ctx, "b", time.Hour); err != nil {
		fail(err)
	}
	fmt.Println("done")
	select {}
}

// A process that is killed loses its locks and its places at once, though they were
// asked for an hour and its session timeout is as long.
func TestAdvisoryProcessKilled(t *testing.T) {
	t.Parallel()
	r := newFixture(t, nil)
	a := r.advisory(r.pool(""), nil)
	m := r.advise(r.pool(""), nil, nil)
	held := r.Acquire(m, "b", time.Minute)
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command(self)
	cmd.Env = append(os.Environ(), holderEnv+"="+r.s.URL("postgres"))
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	out, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	if line, err := bufio.NewReader(out).ReadString('\n'); line != "holding\n" {
		t.Fatalf("the process says %q, %v", line, err)
	}
	r.queued(a, "b", 1)
	waiter := r.AcquireAsync(m, "a", time.Minute)
	r.queued(a, "a", 1)
	if err := cmd.Process.Kill(); err != nil {
		t.Fatal(err)
	}
	_ = cmd.Wait() // it was killed
	next := r.Await(waiter, "the waiter")
	behind := r.AcquireAsync(m, "b", time.Minute)
	r.queued(a, "b", 1)
	r.release(held)
	r.release(r.Await(behind, "the waiter"))
	r.release(next)
	r.unlocked(2)
}

// noHeartbeats leaves only the connection's end to report the loss of a lock with a long TTL.
var noHeartbeats = &pglock.AdvisoryOptions{SessionTimeout: time.Hour}

// When the connection is lost, all locks on it are, at once; waiters come again, and
// new locks have larger tokens.
func TestAdvisorySessionEnds(t *testing.T) {
	t.Parallel()
	for name, end := range map[string]func(*fixture, *cut){
		"cut":        func(_ *fixture, c *cut) { c.proxy.Reset() },
		"terminated": func(r *fixture, _ *cut) { r.terminate() },
		"killed":     func(r *fixture, _ *cut) { r.s.Kill(); r.s.Restart() },
		"fast":       func(r *fixture, _ *cut) { r.s.Stop(syscall.SIGINT); r.s.Restart() },
		"immediate":  func(r *fixture, _ *cut) { r.s.Stop(syscall.SIGQUIT); r.s.Restart() },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			restarts := name != "cut" && name != "terminated"
			var cfg *servers.PostgresConfig
			if restarts {
				cfg = durable
			}
			r := newFixture(t, cfg)
			c := newCut(t, r.s.Addr())
			m := r.advise(newPool(t, r.s.URL("postgres")+"&application_name=target", c.dial), retryForever, noHeartbeats)
			other := r.advise(r.pool(""), nil, nil)
			j := r.advisory(r.pool(""), nil)
			var locks []*dlm.Lock
			for i := range 20 {
				locks = append(locks, r.Acquire(m, fmt.Sprint("k", i), time.Hour))
			}
			theirs := r.Acquire(other, "other", time.Hour)
			waiter := r.AcquireAsync(m, "other", time.Minute)
			r.queued(j, "other", 1)
			end(r, c)
			for _, l := range locks {
				r.Lost(l, driver.ReasonSession)
				if err := l.Release(t.Context()); !errors.Is(err, dlm.ErrLost) {
					t.Errorf("release of a lost lock: %v", err)
				}
			}
			next := r.Acquire(other, "k0", time.Minute)
			if next.Token <= locks[0].Token {
				t.Errorf("token %d follows %d", next.Token, locks[0].Token)
			}
			r.release(next)
			if restarts {
				r.Lost(theirs, driver.ReasonSession)
			} else {
				r.release(theirs)
			}
			r.release(r.Await(waiter, "the waiter"))
			again := r.Acquire(m, "k1", time.Minute)
			r.release(again)
			r.Until("nothing is left", func() bool {
				return r.s.MustDo("postgres", "select count(*) from dlm.adv_tickets")[0][0] == "0"
			})
		})
	}
}

func (r *fixture) terminate() {
	r.s.MustDo("postgres", "select pg_terminate_backend(pid) from pg_stat_activity where application_name = 'target'")
}

// A server that has become silent is noticed, within half of the session time-out;
// the session that it still has is ended when there is a connection again.
func TestAdvisoryBlackhole(t *testing.T) {
	t.Parallel()
	r := newFixture(t, nil)
	c := newCut(t, r.s.Addr())
	opts := &pglock.AdvisoryOptions{SessionTimeout: 8 * time.Second}
	var route atomic.Pointer[cut]
	route.Store(c)
	m := r.advise(newPool(t, r.s.URL("postgres"), func(ctx context.Context, network, addr string) (net.Conn, error) {
		return route.Load().dial(ctx, network, addr)
	}), nil, opts)
	other := r.advise(r.pool(""), nil, nil)
	held := r.Acquire(m, "k", time.Hour)
	if left := time.Until(held.Deadline()); left > opts.SessionTimeout {
		t.Errorf("the deadline is %v away, with a session time-out of %v", left, opts.SessionTimeout)
	}
	waiter := r.AcquireAsync(other, "k", time.Minute)
	r.queued(r.advisory(r.pool(""), nil), "k", 1)
	c.proxy.Blackhole()
	r.EndsBy(held, time.Now().Add(opts.SessionTimeout))
	// The server does not know yet, so nobody has the key.
	select {
	case <-waiter:
		t.Error("the server freed the key of a session that it had")
	default:
	}
	route.Store(newCut(t, r.s.Addr()))
	r.Until("there is a session again", func() bool {
		l, err := m.TryLock(t.Context(), "another", time.Minute)
		if err != nil {
			return false
		}
		r.release(l)
		return true
	})
	next := r.Await(waiter, "the waiter")
	if next.Token <= held.Token {
		t.Errorf("token %d follows %d", next.Token, held.Token)
	}
	r.release(next)
	r.unlocked(3)
}

// A proxy keeps the session of a silently dead connection alive. An idle backend ends it
// all the same, after the lock's deadline.
func TestAdvisoryStrandedSessionEnds(t *testing.T) {
	t.Parallel()
	r := newFixture(t, nil)
	c := newCut(t, r.s.Addr())
	a := r.advisory(newPool(t, r.s.URL("postgres"), c.dial), &pglock.AdvisoryOptions{SessionTimeout: 8 * time.Second})
	start := time.Now()
	lease := r.Granted(a, alone("k", "a"))
	c.proxy.Strand()
	r.Acquire(r.advise(r.pool(""), nil, nil), "k", time.Minute)
	if early := time.Until(start.Add(lease.TTL*99/100 - lease.Age)); early > 0 {
		t.Errorf("the key was granted %v before the deadline", early)
	}

	// So does a backend that is closed.
	c = newCut(t, r.s.Addr())
	a = r.advisory(newPool(t, r.s.URL("postgres"), c.dial), nil)
	r.Granted(a, alone("closed", "a"))
	c.proxy.Strand()
	r.Must(a.Close())
	r.Acquire(r.advise(r.pool(""), nil, nil), "closed", time.Minute)
}

// A failover forgets all locks. Whoever is told of it in time loses them before the
// new primary knows anybody, and tokens go on rising if it had them all.
func TestAdvisoryFailover(t *testing.T) {
	t.Parallel()
	r := newFixture(t, durable)
	replica := servers.StartPostgres(t, &servers.PostgresConfig{ReplicaOf: r.s})
	url := fmt.Sprintf("postgres://postgres@%s,%s/postgres?sslmode=disable&target_session_attrs=read-write", r.s.Addr(), replica.Addr())
	a, b := r.advise(newPool(t, url, nil), nil, noHeartbeats), r.advise(newPool(t, url, nil), retryForever, nil)
	held := r.Acquire(a, "k", time.Hour)
	waiter := r.AcquireAsync(b, "k", time.Minute)
	r.queued(r.advisory(r.pool(""), nil), "k", 1)
	r.awaitReplay(replica)
	r.s.Kill()
	r.Lost(held, driver.ReasonSession)
	replica.Promote()
	next := r.Await(waiter, "the waiter")
	if next.Token <= held.Token {
		t.Errorf("token %d follows %d", next.Token, held.Token)
	}
	r.release(next)
}

// Through a pooler that takes sessions away it is refused, also if there is only
// one to be had; through one that leaves them alone it works.
func TestAdvisoryBehindPgBouncer(t *testing.T) {
	t.Parallel()
	for _, connections := range []int{1, 4} {
		t.Run(fmt.Sprint("transaction/", connections), func(t *testing.T) {
			t.Parallel()
			r := newFixture(t, nil)
			p := servers.StartPgBouncer(t, r.s, "transaction", connections)
			for range 3 {
				a := r.advisory(newPool(t, p.URL("postgres")+"&default_query_exec_mode=exec", nil), nil)
				_, err := a.Acquire(t.Context(), driver.Request{Key: "k", Owner: "a", TTL: time.Minute, Limit: 1})
				e, ok := errors.AsType[*pglock.ServerError](err)
				if !ok || e.Problem != pglock.ProblemPooling || !errors.Is(err, driver.ErrInvalid) {
					t.Errorf("%v, want %s", err, pglock.ProblemPooling)
				}
				expectFinding(t, findings(t, a), "pooling", driver.SeverityCritical, "pooler")
			}
			if n := r.s.MustDo("postgres", "select count(*) from pg_locks where locktype = 'advisory'")[0][0]; n != "0" {
				t.Errorf("%s advisory locks are left", n)
			}
		})
	}
	t.Run("session", func(t *testing.T) {
		t.Parallel()
		r := newFixture(t, nil)
		p := servers.StartPgBouncer(t, r.s, "session", 8)
		m := r.advise(newPool(t, p.URL("postgres"), nil), nil, nil)
		other := r.advise(r.pool(""), nil, nil)
		held := r.Acquire(m, "k", time.Minute)
		waiter := r.AcquireAsync(other, "k", time.Minute)
		r.queued(r.advisory(r.pool(""), nil), "k", 1)
		r.release(held)
		r.release(r.Await(waiter, "the waiter"))
		if err := m.Close(t.Context()); err != nil {
			t.Error(err)
		}
		// The pooler gives the session to the next one as new.
		again := r.advise(newPool(t, p.URL("postgres"), nil), nil, nil)
		r.release(r.Acquire(again, "k", time.Minute))
		r.unlocked(3)
	})
}

// A session that somebody takes away in the middle is found out by the next call,
// before it does anything.
func TestAdvisorySessionIsSwapped(t *testing.T) {
	t.Parallel()
	r := newFixture(t, nil)
	s := r.s
	for _, text := range []string{
		"select dlm.adv_acquire_v1(1, 2, 'k', 'o', 0, 1, 0, 1)", "select dlm.adv_release_v1(1, 2, 3, 1)", "select dlm.adv_undo_v1(1, 2, 0)",
		"select dlm.adv_withdraw_v1(1, 2, 3, 'k', 'o')",
	} {
		_, err := s.Do(t.Context(), "postgres", text)
		if err == nil || !strings.Contains(err.Error(), "DL002") {
			t.Errorf("%s: %v, want DL002", text, err)
		}
	}
}

// Many waiters are served in the order in which they came, and nobody stalls
// the server.
func TestAdvisoryManyWaiters(t *testing.T) {
	t.Parallel()
	r := newFixture(t, nil)
	count, managers := longtest.Pick(12, 1000), 4
	c := &counter{}
	var all []*dlm.Manager
	for range managers {
		all = append(all, r.advise(r.pool(""), &dlm.LockConfig{Observer: c}, nil))
	}
	held := r.Acquire(all[0], "k", time.Minute)
	ctx, cancel := context.WithTimeout(t.Context(), 4*rig.Timeout)
	defer cancel()
	var wg sync.WaitGroup
	defer wg.Wait()
	var mu sync.Mutex
	var order []int
	for i := range count {
		wg.Go(func() {
			l, err := all[i%managers].AcquireLock(ctx, "k", 10*time.Minute)
			if err != nil {
				t.Errorf("waiter %d: %v", i, err)
				return
			}
			mu.Lock()
			order = append(order, i)
			mu.Unlock()
			r.release(l)
		})
		r.Until("it is in the queue", func() bool { return c.waiting.Load() == int64(i+1) })
	}
	began := time.Now()
	r.release(held)
	wg.Wait()
	t.Logf("%d waiters in %v", count, time.Since(began))
	for i, n := range order {
		if i != n {
			t.Fatalf("waiter %d was served as number %d", n, i)
		}
	}
	r.unlocked(managers)
}

// request asks for the key "k".
func request(owner string, mode driver.Mode) driver.Request {
	return driver.Request{Key: "k", Owner: owner, TTL: time.Minute, Limit: 1, Mode: mode, Enqueue: true, Manager: "m"}
}

// hears returns the owners whom a backend wakes.
func (r *fixture) hears(a *pglock.Advisory) <-chan driver.Event {
	events := make(chan driver.Event, 10000)
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	r.Cleanup(wg.Wait)
	r.Cleanup(cancel)
	wg.Go(func() {
		_ = a.Listen(ctx, "m", func(e driver.Event) { events <- e })
	})
	select {
	case <-events:
	case <-time.After(rig.Timeout):
		r.Fatal("the subscription never stood")
	}
	return events
}

// claims repeats a request that was refused, once it is woken, and only then. It
// fails if nobody wakes it.
func (r *fixture) claims(a *pglock.Advisory, events <-chan driver.Event, req driver.Request) driver.Lease {
	r.Helper()
	for {
		lease, err := a.Acquire(r.Context(), req)
		if err == nil {
			return lease
		}
		if strings.Contains(err.Error(), "SQLSTATE 55P03") {
			continue // the concurrent release took more than lock_timeout to commit
		}
		if !errors.Is(err, driver.ErrHeld) {
			r.Fatal(err)
		}
		for woken := false; !woken; {
			select {
			case e := <-events:
				woken = e.Kind == driver.EventWake && e.Lease.Owner == req.Owner
			case <-time.After(rig.Timeout):
				r.Fatalf("nobody woke %q, for whom the key is free", req.Owner)
			}
		}
	}
}

// A release, or a withdrawal, that meets a request on its way never leaves it
// asleep: no waiter here looks by itself.
func TestAdvisoryWakeUpIsNotLost(t *testing.T) {
	t.Parallel()
	r := newFixture(t, nil)
	a, b := r.advisory(r.pool(""), nil), r.advisory(r.pool(""), nil)
	woken := r.hears(b)
	rounds := longtest.Pick(60, 1500)
	release := func(lease driver.Lease) {
		if err := a.Release(context.Background(), lease); err != nil {
			t.Error(err)
		}
	}
	for i := range rounds {
		lease, err := a.Acquire(t.Context(), request(fmt.Sprint("a", i), driver.Exclusive))
		if err != nil {
			t.Fatal(err)
		}
		var wg sync.WaitGroup
		wg.Go(func() { release(lease) })
		got := r.claims(b, woken, request(fmt.Sprint("b", i), driver.Exclusive))
		wg.Wait()
		if err := b.Release(t.Context(), got); err != nil {
			t.Fatal(err)
		}
	}
	// A reader comes up behind a writer who gives up, while others read.
	held, err := a.Acquire(t.Context(), request("reader", driver.Shared))
	if err != nil {
		t.Fatal(err)
	}
	for i := range rounds {
		writer := fmt.Sprint("w", i)
		if _, err := a.Acquire(t.Context(), request(writer, driver.Exclusive)); !errors.Is(err, driver.ErrHeld) {
			t.Fatal(err)
		}
		var wg sync.WaitGroup
		wg.Go(func() { release(driver.Lease{Key: "k", Owner: writer}) })
		got := r.claims(b, woken, request(fmt.Sprint("r", i), driver.Shared))
		wg.Wait()
		if err := b.Release(t.Context(), got); err != nil {
			t.Fatal(err)
		}
	}
	release(held)
	r.unlocked(2)
}

// Calls that meet share requests, in which each gets what it would get alone: free keys
// are granted, held ones refused, and who waits for a key that is given up is woken.
func TestAdvisoryBatches(t *testing.T) {
	t.Parallel()
	r := newFixture(t, nil)
	a, b := r.advisory(r.pool(""), nil), r.advisory(r.pool(""), nil)
	woken := r.hears(b)
	warmUp(t, a)
	const count = 40
	req := func(owner string, i int) driver.Request {
		req := request(fmt.Sprint(owner, i), driver.Exclusive)
		req.Key = fmt.Sprint("k", i)
		return req
	}
	// The table is locked until one of them waits for it, and the others for that.
	meet := func(call func(i int)) {
		conn, err := pgx.Connect(t.Context(), r.s.URL("postgres"))
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close(context.Background())
		if _, err := conn.Exec(t.Context(), "begin; lock table dlm.adv_holds in access exclusive mode"); err != nil {
			t.Fatal(err)
		}
		var wg sync.WaitGroup
		for i := range count {
			wg.Go(func() { call(i) })
		}
		r.Until("a call waits", func() bool {
			return r.s.MustDo("postgres", "select count(*) from pg_locks where not granted and relation = 'dlm.adv_holds'::regclass")[0][0] != "0"
		})
		if _, err := conn.Exec(t.Context(), "commit"); err != nil {
			t.Fatal(err)
		}
		wg.Wait()
	}
	theirs, err := b.Acquire(t.Context(), req("b", 0))
	if err != nil {
		t.Fatal(err)
	}
	var leases [count]driver.Lease
	meet(func(i int) {
		req := req("a", i)
		req.Enqueue = false
		err := driver.ErrNotApplied
		for errors.Is(err, driver.ErrNotApplied) { // a busy machine may keep the table locked for too long
			leases[i], err = a.Acquire(t.Context(), req)
		}
		held, _ := errors.AsType[*driver.HeldError](err)
		if i == 0 && (held == nil || held.Holder != theirs.Owner) || i > 0 && (err != nil || leases[i].Token == 0) {
			t.Errorf("key %d: %+v, %v", i, leases[i], err)
		}
	})
	waiting := make(map[string]bool)
	for i := 1; i < count; i++ {
		for range 2 { // the second request relies on being woken
			if _, err := b.Acquire(t.Context(), req("b", i)); !errors.Is(err, driver.ErrHeld) {
				t.Fatalf("key %d is held, and a request got %v", i, err)
			}
		}
		waiting[fmt.Sprint("b", i)] = true
	}
	meet(func(i int) {
		if i == 0 {
			return
		}
		if err := a.Release(t.Context(), leases[i]); err != nil {
			t.Error(err)
		}
	})
	for len(waiting) > 0 {
		select {
		case e := <-woken:
			delete(waiting, e.Lease.Owner)
		case <-time.After(rig.Timeout):
			t.Fatalf("nobody woke %v", waiting)
		}
	}
	for i := range count {
		lease, err := b.Acquire(t.Context(), req("b", i))
		if err != nil {
			t.Fatal(err)
		}
		if err := b.Release(t.Context(), lease); err != nil {
			t.Error(err)
		}
	}
	r.unlocked(2)
}

// The head of the queue dies while the key is free: the next one gets it when it
// looks.
func TestAdvisoryHeadDies(t *testing.T) {
	t.Parallel()
	r := newFixture(t, nil)
	a := r.advisory(r.pool(""), nil)
	dead := r.advisory(r.pool("&application_name=target"), nil)
	m := r.advise(r.pool(""), nil, nil)
	lease, err := a.Acquire(t.Context(), request("a", driver.Exclusive))
	if err != nil {
		t.Fatal(err)
	}
	for i := range 5 { // nobody listens to their wake-ups
		if _, err := dead.Acquire(t.Context(), request(fmt.Sprint("dead", i), driver.Exclusive)); !errors.Is(err, driver.ErrHeld) {
			t.Fatal(err)
		}
	}
	waiter := r.AcquireAsync(m, "k", time.Minute)
	r.queued(a, "k", 6)
	if err := a.Release(t.Context(), lease); err != nil {
		t.Fatal(err)
	}
	if _, err := a.Acquire(t.Context(), driver.Request{Key: "k", Owner: "c", TTL: time.Minute, Limit: 1}); !errors.Is(err, driver.ErrHeld) {
		t.Errorf("a request without a ticket passed the queue: %v", err)
	}
	began := time.Now()
	r.terminate()
	r.release(r.Await(waiter, "the waiter"))
	t.Logf("served %v after the death of the head", time.Since(began))
	if err := dead.Close(); err != nil {
		t.Error(err)
	}
	r.unlocked(2)
}

// Two keys with the same number are told apart.
func TestAdvisoryCollision(t *testing.T) {
	t.Parallel()
	r := newFixture(t, nil)
	a := r.advisory(r.pool(""), nil)
	if _, err := a.Acquire(t.Context(), request("a", driver.Exclusive)); err != nil {
		t.Fatal(err)
	}
	number := r.s.MustDo("postgres", "select number from dlm.adv_holds")[0][0]
	rows := r.s.MustDo("postgres", `select set_config('dlm_adv.session', '5', false); select pg_advisory_lock(5);
		select a.status, convert_from(a.holder, 'UTF8') from dlm.adv_acquire_v1(5, `+number+`, 'other', 'o', 0, 1, 0, 1) a`)
	if rows[0][0] != "5" || rows[0][1] != "k" {
		t.Errorf("%v, want status 5 and the other key", rows)
	}
	if err := a.Release(t.Context(), driver.Lease{Key: "k", Owner: "a"}); err != nil {
		t.Error(err)
	}
	r.unlocked(1)
}

// What a server may have set against idle sessions, slow statements and dirty reads
// does not touch the session.
func TestAdvisoryServerSettings(t *testing.T) {
	t.Parallel()
	r := newFixture(t, private)
	r.s.MustDo("postgres", "create role brief login superuser")
	for _, setting := range []string{
		"idle_session_timeout = '1s'", "idle_in_transaction_session_timeout = '500ms'",
		"default_transaction_isolation = 'serializable'", "synchronous_commit = off",
		"statement_timeout = '500ms'", "lock_timeout = '1ms'",
	} {
		r.s.MustDo("postgres", "alter role brief set "+setting)
	}
	m := r.advise(newPool(t, r.s.URLFor("brief", "", "postgres"), nil), retryForever, &pglock.AdvisoryOptions{SessionTimeout: time.Minute})
	held := r.Acquire(m, "k", time.Hour)
	l := r.load(8, m)
	l.goesOn(10)
	l.stop()
	idle := time.NewTimer(3 * time.Second)
	defer idle.Stop()
	select {
	case <-held.Done():
		t.Errorf("lost: %v", held.Err())
	case <-idle.C:
	}
	r.release(held)
}

// A statement that the server breaks off leaves no lock behind.
func TestAdvisoryStatementsFail(t *testing.T) {
	t.Parallel()
	r := newFixture(t, nil)
	a, b := r.advisory(r.pool("&application_name=target"), nil), r.advisory(r.pool(""), nil)
	warmUp(t, a)
	warmUp(t, b)
	tx := r.begin("lock table dlm.adv_holds in access exclusive mode")
	_, err := a.Acquire(t.Context(), request("a", driver.Exclusive))
	if !errors.Is(err, driver.ErrNotApplied) {
		t.Errorf("%v, want ErrNotApplied", err)
	}
	r.Must(tx.Commit(t.Context()))
	r.unlocked(2)
	lease, err := b.Acquire(t.Context(), request("b", driver.Exclusive))
	if err != nil {
		t.Fatal(err)
	}
	if err := b.Release(t.Context(), lease); err != nil {
		t.Error(err)
	}
}

// A ticket that was made by a call which then failed does not stay behind.
func TestAdvisoryTicketIsWithdrawn(t *testing.T) {
	t.Parallel()
	r := newFixture(t, nil)
	// From here on whoever asks again with a ticket is refused.
	r.s.MustDo("postgres", `create sequence refusals;
		alter function dlm.adv_acquire_v1 rename to adv_acquire_really;
		create function dlm.adv_acquire_v1(
			p_session bigint, p_number bigint, p_key bytea, p_owner bytea, p_mode int, p_want int, p_ticket bigint, p_enqueue int,
			out status int, out number bigint, out holder bytea, out place bigint, out ticket bigint, out swept boolean
		) language plpgsql as $$
		begin
			if p_ticket <> 0 then
				perform nextval('refusals'); -- remains
				raise exception 'no memory left' using errcode = '53200';
			end if;
			select x.status, x.number, x.holder, x.place, x.ticket, x.swept into status, number, holder, place, ticket, swept
			from dlm.adv_acquire_really(p_session, p_number, p_key, p_owner, p_mode, p_want, p_ticket, p_enqueue) x;
		end $$`)
	a, b := r.advise(r.pool(""), nil, nil), r.advise(r.pool(""), nil, nil)
	held := r.Acquire(a, "k", time.Minute)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	failed := make(chan error, 1)
	go func() {
		_, err := b.AcquireLock(ctx, "k", time.Minute)
		failed <- err
	}()
	r.Until("the caller was refused and asked again", func() bool {
		n, _ := strconv.Atoi(r.s.MustDo("postgres", "select last_value from refusals")[0][0]) // digits
		return n > 1
	})
	cancel()
	if err := <-failed; err == nil {
		t.Error("the lock was granted though another manager has it")
	}
	r.Until("the ticket is withdrawn", func() bool {
		return r.s.MustDo("postgres", "select count(*) from dlm.adv_tickets")[0][0] == "0"
	})
	r.release(held)
}

// A holder that is asked to give up its grant before it knows that it has it is asked
// again. If that fails, it may have given up all the same.
func TestAdvisoryForceIsRepeated(t *testing.T) {
	t.Parallel()
	r := newFixture(t, nil)
	// The first request does not reach the holder, nor does number 1000, and the next one fails.
	r.s.MustDo("postgres", `create sequence requests;
		alter function dlm.adv_force_v1 rename to adv_force_really;
		create function dlm.adv_force_v1(p_session bigint, p_number bigint, p_key bytea, p_token bigint)
		returns table (owner bytea, token bigint, mode int, held bigint, pid int) language plpgsql as $$
		declare
			request bigint := nextval('requests');
		begin
			if request = 1001 then
				raise exception 'no memory left' using errcode = '53200';
			elsif request in (1, 1000) then
				return query select x.owner, x.token, x.mode::int, 0::bigint, x.pid from dlm.adv_holds x where x.number = p_number;
			else
				return query select * from dlm.adv_force_really(p_session, p_number, p_key, p_token);
			end if;
		end $$`)
	a, b := r.advisory(r.pool(""), nil), r.advisory(r.pool(""), nil)
	lease, err := a.Acquire(t.Context(), request("a", driver.Exclusive))
	if err != nil {
		t.Fatal(err)
	}
	removed, err := b.ForceRelease(t.Context(), "k", 0)
	if err != nil || len(removed) != 1 || removed[0].Token != lease.Token {
		t.Fatalf("%+v, %v; want the grant with token %d", removed, err, lease.Token)
	}
	r.unlocked(2)
	if _, err := a.Acquire(t.Context(), request("b", driver.Exclusive)); err != nil {
		t.Fatal(err)
	}
	r.s.MustDo("postgres", "select setval('requests', 999)")
	if _, err := b.ForceRelease(t.Context(), "k", 0); err == nil || errors.Is(err, driver.ErrNotApplied) {
		t.Errorf("%v, want an unknown outcome", err)
	}
}

// A grant whose caller has gone is given up when its TTL is over, unless it is
// asked for again.
func TestAdvisoryOrphan(t *testing.T) {
	t.Parallel()
	r := newFixture(t, nil)
	c := newCut(t, r.s.Addr())
	a := r.advisory(newPool(t, r.s.URL("postgres"), c.dial), nil)
	b := r.advisory(r.pool(""), nil)
	leave := func(owner string) {
		t.Helper()
		warmUp(t, a) // the answer to what came before has come, too
		c.proxy.Hold(servers.Down)
		defer c.proxy.Resume()
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		req := request(owner, driver.Exclusive)
		req.TTL = 2 * time.Second
		failed := make(chan error, 1)
		go func() {
			_, err := a.Acquire(ctx, req)
			failed <- err
		}()
		r.Until("it is held", func() bool {
			info, err := b.Inspect(t.Context(), "k")
			return err == nil && len(info.Holders) == 1 && info.Holders[0].Owner == owner
		})
		cancel()
		if err := <-failed; !errors.Is(err, context.Canceled) || errors.Is(err, driver.ErrNotApplied) {
			t.Fatalf("%v", err)
		}
	}
	leave("a")
	r.unlocked(2)
	leave("b")
	lease, err := a.Acquire(t.Context(), request("b", driver.Exclusive))
	if err != nil {
		t.Fatal(err)
	}
	idle := time.NewTimer(2500 * time.Millisecond)
	defer idle.Stop()
	<-idle.C
	if err := a.Release(t.Context(), lease); err != nil {
		t.Errorf("a grant that was claimed: %v", err)
	}
	leave("c")
	if err := a.Release(t.Context(), driver.Lease{Key: "k", Owner: "c"}); err != nil {
		t.Error(err)
	}
	r.unlocked(2)
}

// Tables of earlier versions are brought up to date, with the locks in them.
func TestSchemaUpgrade(t *testing.T) {
	t.Parallel()
	r := newFixture(t, nil)
	const (
		version3 = `drop function dlm.acquire_v2, dlm.acquire_slow_v2, dlm.acquire_many_v2, dlm.grant_v2, dlm.circle_v1;
			alter table dlm.keys drop column party; alter table dlm.holds drop column party; alter table dlm.tickets drop column party;
			update dlm.meta set version = 3;`
		version2 = version3 + "drop function dlm.acquire_many_v1, dlm.release_many_v1; update dlm.meta set version = 2;"
		version1 = version2 + "drop table dlm.adv_holds, dlm.adv_tickets cascade; drop sequence dlm.adv_numbers; update dlm.meta set version = 1"
	)
	for _, older := range []string{version1, version2, version3} {
		lease, err := r.backend().Acquire(t.Context(), alone("k", "a"))
		if err != nil {
			t.Fatal(err)
		}
		r.s.MustDo("postgres", older)
		a, b := r.advisory(r.pool(""), nil), r.backend()
		_, errAdvisory := a.Acquire(t.Context(), request("a", driver.Exclusive))
		for _, err := range []error{errAdvisory, b.Release(t.Context(), lease)} {
			if e, ok := errors.AsType[*pglock.ServerError](err); !ok || e.Problem != pglock.ProblemSchemaVersion {
				t.Errorf("%v, want %s", err, pglock.ProblemSchemaVersion)
			}
		}
		if err := pglock.CreateSchema(t.Context(), r.pool(""), nil); err != nil {
			t.Fatal(err)
		}
		warmUp(t, a)
		if err := b.Release(t.Context(), lease); err != nil {
			t.Errorf("a lock in the older tables: %v", err)
		}
	}
}

// What is wrong is said by the first call and by a check.
func TestAdvisoryWrongSetup(t *testing.T) {
	t.Parallel()
	r := newFixture(t, private)
	r.s.MustDo("postgres", "create database empty")
	r.s.MustDo("postgres", `create role limited login; grant usage on schema dlm to limited;
		grant select, insert, update, delete on all tables in schema dlm to limited`)
	replica := servers.StartPostgres(t, &servers.PostgresConfig{ReplicaOf: r.s})
	r.Until("the replica has the tables", func() bool {
		return replica.MustDo("postgres", "select coalesce(to_regclass('dlm.adv_tickets')::text, '')")[0][0] != ""
	})
	for _, c := range []struct {
		name, url string
		problem   pglock.Problem
		want      error
		check     string
	}{
		{"missing right", r.s.URLFor("limited", "", "postgres"), pglock.ProblemPermission, driver.ErrInvalid, "rights"},
		{"missing schema", r.s.URL("empty"), pglock.ProblemNoSchema, driver.ErrInvalid, "schema"},
		{"standby", replica.URL("postgres"), pglock.ProblemReadOnly, driver.ErrNotApplied, "role"},
		{"nothing", "postgres://postgres@127.0.0.1:1/x?sslmode=disable", "", driver.ErrNotApplied, "connection"},
	} {
		t.Run(c.name, func(t *testing.T) {
			a := fixtureOn(t, r.s).advisory(newPool(t, c.url, nil), nil)
			_, err := a.Acquire(t.Context(), request("a", driver.Exclusive))
			e, _ := errors.AsType[*pglock.ServerError](err)
			if !errors.Is(err, c.want) || c.problem != "" && (e == nil || e.Problem != c.problem) {
				t.Errorf("%v, want %s", err, c.problem)
			}
			expectFinding(t, findings(t, a), c.check, driver.SeverityCritical, "")
		})
	}
	expectFinding(t, findings(t, r.advisory(r.pool(""), nil)), "replicas", driver.SeverityWarning, "advisory")
	expectFinding(t, findings(t, r.advisory(r.pool(""), nil)), "pooling", driver.SeverityOK, "own")
}

// A server that has no room for more locks says so, and keeps those that it has.
func TestAdvisoryServerFull(t *testing.T) {
	t.Parallel()
	r := newFixture(t, &servers.PostgresConfig{Settings: []string{"max_locks_per_transaction=10", "max_connections=20"}})
	a := r.advisory(r.pool("&pool_max_conns=1"), nil)
	var held []driver.Lease
	for {
		lease, err := a.Acquire(t.Context(), driver.Request{Key: fmt.Sprint("k", len(held)), Owner: "a", TTL: time.Hour, Limit: 1})
		if err != nil {
			if !errors.Is(err, driver.ErrNotApplied) || !strings.Contains(err.Error(), "max_locks_per_transaction") {
				t.Error(err)
			}
			t.Logf("full with %d locks: %v", len(held), err)
			break
		}
		if held = append(held, lease); len(held) == 50000 {
			t.Fatal("the server is never full")
		}
	}
	for _, lease := range held {
		if err := a.Release(t.Context(), lease); err != nil {
			t.Fatal(err)
		}
	}
	warmUp(t, a)
	r.unlocked(1)
}

// A call that is under way says that the backend was closed, also if the connection
// breaks before this side has ended it.
func TestAdvisoryCloseCut(t *testing.T) {
	t.Parallel()
	r := newFixture(t, nil)
	c := newCut(t, r.s.Addr())
	a, b := r.advisory(newPool(t, r.s.URL("postgres"), c.dial), nil), r.advisory(r.pool(""), nil)
	warmUp(t, a)
	c.proxy.Hold(servers.Down)
	var wg sync.WaitGroup
	wg.Go(func() {
		if _, err := a.Acquire(t.Context(), request("a", driver.Exclusive)); !errors.Is(err, driver.ErrClosed) || errors.Is(err, driver.ErrNotApplied) {
			t.Errorf("%v, want an unknown outcome of a closed backend", err)
		}
	})
	r.Until("the server has the call", func() bool {
		info, err := b.Inspect(t.Context(), "k")
		return err == nil && len(info.Holders) == 1
	})
	wg.Go(func() {
		if err := a.Close(); err != nil {
			t.Error(err)
		}
	})
	r.Until("it is being closed", func() bool {
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Millisecond) // nobody answers
		defer cancel()
		_, err := a.Acquire(ctx, alone("other", "a"))
		return errors.Is(err, driver.ErrClosed)
	})
	c.proxy.Reset()
	wg.Wait()
}

// The locks of a session that has been closed are free, and what waits goes on.
func TestAdvisoryClose(t *testing.T) {
	t.Parallel()
	r := newFixture(t, nil)
	a, b := r.advisory(r.pool(""), nil), r.advisory(r.pool(""), nil)
	for i := range 10 {
		if _, err := a.Acquire(t.Context(), driver.Request{Key: fmt.Sprint(i), Owner: "a", TTL: time.Hour, Limit: 1}); err != nil {
			t.Fatal(err)
		}
	}
	lease, err := b.Acquire(t.Context(), request("b", driver.Shared))
	if err != nil {
		t.Fatal(err)
	}
	var wg sync.WaitGroup
	for i := range 50 { // calls that meet the end
		wg.Go(func() {
			_, err := a.Acquire(t.Context(), request(fmt.Sprint("w", i), driver.Exclusive))
			if err == nil || !errors.Is(err, driver.ErrHeld) && !errors.Is(err, driver.ErrClosed) {
				t.Error(err)
			}
		})
	}
	if err := a.Close(); err != nil {
		t.Error(err)
	}
	wg.Wait()
	if err := b.Release(t.Context(), lease); err != nil {
		t.Error(err)
	}
	r.Until("the session has ended", func() bool {
		return r.s.MustDo("postgres", "select count(*) from pg_locks where locktype = 'advisory'")[0][0] == "1"
	})
	r.release(r.Acquire(r.advise(r.pool(""), nil, nil), "k", time.Minute))
}
