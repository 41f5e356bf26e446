package connect

import (
	"context"
	"time"

	"github.com/go-dlm/dlm/dlmurl"
	"github.com/go-dlm/dlm/driver"
)

const (
	// askTimeout bounds the request of askBackend. Its error may take askGrace longer.
	askTimeout = time.Second
	askGrace   = 200 * time.Millisecond
)

// askBackend returns the error of a short read on a new client, or nil. A backend that keeps
// reconnecting says why only when a call ends, and the call that dlm has given up has not.
func askBackend(ctx context.Context, store *dlmurl.Store) error {
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	result := make(chan error, 1)
	go func() {
		backend, err := store.Open(ctx)
		if err != nil {
			result <- err
			return
		}
		defer backend.Close() // after the result, because it can wait for the store
		if inspector, ok := driver.As[driver.Inspector](backend); ok {
			_, err = inspector.Inspect(ctx, "dlm-doctor")
		}
		result <- err
	}()
	select {
	case err := <-result:
		return err
	case <-time.After(askTimeout + askGrace):
		return nil
	}
}
