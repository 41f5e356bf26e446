// Package hedge repeats a request that gets no response, without giving up on it.
//
// A client cannot tell a slow store from a dropped request. A timeout would discard the
// slow store's response, and waiting would never get past the dropped request.
package hedge

import (
	"context"
	"time"
)

// Do calls request, and calls it again after each pause without a result. pause gets the
// number of calls so far. Do returns the first success, after it has cancelled the other
// calls and they have returned. An error counts only when no other call is in flight.
// request must not panic.
func Do[T any](ctx context.Context, pause func(sent int) time.Duration, request func(context.Context) (T, error)) (T, error) {
	type response struct {
		value T
		err   error
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	responses := make(chan response)
	send := func() {
		value, err := request(ctx)
		responses <- response{value, err}
	}
	go send()
	next := time.After(pause(1))
	for sent, inFlight := 1, 1; ; {
		select {
		case r := <-responses:
			inFlight--
			if r.err != nil && inFlight > 0 {
				continue
			}
			cancel()
			for range inFlight {
				<-responses
			}
			return r.value, r.err
		case <-next:
			if ctx.Err() != nil {
				continue
			}
			go send()
			sent, inFlight = sent+1, inFlight+1
			next = time.After(pause(sent))
		}
	}
}
