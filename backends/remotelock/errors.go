package remotelock

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/apiconv"
)

// Refusals by the daemon. All match [driver.ErrNotApplied]. A manager retries
// ErrRateLimited, which is also the error of a busy node; the others are also a [driver.RefusedError], and fail a new call at once.
var (
	ErrUnauthenticated  = apiconv.ErrUnauthenticated
	ErrPermissionDenied = apiconv.ErrPermissionDenied
	ErrRateLimited      = apiconv.ErrRateLimited
	ErrQuotaExceeded    = apiconv.ErrQuotaExceeded
)

var errMalformed = errors.New("remotelock: the response does not match the request")

// rpcError converts the error of an RPC, and retires the node if it is at fault.
func (b *Backend) rpcError(ctx context.Context, n *node, err error) error {
	if err == nil {
		return nil
	}
	if b.nodes.tasks.Stopped() {
		return driver.ErrClosed
	}
	if err := contextError(ctx); err != nil {
		return b.nodes.explainTimeout(n, err)
	}
	if detail := apiconv.Detail(err); detail != nil {
		n.advise(detail)
		err = apiconv.DecodeError(detail)
		n.noteError(err)
		return err
	}
	// A proxy that throttles would only be further loaded by new connections.
	if foreign, ok := errors.AsType[*foreignResponseError](err); !ok || foreign.status != http.StatusTooManyRequests {
		n.retire()
	}
	// The cause stays text: it may be the end of a context that is not the caller's.
	return &driver.UnreachableError{Err: fmt.Errorf("request to %s failed: %s", n.addr, err.Error())}
}

// contextError allows for the node noticing a deadline first: the protocol rounds
// timeouts down to milliseconds.
func contextError(ctx context.Context) error {
	if deadline, ok := ctx.Deadline(); ok && time.Until(deadline) <= time.Millisecond {
		<-ctx.Done()
	}
	return ctx.Err()
}

// nodeFailed reports whether another node, or a new connection, might succeed.
func nodeFailed(err error) bool {
	_, unreachable := errors.AsType[*driver.UnreachableError](err)
	// Unreachable and not applied means that all nodes were tried already.
	return unreachable && !errors.Is(err, driver.ErrNotApplied) ||
		errors.Is(err, apiconv.ErrUnavailable) || errors.Is(err, ErrUnauthenticated)
}
