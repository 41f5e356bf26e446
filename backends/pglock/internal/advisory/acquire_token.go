package advisory

import (
	"errors"
	"fmt"
	"log/slog"
	"sync"

	"github.com/go-dlm/dlm/backends/pglock/internal/pgsql"
)

// Advisory tokens come from a sequence. A value of nextval is not durable: the WAL
// record that covers it may belong to another session that has not committed yet.
// Two rules make tokens rise across a crash without a flush for each grant:
//
//   - A session returns no token more than tokenGap above a durable value.
//   - A new session first skips tokenGap values. A crash ends all sessions.
const (
	// tokenGap is part of the stored format: all clients must agree on it.
	tokenGap = 4096
	// walInterval is the number of values that one WAL record of a sequence covers
	// (SEQ_LOG_VALS + 1 in the server). A transaction that draws this many
	// consecutive values has written such a record, so its commit waits for the disk
	// and for synchronous replicas. This needs no privilege beyond USAGE.
	walInterval = 33
	// maxFlushAttempts bounds the retries when other sessions draw values in between.
	maxFlushAttempts = 100
)

var (
	errSequenceBusy = errors.New("pglock: cannot make the token durable: too much contention on the token sequence")
	errUnreplicated = errors.New("pglock: cannot make the token durable: the wait for the synchronous standby was cancelled")
)

// tokenCeiling is the highest token that a session may return.
type tokenCeiling struct {
	mu    sync.Mutex // held during a flush, so that concurrent grants share it
	value int64
}

func (c *Config) nextvalSQL() string { return "nextval(" + pgsql.Literal(c.Name("adv_numbers")) + ")" }

// drawSQL draws count values from the sequence and selects the first and the last.
func (c *Config) drawSQL(count int) string {
	return fmt.Sprintf("SELECT min(n), max(n) FROM (SELECT %s AS n FROM generate_series(1, %d)) drawn", c.nextvalSQL(), count)
}

// observeToken logs a warning if a session's first token is not above those of the one before.
// The sequence cannot be raised, because roles have only USAGE on it.
func (s *session) observeToken(token int64) {
	b := s.b
	b.mu.Lock()
	previous, isFirst := b.lastToken, b.tokenFrom != s
	switch {
	case s != b.session: // a late response of a lost session
		isFirst = false
	case isFirst:
		b.lastToken, b.tokenFrom = token, s
	default:
		b.lastToken = max(previous, token)
	}
	b.mu.Unlock()
	if isFirst && token <= previous {
		slog.Warn("pglock: the token sequence went backwards, so the database has lost data; fencing tokens may repeat",
			"token", token, "previous", previous, "fix", "raise token_offset above the previous token")
	}
}

// makeDurable returns once all tokens issued after a crash will exceed token. The
// grant already exists, so an error leaves the outcome unknown.
func (s *session) makeDurable(token int64) error {
	s.ceiling.mu.Lock()
	defer s.ceiling.mu.Unlock()
	for attempt := 0; token > s.ceiling.value; attempt++ {
		if attempt == maxFlushAttempts {
			return errSequenceBusy
		}
		flush := s.send(stFlush)
		row := pgsql.One(s.await(flush))
		first, last := row.Int(), row.Int()
		if row.Err != nil {
			return partlyApplied(row.Err)
		}
		if flush.unreplicated.Load() {
			return errUnreplicated
		}
		if last-first+1 == walInterval {
			s.ceiling.value = first + tokenGap
		}
	}
	return nil
}
