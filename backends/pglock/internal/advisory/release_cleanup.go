package advisory

import (
	"github.com/go-dlm/dlm/backends/pglock/internal/pgsql"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/task"
	"github.com/go-dlm/dlm/internal/pace"
)

const maxUnlockAttempts = 3

// unlock gives up an advisory lock without using the tables, and reports whether the
// session had it. If the server refuses even that, the session ends.
func (s *session) unlock(number int64, mode driver.Mode) (had bool, err error) {
	for range maxUnlockAttempts {
		row := pgsql.One(s.await(s.send(stUnlock, pgsql.Int(number), pgsql.Int(mode))))
		ours, had := row.Bool(), row.Bool()
		if err = row.Err; err != nil {
			continue
		}
		if !ours {
			return false, s.abort(errWrongSession)
		}
		return had, nil
	}
	s.pipe.fail(err)
	return false, err
}

// cleanup deletes the row of a released grant, unless token is 0, and wakes the key's waiters.
type cleanup struct{ number, token int64 }

// cleanUpLater runs a cleanup in the background, until it succeeds or the session ends.
func (s *session) cleanUpLater(c cleanup) {
	s.b.mu.Lock()
	defer s.b.mu.Unlock()
	if s.cleanups[c] {
		return
	}
	s.cleanups[c], s.cleanupQueue = true, append(s.cleanupQueue, c)
	if !s.cleaning {
		s.cleaning = s.b.tasks.Go(s.cleanUp)
	}
}

// cleanUp puts a failed cleanup at the end of the queue, so that one locked row does not
// stop the others.
func (s *session) cleanUp() {
	for failures := 0; ; {
		c, ok := s.nextCleanup()
		if !ok {
			return
		}
		if s.runCleanup(c) == nil {
			failures = 0
			continue
		}
		s.cleanUpLater(c)
		if failures++; task.Sleep(s.b.tasks.Context(), pace.Retry(failures)) != nil {
			return
		}
	}
}

func (s *session) nextCleanup() (c cleanup, ok bool) {
	s.b.mu.Lock()
	defer s.b.mu.Unlock()
	if s.cleaning = !s.ended && len(s.cleanupQueue) > 0; s.cleaning {
		c, s.cleanupQueue = s.cleanupQueue[0], s.cleanupQueue[1:]
		delete(s.cleanups, c)
	}
	return c, s.cleaning
}

// runCleanup uses two transactions, so that the row goes even if notifications fail.
func (s *session) runCleanup(c cleanup) error {
	number := pgsql.Int(c.number)
	if c.token != 0 {
		if _, err := s.await(s.send(stRelease, number, pgsql.Int(c.token), pgsql.Int(keepLock))); err != nil {
			return err
		}
	}
	_, err := s.await(s.send(stWake, number))
	return err
}
