package dlm

import (
	"context"
	"errors"
)

// Lead serves one term. It waits until this node is elected, calls fn, and
// resigns when fn returns. It returns fn's error, joined with any error from
// releasing the leader's lock. [OutcomeOf] reports whether fn ran.
//
// The context passed to fn is derived from ctx. It is canceled before another
// node can lead: when the lease is lost or cannot be renewed (see
// ElectionConfig.Grace), and by StepDown, Stop and [Manager.Close]. fn should
// then return; until it does, an open manager keeps renewing the lease. The term
// is a fencing token. If fn panics, Lead resigns and the panic continues.
//
// If leadership was lost while fn ran, the error matches [ErrLost] even if fn
// returned nil. Call Lead again to rejoin the election. After [Manager.Close],
// the error also matches [ErrClosed]. StepDown and Stop are not losses: Lead then
// returns what fn returned.
//
// If ctx ends before the node is elected, fn is not called and the error matches
// ctx's error; after Stop, it matches [context.Canceled]. While it waits, Lead
// retries store failures and reports permanent errors as [LeaderElection.Run]
// does. Only one call of Lead, Run or Start can be active; another fails with
// [ErrInvalid].
func (e *LeaderElection) Lead(ctx context.Context, fn func(ctx context.Context, term int64) error) error {
	if fn == nil {
		return invalidf("function is nil")
	}
	r, ctx, err := e.begin(ctx)
	if err != nil {
		return notRun(err)
	}
	defer r.end()

	var served *term
	var result error
	r.err = e.campaign(ctx, &ElectionCallbacks{OnElected: func(ctx context.Context, token int64) {
		defer r.cancel()
		served = e.termOf(ctx)
		result = fn(ctx, token)
	}})
	if served == nil {
		return notRun(errors.Join(ctxErr(ctx), r.err))
	}
	return afterRun(result, errors.Join(served.loss, r.err))
}
