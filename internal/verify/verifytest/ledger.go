package verifytest

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/go-dlm/dlm/driver"
)

const ledgerPrefix = "ledger/"

// Ledger checks that a store keeps every grant that it has acknowledged, and that
// tokens rise across keys. The zero value is ready for concurrent use.
type Ledger struct {
	serial atomic.Int64
	mu     sync.Mutex
	leases []driver.Lease
	errs   []error
}

// Accumulate acquires a new key at each interval until ctx ends, and releases none.
func (l *Ledger) Accumulate(ctx context.Context, b driver.Backend, interval time.Duration) {
	var last int64
	for ctx.Err() == nil {
		req := driver.Request{Key: fmt.Sprint(ledgerPrefix, l.serial.Add(1)), Owner: "ledger", TTL: 12 * time.Hour, Limit: 1}
		if lease, err := b.Acquire(ctx, req); err == nil {
			l.add(lease, last)
			last = lease.Token
		}
		select {
		case <-time.After(interval):
		case <-ctx.Done():
		}
	}
}

func (l *Ledger) add(lease driver.Lease, lastToken int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if lease.Token <= lastToken {
		l.errs = append(l.errs, fmt.Errorf("token %d of %s follows token %d", lease.Token, lease.Key, lastToken))
	}
	l.leases = append(l.leases, lease)
}

// Len returns the number of acknowledged grants.
func (l *Ledger) Len() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.leases)
}

// Verify compares the ledger with the store. All Accumulate calls must have returned.
func (l *Ledger) Verify(ctx context.Context, store driver.Inspector) error {
	keys, err := store.List(ctx, ledgerPrefix, "", int(l.serial.Load())+1)
	if err != nil {
		return err
	}
	tokens := make(map[string]int64)
	for _, info := range keys {
		tokens[info.Key] = info.Holders[0].Token
	}
	errs := slices.Clone(l.errs)
	for _, lease := range l.leases {
		if tokens[lease.Key] != lease.Token {
			errs = append(errs, fmt.Errorf("the acknowledged grant of %s, token %d, is lost", lease.Key, lease.Token))
		}
	}
	return errors.Join(errs[:min(len(errs), 10)]...)
}
