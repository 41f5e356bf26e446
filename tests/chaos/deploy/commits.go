//go:build linux

package deploy

import (
	"context"
	"log"
	"time"

	"golang.org/x/sync/errgroup"
)

// cancelInterval is shorter than any timeout of the clients, so that they see the cancellation.
const cancelInterval = 50 * time.Millisecond

// keepCancelling repeats cancel, which returns the number of commits that it has cancelled.
// stop fails the run if there was none.
func keepCancelling(e *Env, cancel func(context.Context) (int, error)) (stop func()) {
	stopped := make(chan struct{})
	var cancelled int
	var loop errgroup.Group
	loop.Go(func() error {
		for {
			select {
			case <-stopped:
				return nil
			case <-time.After(cancelInterval):
			}
			count, err := cancel(context.Background())
			if err != nil {
				return err
			}
			cancelled += count
		}
	})
	return func() {
		close(stopped)
		e.Must(loop.Wait())
		if cancelled == 0 {
			e.Fatalf("no commit waited for a standby")
		}
		log.Printf("%d commits cancelled", cancelled)
	}
}
