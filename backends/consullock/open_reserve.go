package consullock

import (
	"context"
	"net/http"
	"sync"

	"github.com/hashicorp/consul/api"
)

// reserve keeps one connection open for renewals and releases while the backend holds
// locks. Other connections close when they are idle, and an agent at its limit accepts no more.
type reserve struct {
	transport *http.Transport

	mu    sync.Mutex
	users int // sessions that hold locks
}

// urgentKey marks the context of a request that may use the reserve.
type urgentKey struct{}

func newReserve(like *http.Transport) *reserve {
	transport := like.Clone()
	transport.MaxIdleConnsPerHost, transport.IdleConnTimeout = 1, 0
	return &reserve{transport: transport}
}

// serves reports whether a request should use the reserve.
func (r *reserve) serves(ctx context.Context) bool {
	if ctx.Value(urgentKey{}) == nil {
		return false
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.users > 0
}

// add changes the number of users and returns it. The last one closes the connection.
func (r *reserve) add(n int) int {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.users += n
	if r.users == 0 {
		r.transport.CloseIdleConnections()
	}
	return r.users
}

// keepConnection opens the reserved connection in the background, and keeps it until
// release is called. It does nothing on the application's client.
func (b *Backend) keepConnection(ctx context.Context) (release func()) {
	if b.reserve == nil {
		return func() {}
	}
	if b.reserve.add(1) == 1 {
		b.tasks.Go(func() {
			ctx, cancel := context.WithTimeout(ctx, backgroundTimeout)
			defer cancel()
			_ = b.call(ctx, b.renewalSlots, func(ctx context.Context) error { // or the first renewal opens it
				var leader string
				_, err := b.client.Raw().Query("/v1/status/leader", &leader, new(api.QueryOptions).WithContext(ctx))
				return err
			})
		})
	}
	return func() { b.reserve.add(-1) }
}
