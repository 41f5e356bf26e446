package pglock

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/go-dlm/dlm/driver"
)

const (
	// forcePatience bounds how long a holder may take to give up its grant. It is
	// below the default call timeout, so that the caller gets our error.
	forcePatience = 4 * time.Second
	// forcePause is how often it is asked again at least.
	forcePause = 100 * time.Millisecond
)

// reading begins a call that changes nothing.
func (a *Advisory) reading(ctx context.Context) (*advSession, error) {
	if err := a.enter(ctx); err != nil {
		return nil, err
	}
	return a.ready(ctx)
}

// Inspect implements [driver.Inspector]. TTL and Remaining of holders are not
// known and zero: they last as long as their sessions.
func (a *Advisory) Inspect(ctx context.Context, key string) (driver.KeyInfo, error) {
	s, err := a.reading(ctx)
	if err != nil {
		return driver.KeyInfo{}, err
	}
	list, err := s.list(ctx, a.number(key), bytea(key), nil, nil, 1)
	if err != nil || len(list) == 0 {
		return driver.KeyInfo{Key: key}, err
	}
	return list[0], nil
}

// List implements [driver.Inspector]; see [Advisory.Inspect]. It reads what is
// known of all keys that are in use.
func (a *Advisory) List(ctx context.Context, prefix, after string, limit int) ([]driver.KeyInfo, error) {
	s, err := a.reading(ctx)
	if err != nil {
		return nil, err
	}
	if limit <= 0 {
		limit = defaultListLimit
	}
	return s.list(ctx, 0, bytea(prefix), behind(prefix), bytea(after), int64(limit))
}

func (s *advSession) list(ctx context.Context, number int64, from, to, after []byte, limit int64) ([]driver.KeyInfo, error) {
	rows, err := s.askWithin(ctx, s.a.st.list, number, from, append([]byte{}, to...), append([]byte{}, after...), limit)
	if err != nil {
		return nil, err
	}
	var list []driver.KeyInfo
	for _, r := range rows {
		f := &scanner{row: r}
		key, what, owner, number, mode, age := f.hex(), f.text(), f.hex(), f.int(), driver.Mode(f.int()), f.micros()
		if f.err != nil {
			return nil, f.err
		}
		if len(list) == 0 || list[len(list)-1].Key != key {
			list = append(list, driver.KeyInfo{Key: key, Limit: 1})
		}
		info := &list[len(list)-1]
		if what == "h" {
			if n := len(info.Holders); n > 0 && (mode == driver.Exclusive || info.Holders[n-1].Mode == driver.Exclusive) {
				info.Holders = nil // they have just unlocked the key, and their rows are about to go
			}
			info.Holders = append(info.Holders, driver.HolderInfo{Owner: owner, Token: number, Mode: mode, Held: max(age, 0)})
		} else {
			info.Waiters = append(info.Waiters, driver.WaiterInfo{Owner: owner, Mode: mode, Waiting: max(age, 0)})
		}
	}
	return list, nil
}

// ForceRelease implements [driver.Forcer]. Nobody but the session that has a lock
// can unlock it, so the holder's backend is asked to, which tells its owner first.
// A process that is stopped does not do so: then it fails after some seconds, and
// the error names the number of the session at the server. To end that one
// (pg_terminate_backend) takes all its locks away.
func (a *Advisory) ForceRelease(ctx context.Context, key string, token int64) ([]driver.HolderInfo, error) {
	s, err := a.reading(ctx)
	if err != nil {
		return nil, err
	}
	removed, _, err := s.force(ctx, key, token)
	if err != nil {
		return nil, err
	}
	end := time.Now().Add(forcePatience)
	pause := time.Millisecond
	for left := removed; len(left) > 0; {
		// A request can reach the holder's backend before the answer to the acquisition has
		// been looked at there, and is of no avail then. So it is repeated.
		still, pid, err := s.force(ctx, key, left[0].Token)
		switch {
		case err != nil:
			return nil, unconfirmed(true, err)
		case len(still) == 0:
			left = left[1:]
			continue
		case time.Now().After(end):
			return nil, fmt.Errorf("pglock: the holder %q does not respond; SELECT pg_terminate_backend(%d) ends its session and all its locks", left[0].Owner, pid)
		}
		select {
		case <-time.After(pause):
		case <-ctx.Done():
			return nil, fmt.Errorf("pglock: the holder has not released the lock yet: %w", ctx.Err())
		}
		pause = min(2*pause, forcePause)
	}
	return removed, nil
}

// force asks the holders of a key to give up the grant with a token, or all if it is 0.
// It returns the grants that are still there, and the server's process of the last one.
func (s *advSession) force(ctx context.Context, key string, token int64) (list []driver.HolderInfo, pid int64, err error) {
	rows, err := s.askWithin(ctx, s.a.st.force, s.a.number(key), bytea(key), token)
	if err != nil {
		return nil, 0, err
	}
	for _, r := range rows {
		f := &scanner{row: r}
		h := driver.HolderInfo{Owner: f.hex(), Token: f.int(), Mode: driver.Mode(f.int()), Held: max(f.micros(), 0)}
		if pid = f.int(); f.err != nil {
			return nil, 0, f.err
		}
		list = append(list, h)
	}
	return list, pid, nil
}

// Check implements [driver.Checker]. It makes a connection of its own for it, and
// needs no rights beyond those that locks need.
func (a *Advisory) Check(ctx context.Context) ([]driver.Finding, error) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	if a.ctx.Err() != nil {
		return nil, driver.ErrClosed
	}
	var conn *pgx.Conn
	defer func() {
		if conn != nil {
			hangUp(conn)
		}
	}()
	c := &check{opts: &a.opts, advisory: a, query: func(ctx context.Context, text string) ([]row, uint32, error) {
		if conn == nil || conn.IsClosed() {
			var err error
			if conn, err = dialAs(ctx, a.pool); err != nil {
				if over := ended(ctx, err); over != nil {
					err = over
				}
				return nil, 0, a.opts.classify(err)
			}
		}
		rows, err := asks(conn)(ctx, text)
		return rows, conn.PgConn().PID(), a.opts.classify(err)
	}}
	return c.findAll(ctx)
}

// session looks whether a session can begin, which tries out a pooler.
func (c *check) session(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, connectPatience)
	defer cancel()
	_, err := c.advisory.ready(ctx)
	e, _ := errors.AsType[*ServerError](err)
	switch {
	case err == nil:
		c.ok(checkPooling, "the backend has its own server session")
	case e != nil && e.Problem == ProblemPooling:
		c.add(checkPooling, driver.SeverityCritical, e.Detail, "connect directly, or use session pooling")
	default:
		c.failed(err)
	}
}
