package server

import (
	"context"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/storeerr"
	"github.com/go-dlm/dlm/internal/backend/task"
)

// Admit refuses a call whose context has ended or whose backend is closed.
func Admit(ctx context.Context, backend *task.Group) error {
	if ctx.Err() == nil && backend.Stopped() {
		return driver.ErrClosed
	}
	return storeerr.NotApplied(ctx.Err())
}

// UntilClosed runs f with a context that also ends when the backend closes. It then
// returns [driver.ErrClosed].
func UntilClosed(ctx context.Context, backend *task.Group, f func(context.Context) error) error {
	if err := Admit(ctx, backend); err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(backend.Context(), cancel)()
	if err := f(ctx); !backend.Stopped() {
		return err
	}
	return driver.ErrClosed
}
