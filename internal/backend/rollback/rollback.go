// Package rollback tells a backend whether it may undo a failed Acquire.
//
// Package dlm never repeats an Acquire once it uses the grant, so a backend may remove
// the owner's grant when the call fails. The daemon can receive a duplicate at any time,
// or still be serving a call that its client has repeated on another node.
package rollback

import "context"

type forbiddenKey struct{}

// Forbid returns the context for an Acquire whose owner may already rely on its grant.
func Forbid(ctx context.Context) context.Context { return context.WithValue(ctx, forbiddenKey{}, true) }

// Forbidden reports whether a failed Acquire must leave the owner's grant and ticket alone.
func Forbidden(ctx context.Context) bool { return ctx.Value(forbiddenKey{}) != nil }
