package dlm_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/driver/drivertest"
	"github.com/go-dlm/dlm/memlock"
)

// The keeper examines the first timer at every tick, even if that is set too late. A second
// lock is therefore needed: its renewal comes before the downgraded lock's deadline.
func TestDowngradedLockIsRenewedOnTime(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := open(t, memlock.NewStore(), nil)
		dlm.NoJitter(c.Manager)
		start := time.Now()
		c.lock(t, "other", 75*sec)
		read, err := c.rw(t).Downgrade(t.Context(), c.write(t, t.Context(), 30*sec))
		if err != nil {
			t.Fatal(err)
		}
		advance(10 * sec)
		wantAt(t, "the deadline", start, read.Deadline(), 10*sec+valid30)
	})
}

// A timer that is too late delays its own grant. One that is too early stays first, and
// hides all others from the keeper.
func TestEachChangeUpdatesTheTimer(t *testing.T) {
	hang := drivertest.Fault{Kind: drivertest.Hang, Op: drivertest.OpExtend}
	for name, change := range map[string]func(*testing.T, *client, *dlm.Lock){
		"a renewal begins":   func(_ *testing.T, c *client, _ *dlm.Lock) { <-c.Inject(hang).Hit() },
		"a renewal succeeds": func(*testing.T, *client, *dlm.Lock) { advance(10 * sec) },
		"a renewal fails": func(_ *testing.T, c *client, _ *dlm.Lock) {
			<-c.Inject(drivertest.Fault{Kind: drivertest.Fail, Op: drivertest.OpExtend}).Hit()
		},
		"an extension begins": func(t *testing.T, c *client, l *dlm.Lock) {
			c.Inject(hang)
			go l.Extend(t.Context(), time.Minute)
		},
		"a re-entry limits the hold": func(t *testing.T, c *client, _ *dlm.Lock) {
			owner := dlm.WithOwner(t.Context(), "o")
			for _, maxHold := range []time.Duration{0, sec} {
				if _, err := c.Acquire(owner, "nested", 30*sec, &dlm.AcquireOptions{MaxHold: maxHold}); err != nil {
					t.Fatal(err)
				}
			}
		},
		"renewal stops": func(_ *testing.T, _ *client, l *dlm.Lock) { dlm.Finalize(l) },
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				c := open(t, memlock.NewStore(), nil)
				change(t, c, c.lock(t, "k", 30*sec))
				synctest.Wait()
				if stale := dlm.StaleTimers(c.Manager); len(stale) > 0 {
					t.Errorf("the timers of %q are out of date", stale)
				}
			})
		})
	}
}
