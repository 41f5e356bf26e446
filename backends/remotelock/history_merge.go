package remotelock

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/go-dlm/dlm/history"
)

// mergePages combines the answers of several nodes to one query.
func mergePages(pages []history.Page, limit int) history.Page {
	if len(pages) == 1 {
		return pages[0]
	}
	merged, holds := history.Page{Complete: true, Gaps: pages[0].Gaps}, make(map[history.ID]history.Hold)
	var last *history.Hold // beyond it, some node has more
	for _, p := range pages {
		merged.Complete = merged.Complete && p.Complete
		for _, h := range p.Holds {
			id := history.ID{Key: h.Key, Token: h.Token, Owner: h.Owner}
			if other, ok := holds[id]; ok {
				h = mergeHolds(other, h)
			}
			holds[id] = h
		}
		if end, err := history.ParseCursor(p.Next); err == nil && (last == nil || inPageOrder(end, *last) < 0) {
			last = &end
		}
	}
	merged.Holds = slices.SortedFunc(maps.Values(holds), inPageOrder)
	merged.Holds = slices.DeleteFunc(merged.Holds, func(h history.Hold) bool { return last != nil && inPageOrder(h, *last) > 0 })
	if limit = cmp.Or(limit, history.DefaultLimit); len(merged.Holds) > limit {
		merged.Holds, last = merged.Holds[:limit], &merged.Holds[limit-1]
	}
	for _, p := range pages[1:] {
		if merged.Complete {
			merged.Gaps = commonGaps(merged.Gaps, p.Gaps)
		} else { // each node knows only its own clients
			merged.Gaps = slices.Concat(merged.Gaps, p.Gaps)
		}
	}
	merged.Gaps = tidyGaps(merged.Gaps)
	if last != nil {
		merged.Next = history.Cursor(*last)
		merged.Gaps = slices.DeleteFunc(merged.Gaps, func(g history.Gap) bool { return g.To.Before(last.Start) })
	}
	return merged
}

// inPageOrder is the order of [history.Cursor].
func inPageOrder(a, b history.Hold) int {
	return cmp.Or(cmp.Compare(b.Start.UnixMicro(), a.Start.UnixMicro()), cmp.Compare(b.Token, a.Token), strings.Compare(b.Key, a.Key))
}

// certainty ranks the records of one hold, as a journal does.
func certainty(h history.Hold) int {
	if h.Presumed {
		return 2
	}
	return map[history.Outcome]int{history.Unknown: 1, history.Released: 3, history.Lost: 4, history.Expired: 5, history.Forced: 6}[h.Outcome]
}

func endWasSeen(h history.Hold) bool {
	return !h.Presumed && h.Outcome != history.Held && h.Outcome != history.Unknown
}

// indexOf returns where a page has a record of the same hold, or -1.
func indexOf(p history.Page, h history.Hold) int {
	return slices.IndexFunc(p.Holds, func(o history.Hold) bool { return o.Token == h.Token && o.Key == h.Key && o.Owner == h.Owner })
}

func mergeHolds(a, b history.Hold) history.Hold {
	if certainty(b) > certainty(a) {
		a, b = b, a
	}
	if b.Start.Before(a.Start) {
		a.Start, a.StartUnknown, a.Mode = b.Start, b.StartUnknown, b.Mode
	}
	a.Permits, a.TTL, a.Waited = max(a.Permits, b.Permits), max(a.TTL, b.TTL), max(a.Waited, b.Waited)
	a.ExitStatus, a.ForcedBy, a.Planned = cmp.Or(a.ExitStatus, b.ExitStatus), cmp.Or(a.ForcedBy, b.ForcedBy), a.Planned || b.Planned
	if a.Outcome == b.Outcome {
		a.Reason = cmp.Or(a.Reason, b.Reason)
	}
	return a
}

// commonGaps returns the periods that both lists cover. Each has the kind that says more.
func commonGaps(these, those []history.Gap) (common []history.Gap) {
	for _, a := range these {
		for _, b := range those {
			gap := a
			if a.Kind == history.GapBefore || b.Kind == history.GapCounted {
				gap = b
			}
			part := gap
			part.From, part.To = slices.MaxFunc([]time.Time{a.From, b.From}, time.Time.Compare), slices.MinFunc([]time.Time{a.To, b.To}, time.Time.Compare)
			if !sameSpan(part, gap) {
				part.Holds = 0
			}
			if !part.From.After(part.To) {
				common = append(common, part)
			}
		}
	}
	return common
}

// tidyGaps sorts gaps, the latest first, and removes repetitions.
func tidyGaps(gaps []history.Gap) []history.Gap {
	slices.SortFunc(gaps, func(a, b history.Gap) int {
		return cmp.Or(b.To.Compare(a.To), b.From.Compare(a.From), cmp.Compare(a.Kind, b.Kind))
	})
	return slices.CompactFunc(gaps, func(a, b history.Gap) bool { return a.Kind == b.Kind && sameSpan(a, b) })
}

func sameSpan(a, b history.Gap) bool { return a.From.Equal(b.From) && a.To.Equal(b.To) }
