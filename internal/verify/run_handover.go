package verify

import (
	"context"
	"time"
)

const handoverTimeout = 15 * time.Second

// AwaitHandover waits until a key has passed from one client to another, for at
// most 15s. A short run on a slow store would otherwise end as [Unknown].
func (r *Run) AwaitHandover(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, handoverTimeout)
	defer cancel()
	lastHolder := map[string]string{}
	_ = r.log.follow(ctx, 0, func(e *Event) bool { // Check reports it
		if e.Type != eventGrant || e.Outcome != outcomeOK {
			return false
		}
		last := lastHolder[e.Key]
		lastHolder[e.Key] = e.Client
		return last != "" && last != e.Client
	})
}
