package redisclient

import (
	"reflect"
	"time"

	"github.com/redis/go-redis/v9"
)

// WithTimeout returns a client that shares the pools of node and has other read and write
// timeouts. If node belongs to a cluster client, pass that too. It returns nil if it
// cannot find their hooks.
//
// The client's own WithTimeout drops the hooks, and one of them may rename keys.
func WithTimeout(node *redis.Client, cluster *redis.ClusterClient, timeout time.Duration) *redis.Client {
	owners := []any{node}
	if cluster != nil {
		owners = []any{cluster, node}
	}
	clone := node.WithTimeout(timeout)
	if kept, ok := hooksOf(clone); !ok || len(kept) > 0 {
		return nil
	}
	for _, owner := range owners {
		hooks, ok := hooksOf(owner)
		if !ok {
			return nil
		}
		for _, hook := range hooks {
			clone.AddHook(hook)
		}
	}
	return clone
}

// hooksOf reads a client's hooks, which go-redis keeps in an unexported atomic pointer.
// It reports false if this version of go-redis keeps them elsewhere.
func hooksOf(client any) (hooks []redis.Hook, ok bool) {
	defer func() { _ = recover() }() // reflect panics on a missing field
	pointer := reflect.ValueOf(client).Elem().FieldByName("hooksMixin").FieldByName("state")
	state := reflect.NewAt(pointer.Type().Elem(), pointer.UnsafePointer()).MethodByName("Load").Call(nil)[0]
	slice := state.Elem().FieldByName("slice")
	hooks, ok = reflect.NewAt(slice.Type(), slice.Addr().UnsafePointer()).Elem().Interface().([]redis.Hook)
	return hooks, ok
}
