package sqljournal

import (
	"cmp"
	"context"
	"maps"
	"math"
	"slices"
	"strings"

	"github.com/go-dlm/dlm/history"
)

const (
	endOfTime = math.MaxInt64
	// maxGapsOfKind bounds the gaps on a page. Older ones are reported as one.
	maxGapsOfKind = 50
)

type period struct{ from, to int64 }

// gap is one or more stored gaps of a kind.
type gap struct {
	period
	holds     map[string]int64 // by writer
	uncounted bool
}

func (g *gap) merge(other *gap) {
	g.from, g.to, g.uncounted = min(g.from, other.from), max(g.to, other.to), g.uncounted || other.uncounted
	for writer, n := range other.holds {
		g.holds[writer] += n
	}
}

// count returns the number of missing holds. Durable writers all see the same ones.
func (g *gap) count() int64 {
	var sum, replicated int64
	for writer, n := range g.holds {
		if strings.HasPrefix(writer, durablePrefix) {
			replicated = max(replicated, n)
		} else {
			sum += n
		}
	}
	return max(sum, replicated) * flag(!g.uncounted)
}

// gaps returns the gaps that touch a period, and whether the journal has a complete writer.
func (j *Journal) gaps(ctx context.Context, recorders []string, covered period, since, now int64) (gaps []history.Gap, complete bool, err error) {
	offline, complete, err := j.offline(ctx, recorders, since, now)
	if err != nil {
		return nil, false, err
	}
	byKind := map[history.GapKind][]*gap{}
	for _, p := range offline {
		if p.from <= covered.to && (p.to >= covered.from || p.to == now) {
			byKind[history.GapOffline] = append(byKind[history.GapOffline], &gap{period: p, holds: map[string]int64{}, uncounted: true})
		}
	}
	query := j.sql("SELECT writer, kind, started, ended, holds FROM {gaps} WHERE ended >= $1 AND started <= $2", covered.from, covered.to)
	err = j.db.Query(ctx, query, func(scan Scan) error {
		var writer, kind []byte
		var p period
		var holds int64
		err := scan(&writer, &kind, &p.from, &p.to, &holds)
		k := history.GapKind(kind)
		byKind[k] = append(byKind[k], &gap{p, map[string]int64{string(writer): holds}, holds == 0})
		return err
	})
	for _, kind := range slices.Sorted(maps.Keys(byKind)) {
		for _, g := range coalesce(byKind[kind]) {
			gaps = append(gaps, history.Gap{Kind: kind, From: timeOf(g.from), To: timeOf(g.to), Holds: g.count()})
		}
	}
	slices.SortStableFunc(gaps, func(a, b history.Gap) int { return b.To.Compare(a.To) })
	if covered.from < since {
		gaps = append(gaps, history.Gap{Kind: history.GapBefore, To: timeOf(since)})
	}
	return gaps, complete, err
}

// coalesce merges the gaps that overlap.
func coalesce(gaps []*gap) (merged []*gap) {
	slices.SortFunc(gaps, func(a, b *gap) int { return cmp.Compare(b.to, a.to) })
	for _, g := range gaps {
		if n := len(merged); n > 0 && (g.to >= merged[n-1].from || n == maxGapsOfKind) {
			merged[n-1].merge(g)
		} else {
			merged = append(merged, g)
		}
	}
	return merged
}

// offline returns the periods between since and now that no run covers, if there are runs.
// If recorders are named, only their runs count.
func (j *Journal) offline(ctx context.Context, recorders []string, since, now int64) (periods []period, complete bool, err error) {
	covered := since
	err = j.db.Query(ctx, j.sql("SELECT writer, started, ended, live_until FROM {runs} ORDER BY started"), func(scan Scan) error {
		var from, to, liveUntil int64
		var writer []byte
		err := scan(&writer, &from, &to, &liveUntil)
		if len(recorders) > 0 && !slices.Contains(recorders, strings.TrimPrefix(string(writer), durablePrefix)) {
			return err
		}
		if complete = true; liveUntil >= now {
			to = endOfTime
		}
		if to > from {
			if from > covered {
				periods = append(periods, period{covered, from})
			}
			covered = max(covered, to)
		}
		return err
	})
	if complete && covered < now {
		periods = append(periods, period{covered, now})
	}
	return periods, complete, err
}
