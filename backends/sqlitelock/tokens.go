package sqlitelock

import (
	"context"
	"time"
)

// One counter issues all tokens. It never falls behind the wall clock in microseconds, so
// tokens also rise after the file has been restored from a copy. It never passes a ceiling
// that was synced to disk, so they rise after a power failure, whatever the clock says.

const (
	// blockSize is how many tokens are reserved above the counter.
	blockSize = 1 << 20
	// reservedTime is how far the ceiling is ahead of the clock. The next sync is due then.
	reservedTime = 30 * time.Second
	endOfTokens  = 1 << 53
	// maxClockToken guards a file against a wall clock that is far ahead.
	maxClockToken = 1 << 52
)

// clockToken returns the lowest token that may be issued now, or 0 if the clock is absurd.
func clockToken() int64 {
	if now := time.Now().UnixMicro(); now > 0 && now <= maxClockToken {
		return now
	}
	return 0
}

func (t *tx) NextToken() int64 {
	t.counter = max(t.counter+1, clockToken())
	if t.counter > t.ceiling {
		t.fail(errBlockUsedUp)
	}
	return t.counter
}

// NextTicket uses the token counter, the only one in the file.
func (t *tx) NextTicket() int64 { return t.NextToken() }

// reserveTokens raises the ceiling durably. A power failure can roll the counter
// back, but the next boot continues from the ceiling.
func (b *Backend) reserveTokens(ctx context.Context, s *session) error {
	return b.runDurably(ctx, s, func(q *statements) {
		q.exec("UPDATE meta SET ceiling = max(counter + ?, ?)", blockSize, clockToken()+reservedTime.Microseconds())
	})
}
