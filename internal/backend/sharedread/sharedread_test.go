package sharedread_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/sharedread"
	"github.com/go-dlm/dlm/internal/backend/task"
)

func TestLateCallersShareTheNextRead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tasks, reads := task.NewGroup(), 0
		g := sharedread.New(tasks, func(ctx context.Context, _ string) (int, error) {
			reads++
			return reads, task.Sleep(ctx, time.Second)
		})
		var got [3]int
		for i := range got {
			go func() { got[i], _ = g.Read(t.Context(), "k") }()
			synctest.Wait()
		}
		cancelled, cancel := context.WithCancel(t.Context())
		cancel()
		if _, err := g.Read(cancelled, "k"); !errors.Is(err, context.Canceled) {
			t.Errorf("cancelled read: %v", err)
		}
		time.Sleep(time.Minute)
		synctest.Wait()
		if got != [3]int{1, 2, 2} || reads != 2 {
			t.Errorf("callers got reads %v of %d", got, reads)
		}
		tasks.Stop()
		tasks.Wait()
		if _, err := g.Read(t.Context(), "k"); !errors.Is(err, driver.ErrClosed) {
			t.Errorf("read after Stop: %v", err)
		}
	})
}
