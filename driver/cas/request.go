package cas

import (
	"context"
	"errors"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/intent"
	"github.com/go-dlm/dlm/internal/backend/storeerr"
	"github.com/go-dlm/dlm/internal/pace"
)

// minRepeatGap is the least time between two repeats of a request. It cancels only the
// earlier repeat, never the first copy, so it is safe on a store of any speed.
const minRepeatGap = time.Second

// response is the result of one copy of a request.
type response[T any] struct {
	value  T
	err    error
	repeat bool // it is not the first copy
}

// repeater says when to send a request again.
type repeater struct {
	// overdue receives when a caller has found the request too slow.
	overdue <-chan struct{}
	// patientConflicts is how many conflicts of repeats to ignore. Such a conflict can mean that
	// the first copy has been applied, and that its acknowledgement is still on the way.
	patientConflicts int
}

// send makes a request, which may be slow or get dropped. When it is overdue, send repeats it
// and keeps the first copy open. That is safe for a write too: the condition lets only one
// copy succeed.
func send[T any](ctx context.Context, b *Backend, when repeater, request func(context.Context) (T, error)) (T, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	select {
	case <-when.overdue: // discard a signal that was meant for an earlier request
	default:
	}
	responses, returned := make(chan response[T]), make(chan struct{})
	defer close(returned)
	first := ctx
	start := func(ctx context.Context) {
		go func() {
			r := respond(ctx, b, request)
			r.repeat = ctx != first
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
	firstOpen := true
	for open, repeats := 1, 0; open > 0; {
		select {
		case <-when.overdue:
			due = time.After(time.Until(notBefore))
		case <-due:
			if cancelRepeat != nil {
				cancelRepeat(context.DeadlineExceeded)
			}
			cancelRepeat = startRepeat(ctx, sent, start)
			open, repeats = open+1, repeats+1
			notBefore = time.Now().Add(max(b.patience(), minRepeatGap))
		case r := <-responses:
			firstOpen = firstOpen && r.repeat
			if firstOpen && when.patientConflicts > 0 && errors.Is(r.err, ErrConflict) {
				when.patientConflicts--
				open--
				continue
			}
			if r.err == nil || errors.Is(r.err, ErrConflict) {
				return r.value, r.err
			}
			// The result may claim to have had no effect only if no copy had any.
			if failure.err == nil || storeerr.HadNoEffect(failure.err) {
				failure = r
			}
			open--
			if open == 1 && ctx.Err() == nil && !errors.Is(r.err, driver.ErrInvalid) {
				due = time.After(max(time.Until(notBefore), pace.Retry(repeats)))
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

// patience returns how old a request must be before it is worth repeating. The limit lets a
// waiter repeat its request before its ticket lapses.
func (b *Backend) patience() time.Duration { return b.responses.Patience(0, b.life/2) }

// write is put with repeats; see send.
func (b *Backend) write(ctx context.Context, when repeater, version string, w Write) (Record, error) {
	return send(ctx, b, when, func(ctx context.Context) (Record, error) { return b.put(ctx, version, w) })
}

// put calls [Store.Put], and notes the response time.
func (b *Backend) put(ctx context.Context, version string, w Write) (Record, error) {
	sent := b.now()
	rec, err := b.store.Put(ctx, version, w)
	if err == nil || errors.Is(err, ErrConflict) {
		b.responses.Observe(b.now() - sent)
	}
	return rec, err
}
