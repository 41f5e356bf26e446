package history_test

import (
	"context"
	"testing"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/history"
	"github.com/go-dlm/dlm/locktest"
)

// program is a manager that records its holds.
type program struct {
	*rig
	store *locktest.Store
	m     *locktest.Manager
	rec   *recorder
}

func (r *rig) program(store *locktest.Store) *program {
	rec := r.recorder(&history.Options{Identity: "ann@ops"})
	return &program{r, store, store.New(r.T, &dlm.LockConfig{Observer: rec, Label: "web/1"}), rec}
}

const ttl = 30 * time.Second

// hold acquires the key k, and lets a second pass.
func (p *program) hold(ctx context.Context, opts *dlm.AcquireOptions) *dlm.Lock {
	p.Helper()
	l, err := p.m.Acquire(ctx, "k", ttl, opts)
	p.check(err)
	time.Sleep(time.Second)
	return l
}

func (p *program) detach(ctx context.Context) dlm.Handle {
	p.Helper()
	h, err := p.m.Detach(ctx, p.hold(ctx, nil))
	p.check(err)
	time.Sleep(9 * time.Second)
	p.wantHolds(all, "k 0s- held (kept by a handle)")
	return h
}

func (p *program) failRelease(ctx context.Context) {
	p.Helper()
	l := p.hold(ctx, nil)
	p.m.Fail(locktest.Release, errDown)
	if l.Release(ctx) == nil {
		p.Fatal("the release succeeded")
	}
}

