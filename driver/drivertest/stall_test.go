package drivertest

import (
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm/driver"
)

func TestStallsDuring(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		boom := errors.New("boom")
		stalled, err := stallsDuring(func() error {
			time.Sleep(time.Second)
			return boom
		})
		if stalled != 0 || !errors.Is(err, boom) {
			t.Errorf("stallsDuring = %v, %v; nothing stood still", stalled, err)
		}
	})
}

func TestAttemptsRaiseUnitAndWindow(t *testing.T) {
	const s = time.Second
	var got [][2]time.Duration
	err := attempts(t, func(t *testing.T) *Harness { return overMemory(t, nil) }, func(h *Harness) error {
		h.Unit, h.slowest = s, s
		e := newEnv(t, h)
		got = append(got, [2]time.Duration{e.unit, LivenessWindow(t, s)})
		return errors.Join(ErrFault, e.finish())
	})
	want := [][2]time.Duration{{s, s}, {2 * s, 6 * s}, {4 * s, 12 * s}, {6 * s, 18 * s}}
	if !errors.Is(err, ErrFault) || !slices.Equal(got, want) {
		t.Errorf("units and windows %v, error %v; want %v and the last failure", got, err, want)
	}
}

func TestTwoHoldersAreUnsafe(t *testing.T) {
	// Each client gets its own store.
	h := &Harness{Open: func(tb testing.TB) driver.Backend { return overMemory(tb, nil).Open(tb) }}
	twoHolders := Case{run: func(e *env) {
		a, b := e.open(), e.open()
		b.grant(driver.Request{Key: "other", Owner: "b"}) // so that the tokens rise
		a.grant(driver.Request{Key: "k", Owner: "a"})
		b.grant(driver.Request{Key: "k", Owner: "b"})
	}}
	if err := twoHolders.check(t, h); !errors.Is(err, errUnsafe) {
		t.Errorf("got %v, want a safety violation", err)
	}
}

func TestAttempts(t *testing.T) {
	boom := errors.New("boom")
	for _, tt := range []struct {
		name  string
		unit  time.Duration
		errs  []error
		tries int
		want  error
	}{
		{"success", time.Hour, []error{nil}, 1, nil},
		{"failure", time.Hour, []error{boom, nil}, 1, boom},
		{"failure on a machine that stands still", -1, []error{boom, nil}, 2, nil},
		{"failure whatever the machine does", -1, []error{boom, boom, boom, boom, nil}, 4, boom},
		{"safety violation during a stall", -1, []error{errUnsafe, nil}, 1, errUnsafe},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				tries := 0
				err := attempts(t, func(*testing.T) *Harness { return &Harness{Unit: tt.unit} }, func(*Harness) error {
					tries++
					return tt.errs[tries-1]
				})
				if !errors.Is(err, tt.want) || tries != tt.tries {
					t.Errorf("%v after %d attempts, want %v after %d", err, tries, tt.want, tt.tries)
				}
			})
		})
	}
}
