package sqlitelock

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/go-dlm/dlm/internal/backend/lockrules"
)

// errBlockUsedUp ends a transaction that needs more tokens than are reserved.
var errBlockUsedUp = errors.New("no tokens left in this block")

// tx is one transaction on the lock tables.
type tx struct {
	*statements
	now              time.Duration // read after the transaction began
	counter, ceiling int64         // the last number issued, and the last one reserved
	anyExpired       bool          // on any key
	inserted         bool          // a new row uses the counter
	notified         []string      // managers that were handed a grant
}

// none is the result of a call that returns only an error.
type none struct{}

type stepFunc[T any] func(*lockrules.Step) (T, error)

// write applies a step in an exclusive transaction. keys must list the keys whose
// records it reads. An error of the step is a response, so it commits too.
func write[T any](ctx context.Context, b *Backend, keys []string, apply stepFunc[T]) (T, error) {
	return writeVia(ctx, b, b.writer.jobs, keys, apply)
}

// writeFirst is write for a renewal or a release, which goes ahead of the calls that wait.
func writeFirst[T any](ctx context.Context, b *Backend, keys []string, apply stepFunc[T]) (T, error) {
	return writeVia(ctx, b, b.writer.urgent, keys, apply)
}

func writeVia[T any](ctx context.Context, b *Backend, to lane, keys []string, apply stepFunc[T]) (T, error) {
	r, err := call(ctx, b, to, func(s *session) (r result[T], err error) {
		body := func(t *tx) {
			step := &lockrules.Step{Table: t, Now: t.now, Quota: lockrules.Unlimited{}, Notify: t.notify}
			freed := t.expire(keys)
			r.value, r.err = apply(step)
			// Served last, or ForceRelease would remove the grants that this makes.
			for _, key := range freed {
				step.Serve(key)
			}
		}
		for {
			if err := b.transact(ctx, s, "BEGIN IMMEDIATE", body); !errors.Is(err, errBlockUsedUp) {
				return r, err
			}
			if err := b.reserveTokens(ctx, s); err != nil {
				return r, notApplied(err)
			}
		}
	})
	return r.value, cmp.Or(err, r.err)
}

// read runs a query on a snapshot.
func read[T any](ctx context.Context, b *Backend, query func(*tx) T) (T, error) {
	return call(ctx, b, b.reader.jobs, func(s *session) (value T, err error) {
		err = b.transact(ctx, s, "BEGIN", func(t *tx) { value = query(t) })
		return value, err
	})
}

func (b *Backend) transact(ctx context.Context, s *session, begin string, body func(*tx)) error {
	var t *tx
	err := b.run(ctx, s, func(q *statements) {
		t = &tx{statements: q}
		q.begin(begin)
		if q.fail(b.load(t)); q.err == nil {
			body(t)
		}
		if t.inserted {
			q.exec("UPDATE meta SET counter = ? WHERE id = 1", t.counter)
		}
		q.commit()
	})
	switch {
	case err == nil:
		b.listeners.wake(t.notified)
		return nil
	case t.inDoubt:
		return fmt.Errorf("sqlitelock: %w", err)
	}
	return notApplied(err)
}

// load reads the clock and the counter, and checks that the file is still usable.
func (b *Backend) load(t *tx) error {
	now, err := b.clock.now()
	if err != nil {
		return err
	}
	t.now = time.Duration(now)
	var boot string
	t.row(`SELECT boot, counter, ceiling,
			EXISTS (SELECT 1 FROM holds WHERE expires <= ?1) OR EXISTS (SELECT 1 FROM tickets WHERE dies <= ?1) AS expired
		FROM meta WHERE id = 1`, []any{t.now}, &boot, &t.counter, &t.ceiling, &t.anyExpired)
	switch {
	case t.err != nil:
		return t.err
	case t.counter < 1, t.counter > t.ceiling:
		return unusable("%s is damaged: the token counter is missing or invalid", b.path)
	case t.ceiling >= endOfTokens-blockSize:
		return unusable("%s has no tokens left", b.path)
	case boot != b.clock.boot:
		return unusable("%s has been taken over by another machine, or by another boot of this one", b.path)
	}
	return b.checkFiles(t.session)
}

// checkFiles verifies that the database and its log are the files that the session
// has open. Otherwise a process that opens the path would not see our writes.
func (b *Backend) checkFiles(s *session) error {
	known := append([]os.FileInfo{b.file}, s.logFiles...)
	for i, suffix := range []string{"", "-wal", "-shm"} {
		current, err := os.Stat(b.path + suffix)
		switch {
		case err != nil:
			return unusable("%s has been removed while it was in use: %w; restart the process that had it open", b.path+suffix, err)
		case i >= len(known):
			known = append(known, current)
		case !os.SameFile(current, known[i]):
			return unusable("%s has been replaced while it was in use; restart the process that had it open", b.path+suffix)
		}
	}
	s.logFiles = known[1:]
	return nil
}
