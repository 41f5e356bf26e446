// Package intent lets package cas tell a store's adapter what a request is for.
package intent

import (
	"context"
	"time"
)

// Intent describes one request. The zero value is an ordinary request.
type Intent struct {
	// Urgent means that a lock or a place in a queue depends on the request.
	Urgent bool
	// Deadline is when its callers stop waiting, or zero. The request's context lasts
	// longer, because their retries can use a late response.
	Deadline time.Time
	// Repeats is when the same request was first sent, or zero. That one still has no
	// response, so its connection may be dead.
	Repeats time.Time
	// Siblings is how many requests are being made together, such as the renewals of a
	// batch, or zero. An adapter that can combine requests may wait a moment for them.
	Siblings int
}

type contextKey struct{}

// With returns a context for a request with this intent.
func With(ctx context.Context, i Intent) context.Context {
	return context.WithValue(ctx, contextKey{}, i)
}

// Of returns the intent of a request, and whether it has one.
func Of(ctx context.Context) (Intent, bool) {
	i, ok := ctx.Value(contextKey{}).(Intent)
	return i, ok
}
