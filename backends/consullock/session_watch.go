package consullock

import (
	"context"
	"time"

	"github.com/hashicorp/consul/api"
)

// awaitHolder blocks until s holds a lock, and returns false if s ends first.
func (b *Backend) awaitHolder(s *session) bool {
	for s.ctx.Err() == nil && !b.hasHolder(s) {
		select {
		case <-s.ctx.Done():
		case <-s.granted:
			sleep(s.ctx, sessionWatchDelay)
		}
	}
	return s.ctx.Err() == nil
}

func (b *Backend) hasHolder(s *session) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	for e := range s.entries {
		if e.granted {
			return true
		}
	}
	return false
}

// watchSession detects that a session was destroyed. Its blocking query occupies a
// connection, so it runs only for holders: waiters watch their tickets anyway.
func (b *Backend) watchSession(s *session) {
	var index uint64
	for failures := 0; b.awaitHolder(s); {
		ctx, cancel := context.WithTimeout(s.ctx, sessionWait+sessionWait/16+3*time.Second)
		var entry *api.SessionEntry
		var meta *api.QueryMeta
		err := guard(ctx, func(ctx context.Context) (err error) {
			entry, meta, err = b.client.Session().Info(s.id, (&api.QueryOptions{WaitIndex: index, WaitTime: sessionWait}).WithContext(ctx))
			return err
		})
		cancel()
		switch {
		case err != nil:
			failures++
			sleep(s.ctx, backoff(failures))
			continue
		case entry == nil:
			// It may be a new leader that does not know the session yet.
			ctx, cancel := context.WithTimeout(s.ctx, sessionPatience)
			_ = b.renew(ctx, s) // or it is asked again
			cancel()
			sleep(s.ctx, backoff(1))
		}
		failures = 0
		if meta.LastIndex < index {
			index = 0
		} else {
			index = meta.LastIndex
		}
	}
}
