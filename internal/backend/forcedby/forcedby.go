// Package forcedby carries the name of whoever forces a release to the backend, for
// the lock history.
package forcedby

import (
	"cmp"
	"context"
	"os"
	"os/user"
	"strconv"
)

type contextKey struct{}

// NewContext returns a context that carries the name.
func NewContext(ctx context.Context, name string) context.Context {
	return context.WithValue(ctx, contextKey{}, name)
}

// FromContext returns the name in the context, or else user@host of this process.
func FromContext(ctx context.Context) string {
	if name, ok := ctx.Value(contextKey{}).(string); ok {
		return name
	}
	return Local()
}

// Local returns user@host of this process.
func Local() string {
	name := cmp.Or(os.Getenv("USER"), os.Getenv("USERNAME"))
	if name == "" {
		name = strconv.Itoa(os.Getuid())
		if u, err := user.Current(); err == nil {
			name = u.Username
		}
	}
	host, _ := os.Hostname() // empty is better than nothing
	return name + "@" + host
}
