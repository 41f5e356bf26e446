package zklock

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestSessionExpiry(t *testing.T) {
	const timeout = 20 * time.Second
	now := time.Now()
	at := func(seconds float64) time.Time { return now.Add(time.Duration(seconds * float64(time.Second))) }
	for _, c := range []struct {
		name    string
		dialed  float64
		resumed float64
		writes  []float64
		want    time.Duration
	}{
		{"just connected", 0, -100, nil, timeout},
		{"connected long ago", -30, -100, nil, -10 * time.Second},
		{"a first write: the ping before it counts", -300, -200, []float64{0}, timeout - timeout/4 - timeout/3},
		{"the process was stopped: not even that", -300, -1, []float64{0}, -280 * time.Second},
		{"an older write counts", -300, -1, []float64{-6, 0}, timeout - 6*time.Second},
		{"one that is too new does not", -300, -200, []float64{-4, 0}, timeout - timeout/4 - timeout/3},
		{"a new connection counts for more", -2, -100, []float64{-6, 0}, timeout - 2*time.Second},
	} {
		life := lifetime{timeout: timeout, dialed: at(c.dialed)}
		for _, p := range c.writes {
			life.recordWrite(at(p))
		}
		if got := life.expiry(at(c.resumed)).Sub(now); got != c.want {
			t.Errorf("%s: %v left, want %v", c.name, got, c.want)
		}
	}
}

// A call that runs before the maintenance loop after a pause must notice it too.
func TestPauseIsNoticedByFirstCaller(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &session{b: &Backend{}, life: lifetime{timeout: 20 * time.Second, dialed: time.Now()}}
		want := s.expiry()
		time.Sleep(19 * time.Second)
		s.life.recordWrite(time.Now())
		if got := s.expiry(); !got.Equal(want) {
			t.Errorf("expiry moved by %v, although no ping was sent", got.Sub(want))
		}
	})
}
