package etcdlock

import (
	"context"
	"time"

	"github.com/go-dlm/dlm/internal/backend/hedge"
	"github.com/go-dlm/dlm/internal/pace"
)

// maxHedgeDelay bounds how far slow responses postpone a request to another member. The
// earlier requests stay open.
const maxHedgeDelay = 8 * time.Second

func (b *Backend) endpoints() int { return len(b.client.Endpoints()) }

// hedgeDelay lengthens a delay while responses are slow, so that a slow cluster does not
// get every request several times.
func (b *Backend) hedgeDelay(least time.Duration) time.Duration {
	return b.transport.latency.Patience(least, min(8*least, maxHedgeDelay))
}

// slowTimeout lengthens the timeout of work in the background while responses are slow.
func (b *Backend) slowTimeout(timeout time.Duration) time.Duration {
	return timeout + 2*b.transport.latency.Patience(0, maxHedgeDelay)
}

// tryEndpoints repeats a request after each delay without a response, and returns the
// first success. The client picks endpoints in turn and cannot tell that a member hangs.
// Other requests take turns too, so the rounds may miss a member until the transport
// switches to it. The delay doubles with each round.
func tryEndpoints[T any](ctx context.Context, endpoints int, delay time.Duration, request func(context.Context) (T, error)) (T, error) {
	send := func(ctx context.Context) (_ T, err error) {
		defer pkg.Recover(&err)
		return request(ctx)
	}
	if endpoints < 2 {
		return send(ctx)
	}
	backoff := pace.Backoff{First: delay, Max: time.Hour}
	return hedge.Do(ctx, func(sent int) time.Duration { return backoff.Ceiling(1 + sent/endpoints) }, send)
}
