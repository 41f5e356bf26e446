package serverclock

import (
	"slices"
	"time"
)

// Periods are merged if their ends are within 1/mergeDivisor of their age. A history then grows
// with the logarithm of its age, and an offset applies to a lease for up to 1.25 TTLs.
const mergeDivisor = 4

// period is a time during which the offset may have been lower than it is now.
type period struct {
	low time.Duration
	// end is the local time at which a response showed a higher offset. Merging moves it,
	// and firstEnd keeps its original value.
	end, firstEnd time.Duration
}

// history has periods from the oldest to the newest. Their offsets rise, so the first that
// ends after a given time has the lowest offset since then.
type history []period

// add appends a period that ends now.
func (h *history) add(low, now time.Duration) {
	all := append(*h, period{low: low, end: now, firstEnd: now})
	merged := all[:1]
	for _, p := range all[1:] {
		older := &merged[len(merged)-1]
		if p.end-older.firstEnd <= (now-p.end)/mergeDivisor {
			older.end = p.end
		} else {
			merged = append(merged, p)
		}
	}
	*h = merged
}

// dropFrom removes the periods whose offsets are not below low, which the clock has fallen to.
func (h *history) dropFrom(low time.Duration) {
	*h = slices.DeleteFunc(*h, func(p period) bool { return p.low >= low })
}
