package pglock

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgproto3"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/go-dlm/dlm/driver"
)

func newAdvisory(t *testing.T) *Advisory {
	t.Helper()
	// Nothing is there.
	pool, err := pgxpool.New(t.Context(), "postgres://postgres@127.0.0.1:1/x?sslmode=disable")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(pool.Close)
	a, err := NewAdvisory(pool, nil)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { a.Close() })
	return a
}

func TestAdvisoryOptions(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name string
		opts *AdvisoryOptions
		want string
	}{
		{"nil", nil, ""},
		{"zero", &AdvisoryOptions{}, ""},
		{"shortest", &AdvisoryOptions{SessionTimeout: 2 * time.Second}, ""},
		{"longest", &AdvisoryOptions{SessionTimeout: time.Hour}, ""},
		{"too short", &AdvisoryOptions{SessionTimeout: time.Second}, "AdvisoryOptions.SessionTimeout is 1s, must be between 2s and 1h0m0s"},
		{"negative", &AdvisoryOptions{SessionTimeout: -1}, "AdvisoryOptions.SessionTimeout"},
		{"too long", &AdvisoryOptions{SessionTimeout: time.Hour + 1}, "AdvisoryOptions.SessionTimeout"},
		{"schema", &AdvisoryOptions{Schema: strings.Repeat("x", 64)}, "Options.Schema has 64 bytes"},
		{"prefix", &AdvisoryOptions{Prefix: "\xff"}, "Options.Prefix"},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			_, timeout, err := c.opts.withDefaults()
			switch {
			case c.want == "" && (err != nil || timeout < minSessionTimeout):
				t.Errorf("%v, %v", timeout, err)
			case c.want != "" && (!errors.Is(err, driver.ErrInvalid) || !strings.Contains(err.Error(), c.want)):
				t.Errorf("%v, want %q", err, c.want)
			}
		})
	}
	if _, err := NewAdvisory(nil, nil); !errors.Is(err, driver.ErrInvalid) {
		t.Error(err)
	}
}

// Keys in different schemas have different locks.
func TestAdvisoryNumbers(t *testing.T) {
	t.Parallel()
	seen := make(map[int64]string)
	for _, o := range []Options{{Schema: "a"}, {Schema: "b"}, {Schema: "a", Prefix: "b"}, {Schema: "ab"}} {
		for _, key := range []string{"k", "K", "bk", "\x00k"} {
			name := o.Schema + "|" + o.Prefix + "|" + key
			n := o.number(key)
			if other, ok := seen[n]; ok {
				t.Errorf("%q and %q have the same number", name, other)
			}
			seen[n] = name
		}
	}
}

// Keys with the same number are not taken for each other.
func TestAdvisoryCollision(t *testing.T) {
	t.Parallel()
	a := newAdvisory(t)
	a.number = func(string) int64 { return 7 }
	k, err := a.turn(t.Context(), "x", toAsk)
	if err != nil {
		t.Fatal(err)
	}
	_, err = a.turn(t.Context(), "y", toAsk)
	if e, ok := errors.AsType[*CollisionError](err); !ok || e.Key != "y" || e.Other != "x" || !errors.Is(err, driver.ErrInvalid) {
		t.Errorf("%v", err)
	}
	a.pass(k)
	k, err = a.turn(t.Context(), "y", toAsk)
	if err != nil {
		t.Fatalf("the other key is not in use any more: %v", err)
	}
	a.pass(k)
	if len(a.keys) != 0 {
		t.Errorf("%d keys are left", len(a.keys))
	}
}

// queued waits until so many calls wait for the turn on a key.
func queued(t *testing.T, a *Advisory, k *advKey, n int) {
	t.Helper()
	for end := time.Now().Add(patience); ; time.Sleep(time.Millisecond) {
		a.mu.Lock()
		have := len(k.queue)
		a.mu.Unlock()
		if have == n {
			return
		}
		if time.Now().After(end) {
			t.Fatalf("%d wait, want %d", have, n)
		}
	}
}

