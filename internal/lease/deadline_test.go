package lease_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/go-dlm/dlm/internal/lease"
)

func TestDriftMargin(t *testing.T) {
	for ttl, want := range map[time.Duration]time.Duration{
		ms:        ms / 2, // at most half of the TTL
		2 * ms:    ms,
		100 * ms:  2 * ms,
		30 * sec:  301 * ms,
		time.Hour: 36_001 * ms,
	} {
		equal(t, fmt.Sprintf("DriftMargin(%v)", ttl), lease.DriftMargin(ttl), want)
	}
}

func TestTermDeadline(t *testing.T) {
	for term, want := range map[lease.Term]lease.Instant{
		{Sent: 0, TTL: 10 * sec}:                     9899 * ms,
		{Sent: 7 * sec, TTL: 10 * sec}:               16_899 * ms,
		{Sent: 7 * sec, TTL: 10 * sec, Age: 4 * sec}: 12_899 * ms,
	} {
		equal(t, fmt.Sprintf("deadline of %+v", term), term.Deadline(), want)
	}
}

// The holder stops first even if its clock is 1% slower than the store's, and the store
// starts the term at the earliest possible time.
func TestDeadlineCoversClockDrift(t *testing.T) {
	for ttl := ms; ttl < 366*24*time.Hour; ttl = ttl * 3 / 2 {
		if holder, store := (lease.Term{TTL: ttl}).Deadline(), ttl-ttl/100; holder <= 0 || holder >= store {
			t.Errorf("TTL %v: the holder stops at %v, and the store expires the lease at %v", ttl, holder, store)
		}
	}
}
