package kubelock

import (
	"context"
	"fmt"
	"net/http"
	"strconv"
	"sync"
	"time"

	"github.com/go-dlm/dlm/internal/backend/task"
)

// maxPause bounds Retry-After, so that one bad response cannot stop a client for days.
const maxPause = 5 * time.Minute

// throttle holds all requests back until the latest Retry-After has passed.
type throttle struct {
	mu    sync.Mutex
	until time.Time
}

func (t *throttle) observe(resp *http.Response) {
	pause := retryAfter(resp)
	if pause <= 0 {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if until := time.Now().Add(pause); until.After(t.until) {
		t.until = until
	}
}

func (t *throttle) remaining() time.Duration {
	t.mu.Lock()
	defer t.mu.Unlock()
	return time.Until(t.until)
}

// wait returns nil when a request may be sent. It fails at once if the pause outlasts ctx.
func (t *throttle) wait(ctx context.Context) error {
	for pause := t.remaining(); pause > 0 && ctx.Err() == nil; pause = t.remaining() {
		if deadline, ok := ctx.Deadline(); ok && time.Until(deadline) <= pause {
			detail := fmt.Sprintf("the API server or a proxy asked for a pause (Retry-After), which lasts another %v", pause.Round(time.Millisecond))
			return &ServerError{Problem: ProblemThrottled, Detail: detail}
		}
		_ = task.Sleep(ctx, pause) // the loop ends with ctx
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
