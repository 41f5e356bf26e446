// Package onestore checks that a client's addresses lead to one store. Two stores would
// each grant the same lock, and clients would reach one or the other by chance.
package onestore

import (
	"context"
	"fmt"
	"sync"
	"time"
)

const (
	// An address gets minWait and a few round trips to respond, but at most maxWait. One
	// that takes longer is left out, so that a hung server does not stop the others' clients.
	minWait    = time.Second
	maxWait    = 5 * time.Second
	roundTrips = 4
)

// Check calls identify for all addresses concurrently, and returns an error if two report
// different identities. It ignores an address for which identify fails: that server cannot
// be told from one that is down. identify must return when its context ends.
//
// roundTrip is the duration of a recent request to the store.
func Check[ID comparable](ctx context.Context, addrs []string, roundTrip time.Duration, identify func(context.Context, string) (ID, error)) error {
	ctx, cancel := context.WithTimeout(ctx, min(minWait+roundTrips*roundTrip, maxWait))
	defer cancel()
	ids, errs := make([]ID, len(addrs)), make([]error, len(addrs))
	var wg sync.WaitGroup
	for i, addr := range addrs {
		wg.Go(func() { ids[i], errs[i] = identify(ctx, addr) })
	}
	wg.Wait()
	first := -1
	for i := range addrs {
		switch {
		case errs[i] != nil:
		case first < 0:
			first = i
		case ids[i] != ids[first]:
			return fmt.Errorf("%s and %s do not share their data, so each could grant the same lock; list the servers of only one", addrs[first], addrs[i])
		}
	}
	return nil
}
