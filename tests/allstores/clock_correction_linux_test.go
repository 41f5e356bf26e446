package allstores_test

import (
	"fmt"
	"maps"
	"testing"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/tests/rig"
)

// fill takes one key for each mode, with all its permits. It returns a rival's request for each.
func fill(f rig.Fixture, holder driver.Backend, ttl time.Duration) map[string]driver.Request {
	rivals := make(map[string]driver.Request)
	for kind, req := range lockKinds(holder) {
		req.Key, req.TTL = rig.Namespace(), ttl
		for i := range req.Limit {
			req.Owner = fmt.Sprint("holder", i)
			f.Granted(holder, req)
		}
		req.Owner, req.Mode = "rival", driver.Exclusive
		rivals[kind] = req
	}
	return rivals
}

// wantRefusals makes each request twice: the first response may show the client a step.
func wantRefusals(f rig.Fixture, rival driver.Backend, requests map[string]driver.Request) {
	f.Helper()
	for kind, req := range requests {
		for range 2 {
			if err := rivalCalls["acquire"](f.Ctx(), rival, req); err != nil {
				f.Errorf("%s: %v", kind, err)
			}
		}
	}
}

// readClock makes a request whose response has the server's time.
func readClock(f rig.Fixture, b driver.Backend) {
	f.Helper()
	f.Until("a free key is granted", func() bool {
		_, err := b.Acquire(f.Ctx(), exclusive(rig.Namespace(), "reader"))
		return err == nil
	})
}

// outlive asserts that the rival gets a dead holder's locks, and none before its deadline.
func outlive(f rig.Fixture, holder, rival driver.Backend) {
	const short = 3 * time.Second
	deadline := time.Now().Add(short - short/100)
	requests := fill(f, holder, short)
	f.Until("the dead holder's locks are free", func() bool {
		maps.DeleteFunc(requests, func(kind string, req driver.Request) bool {
			if _, err := rival.Acquire(f.Ctx(), req); err != nil {
				f.Must(refused(err))
				return false
			}
			if early := time.Until(deadline); early > 0 {
				f.Errorf("%s: granted %v before the holder's deadline", kind, early)
			}
			return true
		})
		return len(requests) == 0
	})
}

// behind grants locks while the clock is behind by more than their TTL. The rival makes one
// request in that time. For a rival that makes none, there is only doctor's warning.
func (s steppedStore) behind(t *testing.T) {
	const lag = ttl + 5*time.Second
	f := rig.Fixture{T: t}
	rival := s.running(f)
	s.wall.Step(-lag)
	holder := s.running(f)
	checker, _ := driver.As[driver.Checker](holder)
	if finding := f.Finding(checker, "clock"); finding.Severity != driver.SeverityWarning {
		t.Errorf("doctor reports %+v, want a warning", finding)
	}
	readClock(f, rival)
	requests := fill(f, holder, ttl)
	s.wall.Step(lag)
	wantRefusals(f, rival, requests)
}

func (s steppedStore) slewed(t *testing.T) {
	f := rig.Fixture{T: t}
	holder, rival := s.running(f), s.running(f)
	s.wall.Slew(t, 1.0/12, 10*time.Millisecond)
	outlive(f, holder, rival)
}

// heals has small steps that never stop, after a large one. Only a lease that was written
// before the large step is spared for it.
func (s steppedStore) heals(t *testing.T) {
	f := rig.Fixture{T: t}
	rival := s.running(f)
	older := fill(f, s.running(f), time.Hour)
	s.stepPast(time.Hour)
	readClock(f, rival)
	s.wall.Slew(t, 0.1, 2*time.Second)
	outlive(f, s.running(f), rival)
	wantRefusals(f, rival, older)
}

// records checks that Redis, which deletes a record by its own clock, keeps it for long enough.
// The holder has used up the keys whose records are kept anyway.
func (s steppedStore) records(t *testing.T) {
	f := rig.Fixture{T: t}
	holder, rival := s.running(f), s.running(f)
	for range 256 {
		f.Granted(holder, exclusive(rig.Namespace(), "holder"))
	}
	for lease, gain := range map[time.Duration]time.Duration{ttl: 5 * time.Second, 10 * time.Hour: 50 * time.Minute} {
		readClock(f, holder)
		requests := fill(f, holder, lease)
		s.wall.Step(lease + gain)
		wantRefusals(f, rival, requests)
	}
}
