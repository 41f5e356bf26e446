// Package chaostest runs lock clients while a test injects faults, and checks
// their history. All clients must be in one process, so that they share a clock.
package chaostest

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/driver"
)

const ledgerPrefix = "ledger/"

// History records what clients saw. The zero value is ready for concurrent use.
type History struct {
	mu     sync.Mutex
	holds  []hold
	ledger []driver.Lease
	serial int
	notes  []string
	errs   []error
}

// hold is the period in which a client relied on an exclusive lock.
type hold struct {
	key      string
	token    int64
	from, to time.Time
}

func (h hold) String() string {
	return fmt.Sprintf("%s to %s: %s, token %d", h.from.Format(time.StampMicro), h.to.Format(time.StampMicro), h.key, h.token)
}

// Note adds a line, such as a fault, to the history that is saved on failure.
func (h *History) Note(format string, args ...any) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.notes = append(h.notes, time.Now().Format(time.StampMicro)+": "+fmt.Sprintf(format, args...))
}

// Contend acquires, holds and releases a key until ctx ends.
func (h *History) Contend(ctx context.Context, m *dlm.Manager, key string, ttl time.Duration, holdFor func() time.Duration) {
	for ctx.Err() == nil {
		lock, err := m.AcquireLock(ctx, key, ttl)
		if err != nil {
			pause(ctx, 50*time.Millisecond)
			continue
		}
		from := time.Now()
		select {
		case <-time.After(holdFor()):
		case <-lock.Done():
		case <-ctx.Done():
		}
		h.record(lock, from)
		_ = lock.Release(ctx) // a lock that cannot be released expires
	}
}

func (h *History) record(lock *dlm.Lock, from time.Time) {
	to := time.Now()
	if deadline := lock.Deadline(); deadline.Before(to) {
		to = deadline
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.holds = append(h.holds, hold{lock.Key, lock.Token, from, to})
	if lost, ok := errors.AsType[*driver.LostError](lock.Err()); ok && lost.Reason != driver.ReasonExpired {
		h.errs = append(h.errs, fmt.Errorf("the store dropped a lock before its deadline: %w", lost))
	}
}

// Accumulate acquires a new key at each interval until ctx ends, and releases none.
func (h *History) Accumulate(ctx context.Context, b driver.Backend, interval time.Duration) {
	var last int64
	for ; ctx.Err() == nil; pause(ctx, interval) {
		h.mu.Lock()
		h.serial++
		req := driver.Request{Key: fmt.Sprint(ledgerPrefix, h.serial), Owner: "ledger", TTL: 12 * time.Hour, Limit: 1}
		h.mu.Unlock()
		lease, err := b.Acquire(ctx, req)
		if err != nil {
			continue
		}
		h.mu.Lock()
		if lease.Token <= last {
			h.errs = append(h.errs, fmt.Errorf("token %d of %s follows token %d", lease.Token, lease.Key, last))
		}
		h.ledger, last = append(h.ledger, lease), lease.Token
		h.mu.Unlock()
	}
}

func pause(ctx context.Context, d time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, d)
	defer cancel()
	<-ctx.Done()
}

// Progress returns the numbers of completed holds and of accumulated grants.
func (h *History) Progress() (holds, accumulated int) {
	h.mu.Lock()
	defer h.mu.Unlock()
	return len(h.holds), len(h.ledger)
}

// Verify checks that the holds of each key follow each other in the order of
// their tokens, and that the store has every accumulated grant. The clients must
// have ended.
func (h *History) Verify(ctx context.Context, store driver.Inspector) error {
	errs := slices.Clone(h.errs)
	slices.SortFunc(h.holds, func(a, b hold) int { return cmp.Or(cmp.Compare(a.key, b.key), cmp.Compare(a.token, b.token)) })
	var previous hold
	for _, next := range h.holds {
		if next.key == previous.key && (next.token == previous.token || next.from.Before(previous.to)) {
			errs = append(errs, fmt.Errorf("overlap or token out of order:\n%v\n%v", previous, next))
		}
		previous = next
	}
	keys, err := store.List(ctx, ledgerPrefix, "", h.serial+1)
	if err != nil {
		return errors.Join(append(errs, err)...)
	}
	tokens := make(map[string]int64)
	for _, info := range keys {
		tokens[info.Key] = info.Holders[0].Token
	}
	for _, lease := range h.ledger {
		if tokens[lease.Key] != lease.Token {
			errs = append(errs, fmt.Errorf("the acknowledged grant of %s, token %d, is lost", lease.Key, lease.Token))
		}
	}
	return errors.Join(errs[:min(len(errs), 10)]...)
}

// SaveIfFailed writes the history of a failed test to a file that outlives it.
func (h *History) SaveIfFailed(tb testing.TB) {
	if !tb.Failed() {
		return
	}
	if path, err := h.save(); err != nil {
		tb.Errorf("saving the history: %v", err)
	} else {
		tb.Logf("the history is in %s", path)
	}
}

func (h *History) save() (path string, err error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	lines := slices.Clone(h.notes)
	for _, held := range h.holds {
		lines = append(lines, held.String())
	}
	slices.Sort(lines)
	f, err := os.CreateTemp("", "dlm-history-")
	if err != nil {
		return "", err
	}
	_, err = f.WriteString(strings.Join(lines, "\n") + "\n")
	return f.Name(), errors.Join(err, f.Close())
}
