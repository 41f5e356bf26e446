package gate_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm/internal/backend/gate"
)

func TestOrder(t *testing.T) {
	for wait, want := range map[time.Duration]string{time.Second - 1: "ac", time.Second: "ca"} {
		synctest.Test(t, func(t *testing.T) {
			g, admitted := gate.Gate{Width: 1}, make(chan string, 3)
			g.Enter(nil)
			giveUp := map[string]chan struct{}{"b": make(chan struct{})}
			for _, name := range []string{"a", "b", "c"} {
				go func() {
					if g.Enter(giveUp[name]) {
						admitted <- name
						g.Leave()
					}
				}()
				synctest.Wait()
			}
			close(giveUp["b"])
			time.Sleep(wait)
			if len(admitted) > 0 {
				t.Fatal("a full gate admits a caller")
			}
			g.Leave()
			if got := <-admitted + <-admitted; got != want {
				t.Errorf("after %v, the order is %s, want %s", wait, got, want)
			}
		})
	}
}
