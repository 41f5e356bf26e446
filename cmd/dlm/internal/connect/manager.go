package connect

import (
	"context"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/cmd/dlm/internal/failure"
)

// CloseManager closes a manager and releases its locks. It returns after the
// timeout even if the store hangs.
func CloseManager(m *dlm.Manager, timeout time.Duration) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	go func() {
		defer cancel()
		_ = m.Close(ctx)
	}()
	<-ctx.Done()
}

// CheckHandles returns a [*failure.Error] if the store does not support handles.
func CheckHandles(m *dlm.Manager) error {
	if p := m.Properties(); p.SessionLeases {
		return failure.Errorf(failure.Usage,
			"%s does not support handles unless they come from dlm acquire --renew, because its locks end with the process that acquired them", p.Name)
	}
	return nil
}