// Turns on a key go in order, but for who gives something up; and who does not
// wait any more gets none.
func TestAdvisoryTurns(t *testing.T) {
	t.Parallel()
	a := newAdvisory(t)
	k, err := a.turn(t.Context(), "k", toAsk)
	if err != nil {
		t.Fatal(err)
	}
	order := make(chan string, 10)
	var wg sync.WaitGroup
	wait := func(name string, purpose advPurpose) {
		wg.Go(func() {
			if _, err := a.turn(context.Background(), "k", purpose); err != nil {
				t.Error(err)
				return
			}
			order <- name
			a.pass(k)
		})
	}
	wait("second", toAsk)
	queued(t, a, k, 1)
	ctx, cancel := context.WithCancel(t.Context())
	gone := make(chan error, 1)
	go func() {
		_, err := a.turn(ctx, "k", toAsk)
		gone <- err
	}()
	queued(t, a, k, 2)
	wait("third", toAsk)
	queued(t, a, k, 3)
	wait("giving up", toGive)
	queued(t, a, k, 4)
	wait("giving up later", toGive)
	queued(t, a, k, 5)
	cancel()
	if err := within(t, gone); !errors.Is(err, context.Canceled) || !errors.Is(err, driver.ErrNotApplied) {
		t.Error(err)
	}
	a.pass(k)
	wg.Wait()
	for _, want := range []string{"giving up", "giving up later", "second", "third"} {
		if got := within(t, order); got != want {
			t.Errorf("%s, want %s", got, want)
		}
	}
	if len(a.keys) != 0 {
		t.Errorf("%d keys are left", len(a.keys))
	}
}

// Those who withdraw have the turn together, and with nobody else.
func TestAdvisoryTurnsTogether(t *testing.T) {
	t.Parallel()
	a := newAdvisory(t)
	came := make(chan advPurpose, 10)
	wait := func(purpose advPurpose) {
		a.mu.Lock()
		before := 0
		if k := a.keys[a.number("k")]; k != nil {
			before = k.users + len(k.queue)
		}
		a.mu.Unlock()
		go func() {
			if _, err := a.turn(context.Background(), "k", purpose); err != nil {
				t.Error(err)
			}
			came <- purpose
		}()
		for end := time.Now().Add(patience); ; time.Sleep(time.Millisecond) {
			a.mu.Lock()
			k := a.keys[a.number("k")]
			done := k != nil && k.users+len(k.queue) > before
			a.mu.Unlock()
			if done {
				return
			}
			if time.Now().After(end) {
				t.Fatal("a call does not come to the key")
			}
		}
	}
	// expect takes those who have come to have the turn, and passes it on.
	expect := func(count int, purpose advPurpose) {
		t.Helper()
		for range count {
			if got := within(t, came); got != purpose {
				t.Errorf("purpose %d came, want %d", got, purpose)
			}
		}
		a.mu.Lock()
		k := a.keys[a.number("k")]
		users := k.users
		a.mu.Unlock()
		if users != count {
			t.Errorf("%d have the turn, want %d", users, count)
		}
		for range count {
			a.pass(k)
		}
	}
	for _, purpose := range []advPurpose{toAsk, toAsk, toWithdraw, toWithdraw, toGive, toWithdraw} {
		wait(purpose)
	}
	expect(1, toAsk)
	wait(toWithdraw) // not before the one that gives back
	expect(2, toWithdraw)
	expect(1, toGive)
	wait(toWithdraw) // joins those who have the turn
	expect(3, toWithdraw)
	expect(1, toAsk)
	if len(a.keys) != 0 {
		t.Errorf("%d keys are left", len(a.keys))
	}
}

// A grant whose caller had gone is given up when its time is over; but not if the caller
// has asked for it again while that waited for its turn.
func TestAdvisoryOrphanIsClaimedInTime(t *testing.T) {
	t.Parallel()
	for _, claimed := range []bool{false, true} {
		p := newPeer(t)
		go p.agrees("")
		a := newAdvisory(t)
		a.session = a.newSession(1)
		a.session.w = p.w
		k, err := a.turn(t.Context(), "k", toAsk)
		if err != nil {
			t.Fatal(err)
		}
		g := &advGrant{k: k, owner: "a", token: 7}
		a.session.ceiling.value = g.token
		a.mu.Lock()
		k.grants["a"], a.grants[7] = g, g
		a.orphaned(driver.Lease{Key: "k", Owner: "a", Token: 7, TTL: time.Millisecond})
		a.mu.Unlock()
		queued(t, a, k, 1)
		if claimed {
			req := driver.Request{Key: "k", Owner: "a", TTL: time.Minute, Limit: 1}
			if lease, err := a.acquire(t.Context(), k, req, time.Now()); err != nil || lease.Token != 7 {
				t.Fatalf("%+v, %v; want the grant with token 7", lease, err)
			}
		}
		a.pass(k)
		// Whoever gives something up comes before this.
		if k, err = a.turn(t.Context(), "k", toAsk); err != nil {
			t.Fatal(err)
		}
		a.mu.Lock()
		kept := a.grants[7] == g
		a.mu.Unlock()
		a.pass(k)
		if kept != claimed {
			t.Errorf("asked for again: %v; still there: %v", claimed, kept)
		}
	}
}

