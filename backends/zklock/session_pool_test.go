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
	const size = 4096
	all := make([]*ticket, maxSessions*maxSessionBytes/size)
	b.mu.Lock()
	for i := range all {
		id := ticketID{"k", fmt.Sprint(i)}
		s, err := b.sessionFor(id, size)
		if err != nil {
			b.mu.Unlock()
			t.Fatalf("ticket %d: %v", i, err)
		}
		all[i] = s.useTicket(id, size)
	}
	b.mu.Unlock()
	_, err := b.Acquire(t.Context(), driver.Request{Key: "k", Owner: "o", Limit: 1})
	if e, ok := errors.AsType[*ServerError](err); !ok || e.Problem != ProblemCapacity || !errors.Is(err, driver.ErrInvalid) {
		t.Errorf("Acquire = %v, want ProblemCapacity", err)
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, unused := range all[:len(all)-1] {
		unused.inCall = false
		unused.dropIfUnused()
	}
	b.closeIdleSessions(time.Now().Add(2 * sessionIdleTimeout))
	if len(b.sessions) != 2 || b.sessions[0].bytes != 0 {
		t.Errorf("%d sessions, %d bytes in the first; want the empty first session and the one in use", len(b.sessions), b.sessions[0].bytes)
	}
}

func TestOversizedOwnerIsRefused(t *testing.T) {
	t.Parallel()
	_, err := unreached(t).Acquire(t.Context(), driver.Request{Key: "k", Owner: strings.Repeat("o", 1<<20), Limit: 1})
	if !errors.Is(err, driver.ErrInvalid) || !strings.Contains(err.Error(), "the limit is 8192") {
		t.Errorf("Acquire = %v, want an error that names the limit", err)
	}
}
