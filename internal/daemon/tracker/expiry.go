package tracker

import (
	"context"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/history"
	"github.com/go-dlm/dlm/internal/backend/holdend"
)

const (
	// grace passes between the end of a lease and its check. It allows for the store's
	// clock, and for the response to a late renewal.
	grace = 500 * time.Millisecond
	// retryPause follows a failed check.
	retryPause     = 2 * time.Second
	inspectTimeout = 5 * time.Second
)

// setDue notes when a claim ends at the earliest, and how long it may still last.
func (t *tracker) setDue(c *claim, due time.Time, longest time.Duration) {
	c.due = due
	t.checkAfter(c, longest+grace)
}

func (t *tracker) checkAfter(c *claim, d time.Duration) {
	if c.timer == nil {
		c.timer = time.AfterFunc(d, func() { t.markOverdue(c) })
	} else {
		c.timer.Reset(d)
	}
}

func (t *tracker) isOverdue(c *claim, now time.Time) bool {
	return t.claims[c.id] == c && c.due.Before(now)
}

func (t *tracker) markOverdue(c *claim) {
	t.mu.Lock()
	defer t.mu.Unlock()
	switch {
	case !t.isOverdue(c, time.Now()):
	case c.hold.Token == 0:
		t.forget(c)
	default:
		t.overdue[c.id.key] = append(t.overdue[c.id.key], c)
		select {
		case t.wake <- struct{}{}:
		default:
		}
	}
}

// verifyOverdue reads one key at a time, so that a mass expiry does not flood the store.
func (t *tracker) verifyOverdue() {
	ctx := t.tasks.Context()
	for {
		select {
		case <-ctx.Done():
			return
		case <-t.wake:
		}
		t.mu.Lock()
		overdue := t.overdue
		t.overdue = make(map[string][]*claim)
		t.mu.Unlock()
		for key, claims := range overdue {
			if ctx.Err() == nil {
				t.verify(ctx, key, claims)
			}
		}
	}
}

func (t *tracker) verify(ctx context.Context, key string, claims []*claim) {
	asked := time.Now()
	remaining, err := t.remaining(ctx, key)
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, c := range claims {
		switch left, held := remaining[c.hold.Token]; {
		case !t.isOverdue(c, asked):
		case err != nil || t.forcing[key] > 0:
			t.checkAfter(c, retryPause)
		case held:
			c.elsewhere, c.releasing = asked, time.Time{}
			t.setDue(c, asked.Add(left), left)
		default:
			t.vanished(c)
		}
	}
}

// remaining returns what is left of a key's leases, by token.
func (t *tracker) remaining(ctx context.Context, key string) (map[int64]time.Duration, error) {
	var info driver.KeyInfo
	if t.inspector != nil {
		ctx, cancel := context.WithTimeout(ctx, inspectTimeout)
		defer cancel()
		var err error
		if info, err = t.inspector.Inspect(ctx, key); err != nil {
			return nil, err
		}
	}
	left := make(map[int64]time.Duration, len(info.Holders))
	for _, h := range info.Holders {
		left[h.Token] = max(h.Remaining, 0)
	}
	return left, nil
}

// vanished ends a hold that the store no longer has, and whose end nobody reported.
func (t *tracker) vanished(c *claim) {
	switch {
	case !c.releasing.IsZero():
		c.hold.Presumed = true
		t.end(c, history.Released, "the store did not confirm the release", c.releasing)
	case !c.elsewhere.IsZero():
		t.end(c, history.Unknown, "the holder moved to another daemon", c.elsewhere)
	default:
		outcome, reason := holdend.Expiry(c.unconfirmed, c.hold.Planned)
		c.hold.Presumed = outcome == history.Expired
		t.end(c, outcome, reason, earlier(c.due, time.Now()))
	}
}
