package storeerr

import (
	"context"
	"errors"
	"fmt"
	"net"
	"time"
)

// deadlineSlack is how much earlier than its context a socket may time out.
const deadlineSlack = 20 * time.Millisecond

// HitDeadline reports whether err is a network timeout at the deadline of ctx. Dialers
// and some clients set that deadline on the socket. The socket's timer can fire while
// ctx.Err is still nil, and its error does not match [context.DeadlineExceeded].
func HitDeadline(ctx context.Context, err error) bool {
	if timeout, ok := errors.AsType[net.Error](err); !ok || !timeout.Timeout() {
		return false
	}
	deadline, ok := ctx.Deadline()
	return ok && time.Until(deadline) < deadlineSlack
}

// MarkDeadline makes err match [context.DeadlineExceeded] if [HitDeadline] is true.
func MarkDeadline(ctx context.Context, err error) error {
	if !HitDeadline(ctx, err) || errors.Is(err, context.DeadlineExceeded) {
		return err
	}
	return fmt.Errorf("%w: %w", context.DeadlineExceeded, err)
}
