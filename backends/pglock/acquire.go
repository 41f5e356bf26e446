package pglock

import (
	"cmp"
	"context"
	"time"

	"github.com/go-dlm/dlm/backends/pglock/internal/pgsql"
	"github.com/go-dlm/dlm/driver"
)

// acquireCall is a request with its caller's context.
type acquireCall struct {
	driver.Request
	ctx  context.Context
	from int // the limit to replace, or 0
}

func (c acquireCall) lease(token int64) driver.Lease {
	return driver.Lease{Key: c.Key, Owner: c.Owner, Token: token, TTL: c.TTL, Mode: c.Mode}
}

// Acquire implements [driver.Backend].
func (b *backend) Acquire(ctx context.Context, req driver.Request) (driver.Lease, error) {
	return b.acquire(ctx, acquireCall{Request: req, ctx: ctx})
}

// Resize implements [driver.Resizer].
func (b *backend) Resize(ctx context.Context, req driver.Request, from int) (driver.Lease, error) {
	return b.acquire(ctx, acquireCall{Request: req, ctx: ctx, from: from})
}

// enterAcquire begins a call whose statement has an expiry time.
func (b *backend) enterAcquire(ctx context.Context) error {
	if err := b.enter(ctx); err != nil {
		return err
	}
	b.conns.openAhead()
	return b.clock.refresh(ctx, b.queryText)
}

func (b *backend) acquire(ctx context.Context, call acquireCall) (driver.Lease, error) {
	if err := b.enterAcquire(ctx); err != nil {
		return driver.Lease{}, err
	}
	leave, err := b.turns.Take(ctx, call.Key)
	if err != nil {
		return driver.Lease{}, err
	}
	defer leave()
	var token int64
	if call.Mode == driver.Exclusive && call.Limit == 1 {
		token, err = b.acquires.Do(ctx, call.Key, call)
	}
	if err == nil && token == 0 {
		token, err = b.acquireOne(ctx, call)
	}
	if err != nil {
		return driver.Lease{}, err
	}
	return call.lease(token), nil
}

// acquireOne returns a token or a refusal.
func (b *backend) acquireOne(ctx context.Context, call acquireCall) (int64, error) {
	var life time.Duration
	if call.Enqueue {
		life = b.opts.ticketLife()
	}
	sql, args := b.st.acquire, append(b.acquireArgs(call), pgsql.Int(call.Mode), pgsql.Int(call.Limit), pgsql.Micros(life))
	if call.from != 0 {
		sql, args = b.st.resize, append(args, pgsql.Int(call.from))
	}
	row := pgsql.One(b.clock.checkSkipped(b.exec(ctx, request{sql, args, []acquireCall{call}})))
	return call.scanOutcome(row, &driver.HeldError{Position: int(row.Int()), Ticket: row.Int()})
}

// scanOutcome returns a token or a refusal. If the key is held, it completes held.
func (c acquireCall) scanOutcome(row *pgsql.Scanner, held *driver.HeldError) (int64, error) {
	status, number, holder, remaining := row.Int(), row.Int(), row.Hex(), row.Micros()
	if row.Err != nil {
		return 0, row.Err
	}
	switch status {
	case statusOK:
		return number, nil
	case statusHeld:
		held.Holder, held.Token, held.Remaining = holder, number, remaining
		return 0, held
	case statusOtherLimit:
		return 0, &driver.LimitError{Key: c.Key, Want: c.Limit, Have: int(number)}
	case statusOtherMode:
		return 0, pkg.KindMismatch(c.Key)
	case statusDeadlock:
		return 0, parseDeadlock(holder)
	}
	return 0, pgsql.ErrUnexpected
}

// parseDeadlock reads the result of circle_v1.
func parseDeadlock(cycle string) error {
	deadlock, items := &driver.DeadlockError{}, pgsql.Split(cycle, ",")
	for len(items.Row) > 0 {
		deadlock.Circle = append(deadlock.Circle, driver.DeadlockWait{Owner: items.Hex(), Key: items.Hex()})
	}
	return cmp.Or[error](items.Err, deadlock)
}
