package dlm

import (
	"context"
	"math/rand/v2"
)

// LeaderInfo identifies a leader. The zero value means that there is none.
type LeaderInfo struct {
	NodeID string
	Term   int64
}

// Leader reads the current leader from the store. The result can be stale at once,
// and a dead leader is reported until its lease expires. If the store does not
// support inspection, the error matches [errors.ErrUnsupported].
func (e *LeaderElection) Leader(ctx context.Context) (LeaderInfo, error) {
	info, err := e.m.GetLock(ctx, e.key)
	if err != nil || len(info.Holders) == 0 {
		return LeaderInfo{}, err
	}
	h := info.Holders[len(info.Holders)-1]
	return LeaderInfo{NodeID: labelOf(h.Owner), Term: h.Token}, nil
}

// Watch calls changed with the current leader, and again after each change: a new
// leader, a new term, or no leader. It polls every ElectionConfig.PollInterval, so
// it can miss a shorter term, but it always reports the latest state. changed runs
// in the goroutine that called Watch, and delays only the next poll.
//
// Watch runs until ctx ends, and returns the context's error. It retries store
// failures without calling changed. It returns early only for a permanent error,
// such as [ErrClosed] or [errors.ErrUnsupported].
func (e *LeaderElection) Watch(ctx context.Context, changed func(LeaderInfo)) error {
	switch {
	case ctx == nil:
		return invalidf("context is nil")
	case changed == nil:
		return invalidf("function is nil")
	}
	known, failures := false, 0
	var last LeaderInfo
	for {
		info, err := e.Leader(ctx)
		pause := e.cfg.PollInterval - rand.N(e.cfg.PollInterval/8+1)
		switch {
		case ctx.Err() != nil:
			return ctxErr(ctx)
		case err == nil:
			failures = 0
			if !known || info != last {
				known, last = true, info
				changed(info)
			}
		case unrecoverable(err):
			return err
		default:
			failures++
			pause = max(pause, e.cfg.backoff(failures))
		}
		sleep(ctx, ctx, pause)
	}
}
