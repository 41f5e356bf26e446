package cas

import "time"

// A key grants tokens from a block, which it has reserved at the floor and keeps in its
// record. A restored backup brings back a block whose tokens were granted since. The rules
// in this file end such a block. That is always safe: the key then reserves another, which
// starts at the store's clock and so above all tokens that the store has forgotten.
const (
	// blockSize is how many spare tokens a reservation takes. The floor must advance by less
	// than a million a second, or it would outrun the clock and a restore would set it back.
	blockSize = 256
	// blockLife is how long a key may use a block. An older backup has no usable block.
	blockLife = time.Minute
)

// reservation is a block that is not yet in its record. It is written at most once.
type reservation struct {
	incarnation string
	first       int64
	block
}

// fits reports whether the reservation can become the block of v.
func (r reservation) fits(v *view) bool {
	return r.incarnation == v.Incarnation && r.first > v.LastToken && r.Server == v.server
}

// judgeBlock applies the signs of a restore to a view that has just been read.
func (b *Backend) judgeBlock(v *view, rec Record, previous *view) {
	// A lease that is new to this client counts as young, whatever the store's clock says.
	// A block must not, and it ends by that clock even with IgnoreStoreClock.
	if v.Block.Due != 0 {
		v.Block.endBy(v.seen + time.Unix(0, v.Block.Due).Sub(b.wallClock(rec)))
	}
	switch {
	case previous == nil:
		v.unfamiliar = true
	case previous.version == v.version:
		v.unfamiliar = previous.unfamiliar
	case previous.LastToken > v.LastToken, previous.newerThan(v):
		// The record has gone back. Its next write passes that on to the other clients.
		v.LastToken = max(v.LastToken, previous.LastToken)
		v.Block.endBy(v.seen)
	default:
		v.unfamiliar = previous.Incarnation != v.Incarnation
	}
}

func (t *timer) endBy(deadline time.Duration) { t.deadline = min(t.deadline, deadline) }

// noteExpiry ends the block if another client's lease has run out. A restore causes that: it
// brings back the leases of holders that have long finished.
func (s *step) noteExpiry(e entry) {
	if e.Client != s.b.id && !s.newBlock {
		s.block.endBy(s.now)
	}
}

// missingTokens returns how many tokens the step has granted, unless its block covers them all.
func (s *step) missingTokens() int64 {
	ended := s.block.deadline <= s.now || s.block.Server != s.from.server
	// A client that is new to a record could not have noticed that it has gone back.
	unproven := s.from.unfamiliar && !s.newBlock
	if s.LastToken > s.block.Last || ended || unproven {
		return s.LastToken - s.firstToken
	}
	return 0
}
