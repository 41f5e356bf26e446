package batch_test

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm/driver/flow"
	"github.com/go-dlm/dlm/internal/backend/batch"
)

// The callers of a batch resume one after the other, and each makes its next call.
// The last had left before the response.
func TestDeliverKeepsCallersTogether(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		sent := make(chan []string, 3)
		queue := flow.NewBatcher(10, 2, func(take func() []string) { sent <- take() })
		replies := map[string]batch.Reply{"a": batch.NewReply(), "b": batch.NewReply(), "c": batch.NewReply(), "gone": batch.NewReply()}
		replies["gone"].Leave()
		for i, key := range []string{"a", "b", "c"} {
			go func() {
				defer replies[key].Leave()
				<-replies[key].Ready()
				time.Sleep(time.Duration(i) * time.Second)
				if end, _ := queue.Enter(key, key); end != nil {
					t.Errorf("%s was sent alone", key)
				}
			}()
		}
		start := time.Now()
		batch.Deliver(queue, []string{"a", "b", "c", "gone"}, func(key string) batch.Reply { return replies[key] })
		if got := <-sent; !slices.Equal(got, []string{"a", "b", "c"}) || time.Since(start) != 2*time.Second {
			t.Errorf("sent %v after %v, want all three once the last has resumed", got, time.Since(start))
		}
	})
}
