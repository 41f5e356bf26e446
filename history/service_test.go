package history_test

import (
	"testing"
	"time"

	"github.com/go-dlm/dlm/history"
)

func TestDowntimeOfAService(t *testing.T) {
	service := &history.Options{Service: true}
	inBubble(t, func(r *rig) {
		rec := r.recorder(service)
		time.Sleep(31 * time.Second)
		r.check(rec.Close(r.Context()))
		time.Sleep(time.Minute)

		rec = r.recorder(service)
		time.Sleep(11 * time.Second)
		rec.kill() // a second after its last sign of life
		time.Sleep(time.Minute)

		rec = r.recorder(service)
		time.Sleep(time.Minute)
		r.check(rec.Close(r.Context()))
		time.Sleep(history.MaxHeartbeat) // a restart that clients outlast

		r.recorder(service)
		time.Sleep(time.Minute)
		r.recorder(service) // beside one that runs
		time.Sleep(time.Second)
		r.wantGaps("offline 1m41s-2m42s 0", "offline 31s-1m31s 0")
		if r.page(all).Complete {
			r.Error("the journal claims to have every hold")
		}
	})
}
