package kubelock

import (
	"context"
	"errors"
	"net/http"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm/internal/backend/task"
)

// Callers that time out and try again must not ask for more than the server delivers.
func TestSlowListingsDoNotPileUp(t *testing.T) {
	for name, tt := range map[string]struct {
		takes time.Duration
		want  int64 // requests in 59s
	}{
		"slow":    {takes: 6 * time.Second, want: 10},
		"dropped": {takes: time.Hour, want: 6},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var requests atomic.Int64
				s := storeOver(t, func(req *http.Request) (*http.Response, error) {
					requests.Add(1)
					if err := task.Sleep(req.Context(), tt.takes); err != nil {
						return nil, err
					}
					return response(http.StatusOK, `{"kind":"LeaseList"}`), nil
				})
				defer s.tasks.Wait()
				defer s.tasks.Stop()
				flood, stop := context.WithTimeout(t.Context(), 59*time.Second)
				defer stop()
				var callers sync.WaitGroup
				for range 2 {
					callers.Go(func() {
						for flood.Err() == nil {
							ctx, cancel := context.WithTimeout(flood, 5*time.Second+time.Millisecond)
							if _, err := s.List(ctx, "", "", 1); !errors.Is(err, context.DeadlineExceeded) {
								t.Errorf("List = %v, want a timeout", err)
							}
							cancel()
						}
					})
				}
				callers.Wait()
				if got := requests.Load(); got != tt.want {
					t.Errorf("%d requests, want %d", got, tt.want)
				}
			})
		})
	}
}
