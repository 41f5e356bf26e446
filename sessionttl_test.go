package dlm_test

import (
	"context"
	"testing"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/driver/drivertest"
	"github.com/go-dlm/dlm/memlock"
)

// shortSessions makes a backend prove its leases for 20s at a time.
func shortSessions(b driver.Backend) driver.Backend { return sessionsOf(b, 20*time.Second) }

func sessionsOf(b driver.Backend, proven time.Duration) driver.Backend {
	props := b.Properties()
	props.SessionLeases = true
	age := func(l *driver.Lease) { l.Age = max(l.TTL-proven, 0) }
	return drivertest.Intercept(b, drivertest.Hooks{
		Properties: func() driver.Properties { return props },
		Acquire: func(ctx context.Context, req driver.Request) (driver.Lease, error) {
			lease, err := b.Acquire(ctx, req)
			age(&lease)
			return lease, err
		},
		Extend: func(ctx context.Context, batch []driver.Renewal) {
			b.Extend(ctx, batch)
			for i := range batch {
				age(&batch[i].Lease)
			}
		},
	})
}

func TestAutoRenewOffOutlastsShortSession(t *testing.T) {
	for _, c := range []struct {
		name string
		then func(*testing.T, *client, *dlm.Lock)
		want time.Duration
	}{
		{"healthy", func(*testing.T, *client, *dlm.Lock) {}, 59_399 * ms},
		{"extended", func(t *testing.T, _ *client, l *dlm.Lock) {
			time.Sleep(55 * time.Second)
			if err := l.Extend(t.Context(), 40*time.Second); err != nil {
				t.Fatal(err)
			}
		}, 94_599 * ms},
		{"extended slowly", func(t *testing.T, c *client, l *dlm.Lock) {
			outage := c.Inject(drivertest.Fault{Kind: drivertest.Refuse, Op: drivertest.OpExtend})
			time.Sleep(15 * time.Second)
			outage.Remove()
			c.Inject(drivertest.Fault{Kind: drivertest.Delay, Op: drivertest.OpExtend, Delay: 4 * time.Second, Times: 1})
			if err := l.Extend(t.Context(), time.Minute); err != nil {
				t.Fatal(err)
			}
		}, 74_399 * ms},
		{"unconfirmed", func(_ *testing.T, c *client, _ *dlm.Lock) {
			c.Inject(drivertest.Fault{Kind: drivertest.Fail, Op: drivertest.OpExtend})
		}, 19_399 * ms},
	} {
		t.Run(c.name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				m := openVia(t, memlock.NewStore(), &dlm.LockConfig{AutoRenew: dlm.Off}, shortSessions)
				l := m.lock(t, "k", time.Minute)
				c.then(t, m, l)
				<-l.Done()
				if got := time.Since(l.AcquiredAt); got != c.want {
					t.Errorf("held for %v, want %v", got, c.want)
				}
				wantLoss(t, l.Err(), dlm.ReasonExpired)
			})
		})
	}
}

// A third of this TTL is nearly all that the session proves. A renewal planned
// that late could not be retried.
func TestShortSessionLeavesTimeToRetryRenewal(t *testing.T) {
	bubble(t, func(t *testing.T) {
		m := openVia(t, memlock.NewStore(), nil, shortSessions)
		l := m.lock(t, "k", 51*time.Second)
		time.Sleep(15 * time.Second)
		outage := m.Inject(drivertest.Fault{Kind: drivertest.Refuse, Op: drivertest.OpExtend})
		time.Sleep(5 * time.Second)
		outage.Remove()
		time.Sleep(time.Minute)
		if err := l.Err(); err != nil {
			t.Errorf("after an outage of 5s: %v", err)
		}
	})
}

// A default ZooKeeper session proves as little as 12.5s at a time. A stall may begin at any
// moment between two renewals.
func TestShortSessionSurvivesAStallAtAnyMoment(t *testing.T) {
	const ttl, stall = 30 * time.Second, 10 * time.Second
	for begin := time.Duration(0); begin < ttl/3; begin += 250 * ms {
		bubble(t, func(t *testing.T) {
			var resumes time.Time
			m := openVia(t, memlock.NewStore(), nil, func(b driver.Backend) driver.Backend {
				b = sessionsOf(b, 12_500*ms)
				return drivertest.Intercept(b, drivertest.Hooks{Extend: func(ctx context.Context, batch []driver.Renewal) {
					if time.Until(resumes) <= stall {
						time.Sleep(time.Until(resumes))
					}
					b.Extend(ctx, batch)
				}})
			})
			resumes = time.Now().Add(begin + stall)
			l := m.lock(t, "k", ttl)
			time.Sleep(2 * ttl)
			if err := l.Err(); err != nil {
				t.Errorf("a stall that begins after %v: %v", begin, err)
			}
		})
	}
}
