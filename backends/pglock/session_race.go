package pglock

import (
	"context"
	"errors"
	"time"
)

// loserTimeout is how long a borrow goes on after another has won. To cancel it at once
// would close a connection that is being pinged.
const loserTimeout = 10 * time.Second

type getConn func(context.Context) (conn, error)

// firstConn calls get, and also fallback if get fails or has taken delay. It returns the
// first connection. If there is none, it returns both errors.
func firstConn(caller context.Context, get getConn, delay time.Duration, fallback getConn) (_ conn, getErr, fallbackErr error) {
	ctx, cancel := context.WithCancel(context.WithoutCancel(caller))
	if deadline, ok := caller.Deadline(); ok {
		cancel()
		ctx, cancel = context.WithDeadline(context.WithoutCancel(caller), deadline)
	}
	// A deadline must reach the pools as such.
	stop := context.AfterFunc(caller, func() {
		if errors.Is(caller.Err(), context.Canceled) {
			cancel()
		}
	})
	defer stop()
	wanted, done := context.WithCancel(context.Background())
	defer done()
	borrowed, failed := make(chan conn), make(chan struct{}, 2)
	var errs [2]error
	start := func(i int, get getConn) {
		c, err := get(ctx)
		if err != nil {
			errs[i] = err
			failed <- struct{}{}
			return
		}
		offer(wanted, c, borrowed)
	}
	go start(0, get)
	second := time.NewTimer(delay)
	defer second.Stop()
	for started, failures := 1, 0; failures < 2; {
		select {
		case c := <-borrowed:
			if started-failures > 1 {
				time.AfterFunc(loserTimeout, cancel)
			} else {
				cancel()
			}
			return c, nil, nil
		case <-second.C:
		case <-failed:
			failures++
		}
		if started == 1 {
			started++
			go start(1, fallback)
		}
	}
	cancel()
	return nil, errs[0], errs[1]
}
