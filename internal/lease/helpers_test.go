package lease_test

import (
	"testing"
	"time"

	"github.com/go-dlm/dlm/internal/lease"
)

const (
	ms  = time.Millisecond
	sec = time.Second
)

// The two extremes of Policy.Rand.
func noJitter(time.Duration) time.Duration    { return 0 }
func maxJitter(n time.Duration) time.Duration { return n - 1 }

// An option changes a policy.
type option func(*lease.Policy)

func manual(p *lease.Policy)   { p.AutoRenew = false }
func sessions(p *lease.Policy) { p.Sessions, p.LivenessWindow = true, 0 }
func jittered(p *lease.Policy) { p.Rand, p.Haste = maxJitter, 1 }

func every(d time.Duration) option { return func(p *lease.Policy) { p.RenewInterval = d } }

// policy returns a manager's default policy without jitter, changed by opts.
func policy(opts ...option) *lease.Policy {
	p := &lease.Policy{
		AutoRenew: true, RetryInterval: 50 * ms, MaxRetries: 10, CallTimeout: 5 * sec, LivenessWindow: 10 * sec, Rand: noJitter,
	}
	for _, opt := range opts {
		opt(p)
	}
	return p
}

// acquire returns a lease of 30s that was requested at 100s and granted at once. Its
// deadline is 129.699s.
func acquire(t *testing.T, opts ...option) *lease.State {
	t.Helper()
	return acquireTerm(t, policy(opts...), lease.Term{Sent: 100 * sec, TTL: 30 * sec}, 100*sec)
}

const deadline = 129_699 * ms

func acquireTerm(t *testing.T, p *lease.Policy, term lease.Term, now lease.Instant) *lease.State {
	t.Helper()
	s, ok := p.Acquire(term, now)
	if !ok {
		t.Fatalf("Acquire(%+v, %v) reports an expired lease", term, now)
	}
	return &s
}

func equal[T comparable](t *testing.T, what string, got, want T) {
	t.Helper()
	if got != want {
		t.Errorf("%s = %v, want %v", what, got, want)
	}
}
