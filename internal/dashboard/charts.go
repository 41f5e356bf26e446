package dashboard

import (
	"slices"
	"time"

	"github.com/go-dlm/dlm/history"
)

// buckets has the lower bound of each bar of a histogram.
var buckets = []struct {
	from  time.Duration
	label string
}{
	{0, "under 10ms"},
	{10 * time.Millisecond, "10 to 100ms"},
	{100 * time.Millisecond, "0.1 to 1s"},
	{time.Second, "1 to 10s"},
	{10 * time.Second, "10s to 1m"},
	{time.Minute, "1 to 10m"},
	{10 * time.Minute, "10m to 1h"},
	{time.Hour, "1h or more"},
}

type chartsView struct {
	Waits histogramView `json:"waits"`
	Holds histogramView `json:"holds"` // of those whose end was seen
	From  int64         `json:"from"`  // the earliest start
	To    int64         `json:"to"`    // the latest start
	More  bool          `json:"more"`  // older holds match too
	// Counted reports that short holds of the period were counted instead of listed.
	Counted bool `json:"counted"`
}

type histogramView struct {
	Bars   []barView `json:"bars"`
	Count  int       `json:"count"`
	Median int64     `json:"median"`
	P95    int64     `json:"p95"`
	Max    int64     `json:"max"`
}

type barView struct {
	Label string `json:"label"`
	Count int    `json:"count"`
}

func selectCharted(q *history.Query) { q.After, q.Limit = "", history.MaxLimit }

func newChartsView(r journalResult) chartsView {
	var waits, holds []time.Duration
	for _, h := range r.Holds {
		if h.StartUnknown {
			continue
		}
		waits = append(waits, max(h.Waited, 0))
		if h.Outcome != history.Held && h.Outcome != history.Unknown && !h.Presumed {
			holds = append(holds, max(h.End.Sub(h.Start), 0)) // a clock may have been set back
		}
	}
	v := chartsView{
		Waits: newHistogramView(waits), Holds: newHistogramView(holds), More: r.Next != "",
		Counted: slices.ContainsFunc(r.Gaps, func(g history.Gap) bool { return g.Kind == history.GapCounted }),
	}
	if n := len(r.Holds); n > 0 {
		v.From, v.To = unixMilli(r.Holds[n-1].Start), unixMilli(r.Holds[0].Start)
	}
	return v
}

// newHistogramView sorts the values.
func newHistogramView(values []time.Duration) histogramView {
	slices.Sort(values)
	v := histogramView{Bars: make([]barView, len(buckets)), Count: len(values)}
	end := len(values)
	for i, bucket := range slices.Backward(buckets) {
		start, _ := slices.BinarySearch(values, bucket.from)
		v.Bars[i], end = barView{bucket.label, end - start}, start
	}
	if len(values) > 0 {
		nearestRank := func(percent int) int64 { return values[(len(values)*percent+99)/100-1].Milliseconds() }
		v.Median, v.P95, v.Max = nearestRank(50), nearestRank(95), nearestRank(100)
	}
	return v
}
