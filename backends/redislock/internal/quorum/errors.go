package quorum

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"

	"github.com/go-dlm/dlm/backends/redislock/internal/server"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/storeerr"
)

var (
	errConnecting       = storeerr.NotApplied(errors.New("redislock: still connecting"))
	errNoMajority error = &driver.UnreachableError{Err: errors.New("redislock: a majority of the nodes does not respond")}
)

// undecidedError reports that too few nodes responded to decide a call.
type undecidedError struct {
	responses, pending int
	errs               []error
	cancelled          bool // the caller stopped waiting, so the pending nodes have not timed out
}

func (e *undecidedError) Error() string {
	parts := []string{fmt.Sprintf("redislock: %d of %d nodes answered", e.responses, e.responses+e.pending+len(e.errs))}
	for _, err := range e.errs {
		parts = append(parts, err.Error())
	}
	if e.pending > 0 {
		parts = append(parts, "no reply from the others yet")
	}
	return strings.Join(parts, "; ")
}

// Unwrap returns the causes, and the problem of a server that is listed twice. That is a
// fault of the whole quorum, although only one node may report it.
func (e *undecidedError) Unwrap() []error {
	for _, err := range e.errs {
		// The bare problem lacks the wrappers that say whether the node's request had an effect.
		if problem, ok := errors.AsType[*server.Error](err); ok && problem.Problem == server.ProblemSameServer {
			return append([]error{problem}, e.causes()...)
		}
	}
	return e.causes()
}

// causes exposes the nodes' errors only if all nodes failed in the same way. Otherwise
// one node's "no effect" would be taken for the quorum's.
func (e *undecidedError) causes() []error {
	if e.pending > 0 && e.cancelled {
		return nil
	}
	if e.pending > 0 || errors.Is(errors.Join(e.errs...), context.DeadlineExceeded) {
		return []error{&driver.UnreachableError{Err: context.DeadlineExceeded}}
	}
	for _, kind := range []error{driver.ErrInvalid, driver.ErrNotApplied, driver.ErrClosed, errors.ErrUnsupported} {
		if e.responses == 0 && !slices.ContainsFunc(e.errs, func(err error) bool { return !errors.Is(err, kind) }) {
			return e.errs
		}
	}
	if slices.ContainsFunc(e.errs, isNetworkError) {
		return []error{errNoMajority}
	}
	return nil
}

func mayHaveEffect(err error) bool { return !storeerr.HadNoEffect(err) }

func isNetworkError(err error) bool {
	return errors.As(err, new(*net.OpError)) || errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF)
}

func withContextError(ctx context.Context, err error) error {
	if ctx.Err() == nil {
		return err
	}
	return fmt.Errorf("%w: %w", ctx.Err(), err)
}
