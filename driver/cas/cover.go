package cas

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"
)

// A grant that has a cover may be renewed in its renewal record; see renewal.go.
//
// Older releases do not read those records, and would end the grant with its timer. So the
// grant is stored with a second, longer timer in the fields that they read: the cover. Every
// write of the key's record restarts all covers, so a holder that loses a race still gains
// from it. The real timer is stored inside the cover's serial, which older releases copy
// unchanged. They would drop a new field.
const (
	// renewsApart ends the name of a client that uses renewal records.
	renewsApart = "+"
	// maxCoveredTTL is the longest TTL that gets a cover. Holders of longer leases have time
	// to write one after the other.
	maxCoveredTTL = 10 * time.Minute
	// serialFormat is the stored serial of a covered grant: the sequences of this write and of
	// the first with a cover, and the grant's own serial, its TTL, by how much the cover
	// outlasts it, and its Due.
	serialFormat = "%x %x %s %x %x %x"
)

// cover is the lease that older releases see. It is the zero value if a grant has none.
type cover struct {
	length time.Duration
	since  int64 // the sequence of the write that first covered the grant
	timer
}

func (e *entry) covered() bool { return e.cover.length > 0 }

// coverLength is long enough for several renewals between two writes of the key's record.
func coverLength(ttl time.Duration) time.Duration { return ttl + min(5*ttl, 2*time.Minute) }

// restartCovers covers the grants of the next record whose clients have a rival for it.
// A grant keeps its cover to the end, because its holder may rely on it.
func (s *step) restartCovers(next *state) {
	isRival := func(e entry) bool { return e.Client != s.b.id && strings.HasSuffix(e.Client, renewsApart) }
	contended := slices.ContainsFunc(next.Grants, isRival) || slices.ContainsFunc(next.Tickets, isRival)
	for i := range next.Grants {
		e := &next.Grants[i]
		if contended && e.TTL <= maxCoveredTTL && strings.HasSuffix(e.Client, renewsApart) {
			e.cover.length = max(e.cover.length, coverLength(e.TTL))
		}
		if e.covered() {
			e.cover.length = max(e.cover.length, e.TTL)
			e.cover.since = cmp.Or(e.cover.since, next.Sequence)
			left := max(e.Left, e.cover.length)
			serial := fmt.Sprintf(serialFormat, next.Sequence, e.cover.since, e.Serial, int64(e.TTL), int64(left-e.Left), e.Due)
			e.cover.timer = timer{Left: left, Serial: serial}
		}
	}
}

// withCoversOutside returns the grants in their stored form.
func withCoversOutside(grants []entry) []entry {
	if !slices.ContainsFunc(grants, func(e entry) bool { return e.covered() }) {
		return grants
	}
	grants = slices.Clone(grants)
	for i := range grants {
		if e := &grants[i]; e.covered() {
			e.Span += e.cover.Left - e.Left
			e.TTL = e.cover.length
			e.timer = e.cover.timer
		}
	}
	return grants
}

// uncover turns a stored grant into its real timer and its cover. written is the store's time
// of the write, or zero.
func (e *entry) uncover(written time.Time) {
	if !strings.Contains(e.Serial, " ") {
		return
	}
	var own timer
	var sequence, since, ttl, excess int64
	if _, err := fmt.Sscanf(e.Serial, serialFormat, &sequence, &since, &own.Serial, &ttl, &excess, &own.Due); err != nil {
		return // the grant lasts as long as its cover, which is safe
	}
	e.cover = cover{length: e.TTL, since: since, timer: e.timer}
	if e.cover.Due == 0 && !written.IsZero() {
		e.cover.Due = written.Add(e.Left).UnixNano()
	}
	own.Left = e.Left - time.Duration(excess)
	e.Span -= time.Duration(excess)
	e.TTL = time.Duration(ttl)
	e.timer = own
}

// longestCover returns how long after its write a record can have a holder that its timers do not show.
func (s *state) longestCover() (longest time.Duration) {
	for _, e := range s.Grants {
		longest = max(longest, e.cover.Left)
	}
	return longest
}
