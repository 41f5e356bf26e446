package dlm_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/driver/drivertest"
	"github.com/go-dlm/dlm/memlock"
)

type workFunc = func(context.Context) error

// defaultPatterns run work under each pattern's lock, with its default settings.
var defaultPatterns = map[string]func(context.Context, *testing.T, *dlm.Manager, workFunc) error{
	"election": func(ctx context.Context, t *testing.T, m *dlm.Manager, work workFunc) error {
		return leadWith(ctx, t, m, nil, work)
	},
	"shards": func(ctx context.Context, t *testing.T, m *dlm.Manager, work workFunc) error {
		g, err := dlm.NewShardGroup(m, "k", 1, nil)
		must(t, err)
		return g.Run(ctx, func(ctx context.Context, _ int) error { return work(ctx) })
	},
	"takeover": func(ctx context.Context, t *testing.T, m *dlm.Manager, work workFunc) error {
		job, err := dlm.NewTakeover(m, "k", time.Hour, nil)
		must(t, err)
		return job.Do(ctx, "tick", work)
	},
	"once": func(ctx context.Context, t *testing.T, m *dlm.Manager, work workFunc) error {
		job, err := dlm.NewOnce(m, "k", 30*sec)
		must(t, err)
		return job.Do(ctx, "tick", work)
	},
	"pool": func(ctx context.Context, t *testing.T, m *dlm.Manager, work workFunc) error {
		_, l, err := dlm.AcquireAny(ctx, m, "k", []string{"a", "b"}, 30*sec, nil)
		must(t, err)
		return work(l.Context(ctx))
	},
}

func leadWith(ctx context.Context, t *testing.T, m *dlm.Manager, cfg *dlm.ElectionConfig, work workFunc) error {
	e, err := dlm.NewLeaderElection(m, "k", "node", cfg)
	must(t, err)
	return e.Lead(ctx, func(ctx context.Context, _ int64) error { return work(ctx) })
}

// Each response takes 3s. A call needs several if it reads before it writes, or logs in.
func TestGuaranteeSlowPatternsKeepTheirLocks(t *testing.T) {
	for name, run := range defaultPatterns {
		for _, took := range []struct{ acquire, renew time.Duration }{
			{0, 3 * sec}, {3 * sec, 3 * sec}, {9 * sec, 3 * sec}, {0, 6 * sec}, {6 * sec, 6 * sec},
		} {
			t.Run(fmt.Sprint(name, "/", took.acquire, "/", took.renew), func(t *testing.T) {
				bubble(t, func(t *testing.T) {
					c := open(t, memlock.NewStore(), nil)
					if took.acquire > 0 {
						c.Inject(drivertest.Fault{Kind: drivertest.Delay, Op: drivertest.OpAcquire, Delay: took.acquire})
					}
					c.Inject(drivertest.Fault{Kind: drivertest.Delay, Op: drivertest.OpExtend, Delay: took.renew})
					c.Inject(drivertest.Fault{Kind: drivertest.Delay, Delay: 3 * sec, Op: drivertest.OpInspect})
					c.Inject(drivertest.Fault{Kind: drivertest.Delay, Delay: 3 * sec, Op: drivertest.OpRelease})
					ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
					defer cancel()
					finished := false
					err := run(ctx, t, c.Manager, func(ctx context.Context) error {
						if finished {
							return nil // a shard's function is called again until its member has left
						}
						defer cancel()
						select {
						case <-time.After(2 * time.Minute):
							finished = true
						case <-ctx.Done():
							t.Errorf("the work was stopped: %v", context.Cause(ctx))
						}
						return nil
					})
					if !finished || err != nil {
						t.Errorf("finished: %v, error: %v", finished, err)
					}
				})
			})
		}
	}
}

// One renewal is sent at 5s and takes some time. All later ones hang.
func TestGuaranteeSlowGracePeriod(t *testing.T) {
	for name, tt := range map[string]struct{ took, chosen, maxHold, want time.Duration }{
		"fast":                  {took: ms, want: 3 * sec},
		"room for both":         {took: 3 * sec, want: 3 * sec},
		"twice the response":    {took: 4 * sec, want: 1849 * ms},
		"never below half":      {took: 6 * sec, want: 1500 * ms},
		"chosen by the user":    {took: 6 * sec, chosen: 3 * sec, want: 3 * sec},
		"before a maximum hold": {took: 6 * sec, maxHold: 18 * sec, want: 3 * sec},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				c := openLink(t, memlock.NewStore(), &dlm.LockConfig{MaxHold: tt.maxHold}, 0)
				c.Inject(drivertest.Fault{Kind: drivertest.Delay, Op: drivertest.OpExtend, Delay: tt.took, Times: 1})
				c.Inject(drivertest.Fault{Kind: drivertest.Hang, Op: drivertest.OpExtend})
				err := leadWith(t.Context(), t, c.Manager, &dlm.ElectionConfig{Grace: tt.chosen}, func(ctx context.Context) error {
					<-ctx.Done()
					wantAt(t, "the deadline", time.Now(), dlm.LockFromContext(ctx).Deadline(), tt.want)
					return nil
				})
				wantErr(t, err, dlm.ErrLost)
			})
		})
	}
}
