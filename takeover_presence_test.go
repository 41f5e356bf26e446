package dlm_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/driver/drivertest"
	"github.com/go-dlm/dlm/internal/sharing"
	"github.com/go-dlm/dlm/memlock"
)

const standbyKey = tickKey + "/standbys"

// wantStandbys checks how many standbys a listing shows, once all calls rest.
func wantStandbys(t *testing.T, m *dlm.Manager, want int) {
	t.Helper()
	synctest.Wait()
	info, err := m.GetLock(t.Context(), standbyKey)
	if err != nil {
		t.Fatal(err)
	}
	if got := sharing.Standbys(info); len(got) != want {
		t.Errorf("the standbys are %v, want %d", got, want)
	}
}

func TestStandbysAreListed(t *testing.T) {
	t.Parallel()
	for name, shared := range map[string]bool{"shared locks": true, "no shared locks": false} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			bubble(t, func(t *testing.T) {
				store := memlock.NewStore()
				node := func() *dlm.Manager {
					return openVia(t, store, nil, func(b driver.Backend) driver.Backend {
						props := b.Properties()
						props.SharedMode = shared
						return drivertest.Intercept(b, drivertest.Hooks{Properties: func() driver.Properties { return props }})
					}).Manager
				}
				reader, runner := node(), open(t, store, nil)
				first := startTick(t, runner.Manager, nil, lasting(tickWindow, nil))
				wantStandbys(t, reader, 0)
				leaving := startTick(t, node(), nil, lasting(0, nil))
				a, b := startTick(t, node(), nil, lasting(time.Minute, nil)), startTick(t, node(), nil, lasting(time.Minute, nil))
				time.Sleep(5 * tickTTL)
				wantStandbys(t, reader, 3)
				leaving.cancel()
				wantStandbys(t, reader, 2)

				defer runner.Sever()()
				time.Sleep(tickTTL + 2*time.Second)
				wantStandbys(t, reader, 1) // the other has become the runner
				wantOneRun(t, a, b)
				wantStandbys(t, reader, 0)
				first.wait()
			})
		})
	}
}

// Whatever becomes of the lock that lists it, a standby starts when the runner's lease ends.
func TestListingDoesNotDelayTakeover(t *testing.T) {
	t.Parallel()
	for name, fault := range map[string]drivertest.Fault{
		"refused":        {Kind: drivertest.Refuse},
		"failing":        {Kind: drivertest.Fail},
		"hanging":        {Kind: drivertest.Hang},
		"responses hang": {Kind: drivertest.HangAfter},
		"release hangs":  {Kind: drivertest.Hang, Op: drivertest.OpRelease},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			bubble(t, func(t *testing.T) {
				store, expiry := memlock.NewStore(), time.Now().Add(20*time.Second)
				dead := driver.Request{Key: tickKey, Owner: "dead+run:3600s/1", TTL: time.Until(expiry), Limit: 1}
				backend, err := memlock.New(store, nil)
				if err != nil {
					t.Fatal(err)
				}
				defer backend.Close()
				if _, err := backend.Acquire(t.Context(), dead); err != nil {
					t.Fatal(err)
				}
				c := open(t, store, nil)
				fault.Key = standbyKey
				defer c.Inject(fault).Remove()
				var started time.Time
				startTick(t, c.Manager, nil, func(context.Context) error {
					started = time.Now()
					return nil
				}).wantRun(t)
				if late := started.Sub(expiry); late != time.Millisecond {
					t.Errorf("the run started %v after the expiry, want 1ms", late)
				}
			})
		})
	}
}

// A standby that was cut off for longer than its TTL is listed again.
func TestStandbyIsListedAfterAnOutage(t *testing.T) {
	t.Parallel()
	bubble(t, func(t *testing.T) {
		store := memlock.NewStore()
		runner, c := open(t, store, nil), open(t, store, nil)
		run := startTick(t, runner.Manager, nil, lasting(10*time.Minute, nil))
		call := startTick(t, c.Manager, nil, lasting(0, errors.New("it must not run")))
		outage := c.Inject(drivertest.Fault{Kind: drivertest.Fail})
		time.Sleep(2 * tickTTL)
		wantStandbys(t, runner.Manager, 0)
		outage.Remove()
		time.Sleep(2 * time.Second)
		wantStandbys(t, runner.Manager, 1)
		run.wantRun(t)
		call.wantSkipped(t)
	})
}