// A lock that the server does not unlock ends with its session, which is no failure that
// had no effect.
func TestAdvisoryReleaseIsRefused(t *testing.T) {
	t.Parallel()
	p := newPeer(t)
	a := newAdvisory(t)
	go p.agrees(a.st.release.name)
	a.session = a.newSession(1)
	a.session.w = p.w
	k, err := a.turn(t.Context(), "k", toGive)
	if err != nil {
		t.Fatal(err)
	}
	g := &advGrant{k: k, owner: "a", token: 7}
	k.grants["a"], a.grants[7] = g, g
	err = a.release(t.Context(), k, driver.Lease{Key: "k", Owner: "a", Token: 7})
	a.pass(k)
	if err == nil || errors.Is(err, driver.ErrNotApplied) || errors.Is(err, driver.ErrInvalid) {
		t.Errorf("%v, want an unknown outcome", err)
	}
	if end := within(t, p.broken); state(end) == "" {
		t.Errorf("the session ended by %v, want the server's refusal", end)
	}
}

// Nor is it if somebody has taken the session away from calls that share a request.
func TestAdvisoryReleaseInAnotherSession(t *testing.T) {
	t.Parallel()
	p := newPeer(t)
	a := newAdvisory(t)
	a.session = a.newSession(1)
	a.session.w = p.w
	const count = 5
	answers := make(chan error, count)
	for i := range count {
		k, err := a.turn(t.Context(), fmt.Sprint(i), toGive)
		if err != nil {
			t.Fatal(err)
		}
		lease := driver.Lease{Key: k.key, Owner: "a", Token: int64(i + 1)}
		g := &advGrant{k: k, owner: lease.Owner, token: lease.Token}
		a.mu.Lock()
		k.grants[g.owner], a.grants[g.token] = g, g
		a.mu.Unlock()
		go func() {
			defer a.pass(k)
			answers <- a.release(t.Context(), k, lease)
		}()
	}
	alone := 0
	for p.takes(1)[0] != a.st.forgetMany.name { // what is not answered holds up the others for a moment only
		alone++
	}
	for range alone {
		p.says(value("1")...)
	}
	p.says(&pgproto3.ReadyForQuery{TxStatus: 'I'})
	failed := 0
	for range count {
		err := within(t, answers)
		if err != nil {
			failed++
		}
		if errors.Is(err, driver.ErrNotApplied) || errors.Is(err, driver.ErrInvalid) {
			t.Errorf("%v, want an unknown outcome", err)
		}
	}
	if failed != count-alone {
		t.Errorf("%d calls failed, want %d", failed, count-alone)
	}
}

// What the server may have locked for a call that failed is not said to have had no effect
// if the session ends before that is undone: whether it was asked for alone or in company.
func TestAdvisoryAcquireIsNotUndone(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name  string
		calls int
		end   func(p *peer, a *Advisory)
	}{
		{"alone", 1, func(p *peer, _ *Advisory) {
			p.takes(1)
			p.says(refusal("ERROR"), &pgproto3.ReadyForQuery{TxStatus: 'I'})
			p.takes(1)
		}},
		{"in company", 5, func(p *peer, a *Advisory) {
			for p.takes(1)[0] != a.st.acquireMany.name { // what is not answered holds up the others for a moment only
			}
			p.says(&pgproto3.ErrorResponse{Severity: "FATAL", SeverityUnlocalized: "FATAL", Code: "57P01", Message: "no"})
		}},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			p := newPeer(t)
			a := newAdvisory(t)
			a.session = a.newSession(1)
			a.session.w = p.w
			failed := make(chan error, c.calls)
			for i := range c.calls {
				go func() {
					_, err := a.Acquire(t.Context(), driver.Request{Key: fmt.Sprint(i), Owner: "a", TTL: time.Minute, Limit: 1})
					failed <- err
				}()
			}
			c.end(p, a)
			p.conn.Close()
			for range c.calls {
				if err := within(t, failed); err == nil || errors.Is(err, driver.ErrNotApplied) || errors.Is(err, driver.ErrInvalid) {
					t.Errorf("%v, want an unknown outcome", err)
				}
			}
		})
	}
}

