package history

import (
	"math/rand/v2"
	"slices"
	"time"
)

const (
	// A gap grows until it has seen no hold for gapPause, or is gapPeriod old.
	gapPause  = time.Minute
	gapPeriod = 10 * time.Minute
	// maxGaps is the number of unwritten gaps from which new ones are merged with them.
	maxGaps = 256
)

// gapList holds the gaps that are unwritten or can still grow. A growing gap is written
// again under the same number with its total, so a repeated write counts nothing twice.
type gapList []pendingGap

type pendingGap struct {
	Gap
	number    int64
	opened    time.Time // zero if it cannot grow
	uncounted bool      // Holds is unknown
	dirty     bool
}

// extend adds holds that lasted between from and to.
func (l *gapList) extend(kind GapKind, from, to time.Time, holds int64) {
	g := l.last(kind)
	if g != nil && (to.Sub(g.opened) < gapPeriod && from.Sub(g.To) < gapPause || len(*l) >= maxGaps) {
		g.merge(from, to, holds)
		return
	}
	*l = append(*l, pendingGap{Gap: Gap{kind, from, to, holds}, number: rand.Int64(), opened: to, dirty: true})
}

// add adds a gap that does not grow.
func (l *gapList) add(gap Gap) {
	if g := l.last(gap.Kind); g != nil && len(*l) >= maxGaps {
		g.merge(gap.From, gap.To, gap.Holds)
		return
	}
	*l = append(*l, pendingGap{Gap: gap, number: rand.Int64(), dirty: true})
}

func (l *gapList) last(kind GapKind) *pendingGap {
	for i := len(*l) - 1; i >= 0; i-- {
		if g := &(*l)[i]; g.Kind == kind {
			return g
		}
	}
	return nil
}

func (g *pendingGap) merge(from, to time.Time, holds int64) {
	if from.Before(g.From) {
		g.From = from
	}
	if to.After(g.To) {
		g.To = to
	}
	g.Holds += holds
	g.dirty = true
}

func (l *gapList) changed() bool {
	return slices.ContainsFunc(*l, func(g pendingGap) bool { return g.dirty })
}

// take returns the gaps that have changed, and keeps only the last of each kind.
func (l *gapList) take() map[int64]Gap {
	changed := map[int64]Gap{}
	var kept gapList
	for _, g := range slices.Backward(*l) {
		if g.uncounted {
			g.Holds = 0
		}
		if g.dirty {
			changed[g.number] = g.Gap
		}
		if g.dirty = false; !g.opened.IsZero() && !g.uncounted && kept.last(g.Kind) == nil {
			kept = append(kept, g)
		}
	}
	*l = kept
	return changed
}

// discardUntil removes what was counted or dropped up to t.
func (l *gapList) discardUntil(t time.Time) {
	*l = slices.DeleteFunc(*l, func(g pendingGap) bool { return !g.opened.IsZero() && !g.To.After(t) })
	for i := range *l {
		if g := &(*l)[i]; !g.opened.IsZero() && !g.opened.After(t) {
			g.From, g.uncounted = t, true
		}
	}
}
