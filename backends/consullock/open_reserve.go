package consullock

import (
	"context"
	"errors"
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

// openingKey marks the context of the request that opens the reserve.
type openingKey struct{}

// serves reports whether a request should use the reserve.
func (r *reserve) serves(ctx context.Context) bool {
	if ctx.Value(urgentKey{}) == nil {
		return false
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.users > 0 || ctx.Value(openingKey{}) != nil
}

// add changes the number of users. The last one closes the connection.
func (r *reserve) add(n int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.users += n
	if r.users == 0 {
		r.transport.CloseIdleConnections()
	}
}

// keepConnection opens the reserved connection, and keeps it until release is called. It
// does nothing on the application's client.
func (b *Backend) keepConnection(ctx context.Context) (release func(), _ error) {
	if b.reserve == nil {
		return func() {}, nil
	}
	ctx, cancel := context.WithTimeout(context.WithValue(ctx, openingKey{}, true), backgroundTimeout)
	defer cancel()
	err := b.call(ctx, b.renewalSlots, func(ctx context.Context) error {
		var leader string
		_, err := b.client.Raw().Query("/v1/status/leader", &leader, new(api.QueryOptions).WithContext(ctx))
		if errors.As(err, new(api.StatusError)) {
			return nil // a proxy may refuse this path, but the connection is open
		}
		return err
	})
	if err != nil {
		return nil, err
	}
	b.reserve.add(1)
	return func() { b.reserve.add(-1) }, nil
}
