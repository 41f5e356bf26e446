package serverclock

import (
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// server is a wall clock that a test steps, and a client that tracks it.
type server struct {
	Clock
	offset time.Duration
}

func (s *server) now() time.Time { return time.Now().Add(s.offset) }

// ended makes a request with these delays, and applies the rule as a script does.
func (s *server) ended(expiry time.Time, ttl, there, back time.Duration) (ended, reported bool) {
	bound := s.Bound()
	time.Sleep(there)
	now := s.now()
	time.Sleep(back)
	gain := s.observe(newReading(bound.sent, localTime(), now))
	return decode(bound).ended(now, expiry, ttl), gain > 0
}

// wireBound is a bound as a script sees it.
type wireBound []int64

func decode(b Bound) (values wireBound) {
	for text := range strings.FieldsFuncSeq(b.String(), func(r rune) bool { return r == ',' }) {
		n, _ := strconv.ParseInt(text, 10, 64)
		values = append(values, n)
	}
	return values
}

// ended is the rule of the Lua and SQL scripts.
func (w wireBound) ended(now, expiry time.Time, ttl time.Duration) bool {
	limit := now.UnixMicro()
	if len(w) > 0 {
		limit = min(limit, w[0])
	}
	levels := len(w) / 2
	for i := 0; i < levels && ttl.Microseconds() > w[2+i]; i++ {
		if i == levels-1 {
			limit = min(limit, w[1])
		} else {
			limit = min(limit, w[2+levels+i])
		}
	}
	return expiry.UnixMicro() <= limit
}

func (s *server) ping() (reported bool) {
	_, reported = s.ended(time.Time{}, 0, 0, 0)
	return reported
}

func TestLeaseEndsOnTime(t *testing.T) {
	const ttl = time.Minute
	for _, tt := range []struct {
		name          string
		before, after []time.Duration // steps before the lease is written, and during it
	}{
		{name: "no step"},
		{name: "a small step", after: []time.Duration{time.Second}},
		{name: "a step of a day", after: []time.Duration{24 * time.Hour}},
		{name: "two steps", after: []time.Duration{3 * time.Second, 4 * time.Second}},
		{name: "forward and back", after: []time.Duration{time.Hour, -time.Hour}},
		{name: "written after a step", before: []time.Duration{time.Hour}},
		{name: "written after a step back", before: []time.Duration{-time.Hour}, after: []time.Duration{time.Hour}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := &server{}
				s.ping()
				for _, step := range tt.before {
					s.offset += step
					s.ping()
				}
				written, expiry := time.Now(), s.now().Add(ttl)
				for _, step := range tt.after {
					time.Sleep(time.Second)
					s.offset += step
					if ended, _ := s.ended(expiry, ttl, 0, 0); ended {
						t.Fatal("the first request after a step ends the lease")
					}
				}
				time.Sleep(time.Until(written.Add(ttl - time.Microsecond)))
				if ended, _ := s.ended(expiry, ttl, 0, 0); ended {
					t.Fatal("the lease ends early")
				}
				time.Sleep(time.Microsecond)
				if ended, _ := s.ended(expiry, ttl, 0, 0); !ended {
					t.Fatal("the lease does not end")
				}
			})
		})
	}
}

func TestFastClockIsReportedOnce(t *testing.T) {
	for gain, want := range map[time.Duration]int{time.Millisecond: 0, 83 * time.Millisecond: 1} {
		synctest.Test(t, func(t *testing.T) {
			var s server
			reports := 0
			for range 1000 {
				time.Sleep(time.Second)
				s.offset += gain
				if s.ping() {
					reports++
				}
			}
			if reports != want {
				t.Errorf("gaining %v each second: %d reports, want %d", gain, reports, want)
			}
		})
	}
}

// Each request carries the bound, so ordinary drift must add nothing to it.
func TestBoundStaysSmall(t *testing.T) {
	for gain, most := range map[time.Duration]int{time.Millisecond: 0, 100 * time.Millisecond: 64} {
		var c Clock
		var now, offset time.Duration
		for ; now < 3*time.Hour; now += time.Second {
			offset += gain
			c.observe(newReading(now, now, epoch.Add(now+offset)))
		}
		if levels := len(c.bound(now).earlier); levels > most || len(c.past) > 64 {
			t.Errorf("gaining %v each second: %d levels from %d periods", gain, levels, len(c.past))
		}
	}
}

func TestOnlyStepsAreReported(t *testing.T) {
	for _, tt := range []struct {
		name                    string
		idle, step, there, back time.Duration
		slack                   time.Duration
		want                    bool
	}{
		{name: "step", step: time.Second, want: true},
		{name: "step back", step: -time.Hour},
		{name: "slow request", there: time.Minute},
		{name: "slow response", back: time.Minute},
		{name: "drift", idle: 24 * time.Hour, step: 10 * time.Second},
		{name: "rounding", slack: time.Second, step: time.Second},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := &server{Clock: Clock{Slack: tt.slack}}
				s.ping()
				time.Sleep(tt.idle)
				s.offset += tt.step
				if _, got := s.ended(time.Time{}, 0, tt.there, tt.back); got != tt.want {
					t.Errorf("reported: %v", got)
				}
				if s.ping() {
					t.Error("the next request reports a step")
				}
			})
		})
	}
}

// A response from before a step back that arrives after it must not undo it.
func TestOvertakenResponse(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &server{}
		s.ping()
		slow, read := s.Bound(), s.now()
		time.Sleep(time.Second)
		s.offset = -time.Hour
		s.ping()
		s.Observe(slow, read)
		if got := s.Bound().Latest(); !got.Equal(s.now()) {
			t.Errorf("the server's time is %v, want %v", got, s.now())
		}
	})
}

// A request's expiry time counts from Latest, and a withdrawal waits until that has passed.
func TestSpreadCoversTheError(t *testing.T) {
	for _, there := range []time.Duration{0, time.Second, 3 * time.Second} {
		synctest.Test(t, func(t *testing.T) {
			var s server
			s.ended(s.now(), time.Minute, there, 3*time.Second-there)
			bound := s.Bound()
			if ahead := bound.Latest().Sub(s.now()); ahead != there || bound.Spread() != 3*time.Second {
				t.Errorf("after a request of %v: %v ahead, with a spread of %v", there, ahead, bound.Spread())
			}
		})
	}
}
