package advisory

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm/driver"
)

// A lease ends with the session timeout, counted from when the heartbeat was sent.
func TestRenewalIsCappedByTheSession(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPeer(t)
		b := p.backend()
		lease := hold(t, b, "k", 7)
		for ttl, want := range map[time.Duration]time.Duration{time.Second: time.Second, time.Minute: time.Minute, time.Hour: time.Minute} {
			go func() {
				p.takes(1)
				time.Sleep(time.Second)
				p.says(value("true")...)
			}()
			lease.TTL = ttl
			batch := []driver.Renewal{{Lease: lease}}
			b.Extend(t.Context(), batch)
			synctest.Wait()
			if got := batch[0].Lease; batch[0].Err != nil || got.TTL/100*99-got.Age != want/100*99 {
				t.Errorf("Extend = %+v, %v; want a lease of %v", got, batch[0].Err, want)
			}
		}
	})
}

func TestRenewalChecksKeyOwnerAndToken(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newPeer(t)
		go p.agrees()
		b := p.backend()
		hold(t, b, "k", 7)
		for _, wrong := range []driver.Lease{{Key: "other", Owner: "a", Token: 7}, {Key: "k", Owner: "b", Token: 7}, {Key: "k", Owner: "a", Token: 6}} {
			batch := []driver.Renewal{{Lease: wrong}}
			if b.Extend(t.Context(), batch); !errors.Is(batch[0].Err, driver.ErrLost) {
				t.Errorf("Extend(%+v) = %v, want ErrLost", wrong, batch[0].Err)
			}
		}
	})
}
