package zklock

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/go-dlm/dlm/driver"
)

func TestFullBackendRefusesLocks(t *testing.T) {
	t.Parallel()
	b := unreached(t)
	key := strings.Repeat("k", 4096-len(b.root+"/0000")-nodeOverhead)
	records := make([]*record, maxSessions*maxSessionBytes/4096)
	for i := range records {
		records[i] = b.use(recordID{key, fmt.Sprintf("%04d", i)})
		if _, err := b.reserve(records[i]); err != nil {
			t.Fatalf("record %d: %v", i, err)
		}
	}
	_, err := b.Acquire(t.Context(), driver.Request{Key: "k", Owner: "o", Limit: 1})
	if e, ok := errors.AsType[*ServerError](err); !ok || e.Problem != ProblemCapacity || !errors.Is(err, driver.ErrInvalid) {
		t.Errorf("Acquire = %v, want ProblemCapacity", err)
	}
	for _, r := range records[:len(records)-1] {
		b.leave(r)
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.removeIdleSlots(time.Now().Add(2 * slotIdleTimeout))
	if len(b.slots) != 2 || b.primary.bytes != 0 {
		t.Errorf("%d slots, %d bytes in the primary; want the empty primary and the slot still in use", len(b.slots), b.primary.bytes)
	}
}

func TestOversizedOwnerIsRefused(t *testing.T) {
	t.Parallel()
	_, err := unreached(t).Acquire(t.Context(), driver.Request{Key: "k", Owner: strings.Repeat("o", 1<<20), Limit: 1})
	if !errors.Is(err, driver.ErrInvalid) || !strings.Contains(err.Error(), "the limit is 8192") {
		t.Errorf("Acquire = %v, want an error that names the limit", err)
	}
}
