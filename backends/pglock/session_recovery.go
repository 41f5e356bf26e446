package pglock

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/go-dlm/dlm/backends/pglock/internal/pgsql"
)

const (
	// A connection that does not answer a ping within maxPingWait may be dead. A call
	// with little time left waits less, down to minPingWait.
	maxPingWait = time.Second
	minPingWait = 250 * time.Millisecond
	// idlePingTimeout limits a ping that no call waits for.
	idlePingTimeout = 20 * time.Second
	// deadConnLinger is how long a pgx pool keeps the place of a connection whose ping failed.
	deadConnLinger = 15 * time.Second

	// maxSlotWait bounds the wait for a server that has too many connections. It is
	// below the default timeout of a call, and core repeats the call.
	maxSlotWait = 4 * time.Second
	// slotRetry is the mean pause between two attempts to connect to it.
	slotRetry = 500 * time.Millisecond
)

// borrow returns a connection of the application's pool. If the server refuses another
// connection, it uses or waits for any that the backend has.
func (s *connSource) borrow(ctx context.Context) (conn, error) {
	c, err := s.borrowLive(ctx, s.pool)
	if !tooManyConnections(err) {
		if err == nil {
			s.refusal.Store(nil)
		}
		return c, err
	}
	s.refusal.Store(new(err))
	for giveUp := time.Now().Add(maxSlotWait); tooManyConnections(err) && time.Now().Before(giveUp); {
		if c := s.borrowOutside(ctx); c != nil {
			return c, nil
		}
		select {
		case <-s.released:
		case <-time.After(min(slotRetry/2+rand.N(slotRetry), time.Until(giveUp))):
		case <-ctx.Done():
		}
		c, err = s.borrowLive(ctx, s.pool)
	}
	if err != nil && ctx.Err() != nil {
		return nil, s.withRefusal(err)
	}
	return c, err
}

// withRefusal adds the server's refusal of a connection, if there is one, to the error of a
// call that has timed out.
func (s *connSource) withRefusal(err error) error {
	if refusal := s.refusal.Load(); refusal != nil {
		return fmt.Errorf("%w; %s; %s", err, reason(*refusal), connectionLimitHint)
	}
	return err
}

// borrowOutside returns the listener's connection or an idle one for renewals, or nil.
func (s *connSource) borrowOutside(ctx context.Context) conn {
	ctx, cancel := s.untilDead(ctx, maxPingWait)
	defer cancel()
	c, _ := s.listener.Load().borrow(ctx) // the caller has a better error
	if c == nil && s.dedicated.usage().idle > 0 {
		c, _ = s.borrowOnce(ctx, s.dedicated)
	}
	return c
}

// release returns a connection to its pool, and wakes a call that waits for it in borrow.
func (s *connSource) release(c conn) {
	c.release()
	select {
	case s.released <- struct{}{}:
	default:
	}
}

// borrowLive keeps dead connections from using up a call's time. A pool pings an idle
// connection for as long as the context allows, and so finds one dead connection per call.
func (s *connSource) borrowLive(ctx context.Context, pool connPool) (conn, error) {
	if pool.usage().idle > 0 {
		wait := maxPingWait
		if deadline, ok := ctx.Deadline(); ok {
			wait = min(wait, max(time.Until(deadline)/2, minPingWait))
		}
		pingCtx, cancel := s.untilDead(ctx, wait)
		c, err := s.borrowOnce(pingCtx, pool)
		cancel()
		if err == nil || !errors.Is(context.Cause(pingCtx), errDeadConn) {
			return c, err
		}
		if pool == s.pool {
			s.silentAt.Store(new(time.Now()))
		}
		s.dropUnusable(ctx, pool)
	}
	if at := s.silentAt.Load(); at != nil && time.Since(*at) < deadConnLinger && pool == s.pool && s.spare != nil {
		if u := pool.usage(); u.idle == 0 && u.open >= u.limit {
			pool = s.spare
		}
	}
	return s.borrowOnce(ctx, pool)
}

func (s *connSource) borrowOnce(ctx context.Context, pool connPool) (c conn, err error) {
	func() {
		defer pkg.Recover(&err) // the pool runs the user's hooks
		c, err = pool.borrow(ctx)
	}()
	if cause := contextError(ctx, err); cause != nil {
		if err == nil {
			c.release()
		}
		return nil, pgsql.NotSent("a connection", cause)
	}
	if err != nil {
		return nil, s.opts.classify(pgsql.UnsentError{Err: err})
	}
	return c, nil
}

// checkIdle starts dropUnusable on all pools. What one connection has suffered, the
// others probably have too.
func (s *connSource) checkIdle() {
	for _, pool := range s.pools() {
		go s.dropUnusable(s.tasks.Context(), pool)
	}
}

func (s *connSource) pools() []connPool {
	return slices.DeleteFunc([]connPool{s.pool, s.dedicated, s.spare}, func(p connPool) bool { return p == nil })
}

// dropUnusable takes all idle connections from a pool. In the background, it returns
// those that reach a writable server, and closes the others.
func (s *connSource) dropUnusable(ctx context.Context, pool connPool) {
	defer pkg.Recover(new(error)) // the pool runs the user's hooks
	if ctx.Err() != nil {
		return
	}
	ctx, cancel := s.untilDead(ctx, maxPingWait)
	defer cancel()
	for _, c := range pool.borrowIdle(ctx) {
		go func() {
			defer pkg.Recover(new(error))
			defer s.release(c)
			if c.pid() == 0 {
				c.discard() // lib/pq, for one, would wait for a dead connection beyond the timeout
				return
			}
			ctx, cancel := context.WithTimeout(context.Background(), idlePingTimeout)
			defer cancel()
			ctx, stop := s.untilDead(ctx, maxPingWait)
			defer stop()
			row := pgsql.One(c.query(ctx, queryMode{}, pgsql.PrimaryHint+"SELECT current_setting('transaction_read_only')", nil))
			if row.Bool() || row.Err != nil {
				c.discard()
			}
		}()
	}
}
