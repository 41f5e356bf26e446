package server_test

import (
	"context"
	"testing"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/driver"
)

// The manager does not report a minimum hold, like the command of an earlier release.
func TestMinHoldIsRecognized(t *testing.T) {
	t.Parallel()
	const computed = 123 * time.Nanosecond
	f, last := startTracked(t)
	b := f.connect("")
	m, err := dlm.NewManager(b, nil)
	must(t, err)
	defer m.Close(t.Context())
	for name, c := range map[string]struct {
		ttl        time.Duration
		extensions []time.Duration
		rest       time.Duration // for ReleaseAfter
		planned    bool
	}{
		"rest above the TTL":        {time.Minute, []time.Duration{time.Hour}, time.Hour - computed, true},
		"rest below the TTL":        {time.Hour, nil, time.Minute - computed, true},
		"killed during the job":     {time.Minute, []time.Duration{time.Hour}, 0, false},
		"repeated renewal":          {time.Hour, []time.Duration{time.Hour}, 0, false},
		"computed, longer TTL":      {time.Minute, []time.Duration{time.Hour + computed}, 0, false},
		"computed, shorter TTL":     {time.Hour, []time.Duration{time.Minute + computed}, 0, false},
		"all its TTLs are computed": {time.Hour + computed, []time.Duration{time.Hour + computed}, 0, false},
	} {
		lock, err := m.Acquire(t.Context(), name, c.ttl, nil)
		must(t, err)
		for _, ttl := range c.extensions {
			must(t, m.ExtendHandle(t.Context(), lock.Handle(), ttl))
		}
		if c.rest > 0 {
			must(t, m.ReleaseAfter(t.Context(), lock, c.rest))
		}
		if got := last.planned(name); got != c.planned {
			t.Errorf("%s: planned is %v", name, got)
		}
	}
	f.grant(b, driver.Request{Key: "no manager", Owner: "o", TTL: time.Minute, Limit: 1, Enqueue: true})
	if last.planned("no manager") {
		t.Error("a request with a configured TTL counts as a minimum hold")
	}
}

// Close gives its report one second, which the parallel tests can take up with their own work.
func TestCloseDuringMinHoldIsNoLoss(t *testing.T) {
	f, last := startTracked(t)
	m, err := dlm.NewManager(f.connect(""), nil)
	must(t, err)
	once, err := dlm.NewOnce(m, "job", time.Hour)
	must(t, err)
	must(t, once.Do(t.Context(), "tick", func(context.Context) error { return nil }))
	must(t, m.Close(t.Context()))
	if !last.planned("job@tick") {
		t.Error("the daemon does not know that the lease is meant to expire")
	}
}
