package kubelock

import (
	"context"
	"fmt"
	"net/http"
	"strconv"
	"sync"
	"time"

	"github.com/go-dlm/dlm/internal/backend/intent"
	"github.com/go-dlm/dlm/internal/backend/task"
)

const (
	// maxPause bounds Retry-After, so that one bad response cannot stop a client for days.
	maxPause = 5 * time.Minute
	// maxUrgentPause is the longest pause for a request that a lock or a ticket depends on.
	maxUrgentPause = time.Second
)

// throttle holds requests back until the latest Retry-After has passed.
type throttle struct {
	mu      sync.Mutex
	refused time.Time // when a response last asked for a pause
	until   time.Time
}

func (t *throttle) observe(resp *http.Response) {
	pause := retryAfter(resp)
	if pause <= 0 {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.refused = time.Now()
	if until := t.refused.Add(pause); until.After(t.until) {
		t.until = until
	}
}

// remaining returns how much longer a request must wait. An urgent one gives the server
// a short pause, and keeps most of its time for attempts.
func (t *throttle) remaining(request intent.Intent) time.Duration {
	t.mu.Lock()
	defer t.mu.Unlock()
	pause := time.Until(t.until)
	if !request.Urgent {
		return pause
	}
	pause = min(pause, maxUrgentPause-time.Since(t.refused))
	if !request.Deadline.IsZero() {
		pause = min(pause, time.Until(request.Deadline)/4)
	}
	return pause
}

// wait returns nil when a request may be sent. It fails at once if the pause outlasts the
// request's callers.
func (t *throttle) wait(ctx context.Context) error {
	request, ok := intent.Of(ctx)
	if !ok {
		request.Deadline, _ = ctx.Deadline()
	}
	for pause := t.remaining(request); pause > 0 && ctx.Err() == nil; pause = t.remaining(request) {
		if !request.Deadline.IsZero() && time.Until(request.Deadline) <= pause {
			detail := fmt.Sprintf("the API server or a proxy asked for a pause (Retry-After), which lasts another %v", pause.Round(time.Millisecond))
			return &ServerError{Problem: ProblemThrottled, Detail: detail}
		}
		_ = task.Sleep(ctx, pause) // the loop ends with ctx
		if request.Urgent {
			break // further refusals of other requests must not keep it waiting
		}
	}
	return contextError(ctx)
}

// retryAfter returns the pause that a failure asks for. The header has seconds or a date.
func retryAfter(resp *http.Response) time.Duration {
	text := resp.Header.Get("Retry-After")
	if resp.StatusCode < http.StatusBadRequest || text == "" {
		return 0
	}
	if seconds, err := strconv.ParseUint(text, 10, 64); err == nil {
		return time.Duration(min(seconds, uint64(maxPause/time.Second))) * time.Second
	}
	until, err := http.ParseTime(text)
	if err != nil {
		return 0
	}
	now, err := http.ParseTime(resp.Header.Get("Date"))
	if err != nil {
		now = time.Now()
	}
	return min(until.Sub(now), maxPause)
}