func TestObserver(t *testing.T) {
	for name, c := range map[string]struct {
		run  func(context.Context, *program)
		want []string
		lost int
	}{
		"release": {func(ctx context.Context, p *program) { p.check(p.hold(ctx, nil).Release(ctx)) }, []string{"k 0s-1s released"}, 0},
		"re-entry": {func(ctx context.Context, p *program) {
			ctx = dlm.WithOwner(ctx, "me")
			outer, inner := p.hold(ctx, nil), p.hold(ctx, nil)
			p.check(outer.Release(ctx))
			time.Sleep(time.Second)
			p.wantHolds(all, "k 0s- held")
			p.check(inner.Release(ctx))
		}, []string{"k 0s-3s released"}, 0},
		"downgrade": {func(ctx context.Context, p *program) {
			reader, err := p.m.DowngradeLock(ctx, p.hold(ctx, nil))
			p.check(err)
			time.Sleep(time.Second)
			p.check(reader.Release(ctx))
		}, []string{"k 0s-2s released (downgraded to shared after 1s)"}, 0},
		"failed downgrade": {func(ctx context.Context, p *program) {
			l := p.hold(ctx, nil)
			p.m.Fail(locktest.Acquire, dlm.ErrInvalid)
			if _, err := p.m.DowngradeLock(ctx, l); err == nil {
				p.Error("the downgrade succeeded")
			}
		}, []string{"k 0s-1s released (the downgrade failed)"}, 0},
		"multi-lock": {func(ctx context.Context, p *program) {
			l, err := dlm.AcquireMulti(ctx, p.m.Manager, []string{"a", "b"}, ttl)
			p.check(err)
			time.Sleep(time.Second)
			p.check(l.Release(ctx))
		}, []string{"b 0s-1s released", "a 0s-1s released"}, 0},
		"election": {func(ctx context.Context, p *program) {
			e, err := dlm.NewLeaderElection(p.m.Manager, "k", "n1", nil)
			p.check(err)
			p.check(e.Lead(ctx, func(context.Context, int64) error { time.Sleep(time.Second); return nil }))
		}, []string{"k 0s-1s released"}, 0},
		"detach": {func(ctx context.Context, p *program) { p.detach(ctx) }, []string{"k 0s-31s expired? (kept by a handle)"}, 1},
		"handle is extended": {func(ctx context.Context, p *program) {
			p.check(p.program(p.store).m.ExtendHandle(ctx, p.detach(ctx), time.Minute))
		}, []string{"k 0s-1m10s expired? (kept by a handle)"}, 1},
		"handle is released": {func(ctx context.Context, p *program) {
			p.check(p.program(p.store).m.ReleaseHandle(ctx, p.detach(ctx)))
		}, []string{"k 0s-10s released"}, 0},
		"handle of a renewed lock": {func(ctx context.Context, p *program) {
			p.check(p.m.ExtendHandle(ctx, p.hold(ctx, nil).Handle(), time.Second))
		}, []string{"k 0s- held"}, 0},
		"release after the TTL": {func(ctx context.Context, p *program) {
			p.check(p.m.ReleaseAfter(ctx, p.hold(ctx, nil), time.Minute))
		}, []string{"k 0s-1m1s expired? (kept for its minimum time)"}, 0},
		"release within the TTL": {func(ctx context.Context, p *program) {
			p.check(p.m.ReleaseAfter(ctx, p.hold(ctx, nil), 5*time.Second))
		}, []string{"k 1s-6s expired? (kept for its minimum time)", "k 0s-1s released"}, 0},
		"close": {func(ctx context.Context, p *program) {
			p.hold(ctx, nil)
			p.check(p.m.Close(ctx))
		}, []string{"k 0s-1s released (the manager was closed)"}, 0},
		"close without the store": {func(ctx context.Context, p *program) {
			p.hold(ctx, nil)
			p.m.Fail(locktest.Release, errDown)
			if p.m.Close(ctx) == nil {
				p.Error("Close succeeded")
			}
		}, []string{"k 0s-30s expired? (the manager was closed)"}, 1},
		"max hold": {func(ctx context.Context, p *program) {
			p.hold(ctx, &dlm.AcquireOptions{MaxHold: 5 * time.Second})
		}, []string{"k 0s-5s lost (reached its maximum hold time)"}, 1},
		"expiry": {func(ctx context.Context, p *program) {
			p.hold(ctx, nil)
			p.m.Fail(locktest.Extend, errDown)
		}, []string{"k 0s-29.7s expired (not renewed in time)"}, 1},
		"failed release": {func(ctx context.Context, p *program) { p.failRelease(ctx) }, []string{"k 0s-30s expired? (the release failed)"}, 1},
		"retried release": {func(ctx context.Context, p *program) {
			p.failRelease(ctx)
			p.m.Heal()
			time.Sleep(ttl)
			if h := p.page(all).Holds[0]; h.Outcome != history.Released || h.Presumed || h.Reason != "" {
				p.Errorf("%+v", h)
			}
		}, nil, 0},
		"forced": {func(ctx context.Context, p *program) {
			p.hold(ctx, nil)
			_, err := p.program(p.store).m.ForceRelease(ctx, "k", 0)
			p.check(err)
		}, []string{"k 0s-1s forced by ann@ops"}, 1},
		"forced without a record": {func(ctx context.Context, p *program) {
			l := p.hold(ctx, nil)
			_, err := p.store.New(p.T, nil).ForceRelease(ctx, "k", 0)
			p.check(err)
			if l.Release(ctx) == nil {
				p.Error("the release succeeded")
			}
		}, []string{"k 0s-1s lost (the store no longer had the lock)"}, 1},
		"longer TTL": {func(ctx context.Context, p *program) {
			p.check(p.hold(ctx, nil).Extend(ctx, time.Minute))
			p.rec.kill()
		}, []string{"k 0s-1m1s expired? (no end was recorded; the holder was killed or could not reach the journal)"}, 1},
		"loss before the acquisition": {func(_ context.Context, p *program) {
			e := dlm.Event{Kind: dlm.EventLost, Key: "k", Value: "v", Token: 1, Time: time.Now(), Since: time.Now(), Reason: dlm.ReasonSession}
			p.rec.Observe(e)
			e.Kind, e.Reason = dlm.EventAcquired, ""
			p.rec.Observe(e)
			time.Sleep(time.Minute)
			if n := p.rec.writes.Load(); n > 2 {
				p.Errorf("%d writes: the hold has a heartbeat", n)
			}
		}, []string{"k 0s-0s lost (the store ended the session)"}, 1},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(r *rig) {
				p := r.program(locktest.NewStore())
				c.run(r.Context(), p)
				time.Sleep(62 * time.Second)
				if c.want != nil {
					r.wantHolds(all, c.want...)
				}
				if lost := r.page(history.Query{Lost: true}).Holds; len(lost) != c.lost {
					r.Errorf("lost: %+v", lost)
				}
			})
		})
	}
}

func TestObservedFields(t *testing.T) {
	inBubble(t, func(r *rig) {
		p, ctx := r.program(locktest.NewStore()), r.Context()
		permit := &dlm.AcquireOptions{Limit: 2}
		first := p.hold(ctx, permit)
		p.hold(ctx, permit)
		time.AfterFunc(3*time.Second, func() { _ = first.Release(ctx) }) // a failure shows in the wait
		l := p.hold(ctx, permit)
		want := history.Hold{
			Key: "k", Token: l.Token, Owner: l.Value, Label: "web/1", Permits: 2, TTL: ttl, Waited: 3 * time.Second,
			Start: time.UnixMicro(l.AcquiredAt.UnixMicro()), Outcome: history.Held,
		}
		if page := r.page(all); page.Holds[0] != want || page.Complete {
			r.Errorf("got %+v\nwant %+v", page, want)
		}
	})
}
