package shard

import "maps"

const (
	// quietPolls is how long after a change a member searches at every poll.
	quietPolls = 10
	// Later, its searches average pacedReads reads per poll, but are at most maxSkippedPolls apart.
	pacedReads      = 4
	maxSkippedPolls = 60
)

// Pace limits the searches of a member that stays above or below its quota, as it does beside
// a member that takes no shards. The zero value is ready for use.
type Pace struct {
	quotas    Quotas
	situation situation
	unchanged int // polls since the quotas or the situation last changed
	skip      int // polls until the next search
}

// situation is the part of a View whose change can make a search succeed.
type situation struct {
	held, waiting, withheld, avoided int
	patient                          bool
}

// Due counts a poll, and reports whether the member may search in it. A new member makes its
// requests delayPolls after its join, so the others must watch for that much longer.
func (p *Pace) Due(v *View, delayPolls int) bool {
	now := situation{len(v.Held), len(v.Waiting), v.Withheld, len(v.Avoided), v.Patient}
	if now != p.situation || !maps.Equal(v.Quotas, p.quotas) {
		*p = Pace{quotas: v.Quotas, situation: now}
	}
	p.unchanged++
	p.skip--
	return p.unchanged <= quietPolls+delayPolls || p.skip <= 0
}

// Searched records a complete search with this many reads.
func (p *Pace) Searched(reads int) { p.skip = min(reads/pacedReads, maxSkippedPolls) }
