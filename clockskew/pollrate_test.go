package clockskew_test

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm/clockskew"
)

func TestPublicServersArePolledEvery15Seconds(t *testing.T) {
	for _, name := range []string{"ntp.example.com", "192.0.2.1"} {
		for _, answer := range []clockskew.Answer{good, dead} {
			synctest.Test(t, func(t *testing.T) {
				n := &network{say: answer}
				c := checker(t, []string{name}, &clockskew.Options{Interval: time.Second})
				c.SetQuery(n.answer)
				run(t, c)
				time.Sleep(10 * time.Minute)
				synctest.Wait()
				if got := slices.Min(n.pauses()); got != 15*time.Second {
					t.Errorf("%s: shortest pause %v, want 15s", name, got)
				}
			})
		}
	}
}
