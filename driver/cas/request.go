package cas

import (
	"context"
	"errors"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/intent"
	"github.com/go-dlm/dlm/internal/backend/storeerr"
	"github.com/go-dlm/dlm/internal/backend/task"
)

// minRepeatGap is the least time for which a repeated request is left to wait.
const minRepeatGap = time.Second

// response is the result of one copy of a request.
type response[T any] struct {
	value T
	err   error
}

// send makes a request of a writer, which may be slow or may have been dropped. When
// overdue receives, it sends the request again and keeps the first one open. That is safe
// for a write too: the condition lets only one copy succeed.
func send[T any](ctx context.Context, b *Backend, overdue <-chan struct{}, request func(context.Context) (T, error)) (T, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	select {
	case <-overdue: // that was about an earlier request
	default:
	}
	responses, returned := make(chan response[T]), make(chan struct{})
	defer close(returned)
	start := func(ctx context.Context) {
		go func() {
			r := respond(ctx, b, request)
			select {
			case responses <- r:
			case <-returned:
			}
		}()
	}
	start(ctx)

	var (
		sent         = time.Now()
		notBefore    = sent.Add(b.patience())
		due          <-chan time.Time // of the next copy
		cancelRepeat context.CancelCauseFunc
		failure      response[T]
	)
	for open, repeats := 1, 0; open > 0; {
		select {
		case <-overdue:
			due = time.After(time.Until(notBefore))
		case <-due:
			if cancelRepeat != nil {
				cancelRepeat(context.DeadlineExceeded)
			}
			cancelRepeat = startRepeat(ctx, sent, start)
			open, repeats = open+1, repeats+1
			notBefore = time.Now().Add(max(b.patience(), minRepeatGap))
		case r := <-responses:
			if r.err == nil || errors.Is(r.err, ErrConflict) {
				return r.value, r.err
			}
			// The result may claim to have had no effect only if no copy had any.
			if failure.err == nil || storeerr.HadNoEffect(failure.err) {
				failure = r
			}
			open--
			if open == 1 && ctx.Err() == nil && !errors.Is(r.err, driver.ErrInvalid) {
				due = time.After(max(time.Until(notBefore), task.Backoff(repeats)))
			}
		}
	}
	return failure.value, failure.err
}

// startRepeat starts another copy of a request that was first sent at sent.
func startRepeat(ctx context.Context, sent time.Time, start func(context.Context)) context.CancelCauseFunc {
	purpose, _ := intent.Of(ctx)
	purpose.Repeats, purpose.Deadline = sent, time.Time{}
	ctx, cancel := context.WithCancelCause(intent.With(ctx, purpose))
	start(ctx)
	return cancel
}

func respond[T any](ctx context.Context, b *Backend, request func(context.Context) (T, error)) (r response[T]) {
	defer b.name.Recover(&r.err)
	r.value, r.err = request(ctx)
	return r
}

// roundTrip returns the duration of the last read or write, whichever was slower.
func (b *Backend) roundTrip() time.Duration {
	return time.Duration(max(b.readTime.Load(), b.writeTime.Load()))
}

// patience is how old a request must be before it is worth repeating. It leaves a waiter
// time to save its ticket.
func (b *Backend) patience() time.Duration { return min(2*b.roundTrip(), b.life/2) }

// write is [Store.Put] for a writer; see send.
func (b *Backend) write(ctx context.Context, overdue <-chan struct{}, version string, w Write) (Record, error) {
	return send(ctx, b, overdue, func(ctx context.Context) (Record, error) {
		sent := b.now()
		rec, err := b.store.Put(ctx, version, w)
		if err == nil {
			b.writeTime.Store(int64(b.now() - sent))
		}
		return rec, err
	})
}
