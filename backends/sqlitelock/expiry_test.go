package sqlitelock_test

import (
	"testing"
	"time"

	"github.com/go-dlm/dlm/backends/sqlitelock"
)

// openWithShortGrant returns a backend in which key k is held for one second and
// the owner "first" waits for it.
func openWithShortGrant(t *testing.T) (*sqlitelock.Backend, *fakeClock) {
	clock := newFakeClock("boot")
	b := openAt(t, file(t), clock)
	holder := ask("k", "holder")
	holder.TTL = time.Second
	acquire(t, b, holder)
	refused(t, b, ask("k", "first"))
	return b, clock
}

func TestForceReleaseOfExpiredGrantKeepsWaiters(t *testing.T) {
	b, clock := openWithShortGrant(t)
	refused(t, b, ask("k", "second"))
	clock.advance(time.Second)
	if removed, err := b.ForceRelease(t.Context(), "k", 0); err != nil || len(removed) != 0 {
		t.Errorf("ForceRelease = %+v, %v; want nothing removed", removed, err)
	}
	if got, want := owners(inspect(t, b, "k")), "first / second"; got != want {
		t.Errorf("owners are %q, want %q", got, want)
	}
}

func TestLapsedWaiterThatFindsAnExpiryKeepsItsPlace(t *testing.T) {
	b, clock := openWithShortGrant(t)
	clock.advance(500 * time.Millisecond)
	refused(t, b, ask("k", "second"))
	clock.advance(7 * time.Second) // tickets last 7.5 s, so only the first has lapsed
	acquire(t, b, ask("k", "first"))
}