// The backend asks for a lock only if none of its owners has it.
func TestAdvisoryWant(t *testing.T) {
	t.Parallel()
	grants := func(modes ...driver.Mode) *advKey {
		k := &advKey{grants: make(map[string]*advGrant)}
		for i, m := range modes {
			owner := string(rune('a' + i))
			k.grants[owner] = &advGrant{owner: owner, token: int64(9 - i), mode: m}
		}
		return k
	}
	for _, c := range []struct {
		name   string
		k      *advKey
		mode   driver.Mode
		want   int64
		holder string
	}{
		{"free", grants(), driver.Exclusive, 1, ""},
		{"free, to be shared", grants(), driver.Shared, 1, ""},
		{"held", grants(driver.Exclusive), driver.Exclusive, 0, "a"},
		{"held, to be shared", grants(driver.Exclusive), driver.Shared, 0, "a"},
		{"shared", grants(driver.Shared, driver.Shared), driver.Shared, 2, "b"},
		{"shared, wanted alone", grants(driver.Shared), driver.Exclusive, 0, "a"},
	} {
		if got := c.k.want(c.mode); got != c.want {
			t.Errorf("%s: %d, want %d", c.name, got, c.want)
		}
		if got := c.k.held(); got.Holder != c.holder {
			t.Errorf("%s: held by %q, want %q", c.name, got.Holder, c.holder)
		}
	}
}

// Without a server every call ends with its context or says that nothing was done,
// and Close leaves nothing.
func TestAdvisoryUnreachable(t *testing.T) {
	t.Parallel()
	a := newAdvisory(t)
	req := driver.Request{Key: "k", Owner: "a", TTL: time.Minute, Limit: 1}
	if _, err := a.Acquire(t.Context(), req); !errors.Is(err, driver.ErrNotApplied) {
		t.Error(err)
	}
	if err := a.Release(t.Context(), driver.Lease{Key: "k", Owner: "a"}); err != nil {
		t.Errorf("withdrawing what cannot be there: %v", err)
	}
	lost, ok := errors.AsType[*driver.LostError](a.Release(t.Context(), driver.Lease{Key: "k", Owner: "a", Token: 5}))
	if !ok || lost.Token != 5 || lost.Reason != driver.ReasonSession {
		t.Errorf("%+v", lost)
	}
	req.Limit = 2
	if _, err := a.Acquire(t.Context(), req); !errors.Is(err, errors.ErrUnsupported) {
		t.Error(err)
	}
	if err := a.Listen(t.Context(), "m", func(driver.Event) {}); !errors.Is(err, driver.ErrNotApplied) {
		t.Error(err)
	}
	if err := a.Close(); err != nil {
		t.Error(err)
	}
	if _, err := a.Inspect(t.Context(), "k"); !errors.Is(err, driver.ErrClosed) {
		t.Error(err)
	}
}

// What the user's own functions do when a connection is made is an error of the
// call.
func TestAdvisoryConnectPanics(t *testing.T) {
	t.Parallel()
	a := newAdvisory(t)
	config := a.pool.Config()
	config.BeforeConnect = func(context.Context, *pgx.ConnConfig) error { panic("broken") }
	pool, err := pgxpool.NewWithConfig(t.Context(), config)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(pool.Close)
	a.pool = pool
	_, err = a.Acquire(t.Context(), driver.Request{Key: "k", Owner: "a", TTL: time.Minute, Limit: 1})
	if !errors.Is(err, driver.ErrNotApplied) || !strings.Contains(err.Error(), "broken") {
		t.Error(err)
	}
}
