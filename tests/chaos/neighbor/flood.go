package neighbor

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/dlmurl"
)

const (
	floodCallers = 1000
	// failurePause keeps a caller whose calls fail at once from using a whole core.
	failurePause = 100 * time.Millisecond
)

// flood starts callers that each repeat a call as fast as it returns.
func flood(ctx context.Context, j job) (stopFunc, error) {
	m, err := dlmurl.Open(ctx, j.URL, nil)
	if err != nil {
		return nil, err
	}
	call := listLocks
	if j.Role == LockFlood {
		call = lockAndRelease
	}
	var (
		mu      sync.Mutex
		report  Report
		callers sync.WaitGroup
	)
	running, cancel := context.WithCancel(context.Background())
	prefix := newPrefix(j.Role)
	for i := range floodCallers {
		callers.Go(func() {
			for {
				err := call(running, m, fmt.Sprint(prefix, i))
				if running.Err() != nil {
					return
				}
				mu.Lock()
				report.count(err)
				mu.Unlock()
				if err != nil {
					time.Sleep(failurePause)
				}
			}
		})
	}
	return func(ctx context.Context) Report {
		cancel()
		callers.Wait()
		_ = m.Close(ctx) // what cannot be released expires
		return report
	}, nil
}

func listLocks(ctx context.Context, m *dlm.Manager, _ string) error {
	_, err := m.ListLocks(ctx, "", "", 0)
	return err
}

func lockAndRelease(ctx context.Context, m *dlm.Manager, key string) error {
	lock, err := m.TryLock(ctx, key, TTL)
	if err != nil {
		return err
	}
	return lock.Release(ctx)
}
