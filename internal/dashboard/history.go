package dashboard

import (
	"slices"
	"time"

	"github.com/go-dlm/dlm/history"
	"github.com/go-dlm/dlm/internal/sharing"
)

const (
	lossPeriod   = 24 * time.Hour
	listedLosses = 5
)

type historyView struct {
	Holds    []holdView `json:"holds"` // latest start first
	Gaps     []gapView  `json:"gaps"`
	Next     string     `json:"next"`
	Complete bool       `json:"complete"`
	ReadAt   int64      `json:"readAt"`
}

type holdView struct {
	Key          string          `json:"key"`
	Token        int64           `json:"token,string"`
	Owner        string          `json:"owner"`
	Label        string          `json:"label"`
	Client       string          `json:"client"`
	Mode         string          `json:"mode"`
	Waited       int64           `json:"waited"`
	Start        int64           `json:"start"`
	StartUnknown bool            `json:"startUnknown"`
	End          int64           `json:"end"` // 0 while it is held
	Outcome      history.Outcome `json:"outcome"`
	Planned      bool            `json:"planned"` // an expiry that is no loss
	Presumed     bool            `json:"presumed"`
	Reason       string          `json:"reason"`
	ForcedBy     string          `json:"forcedBy"`
	ExitStatus   *int            `json:"exitStatus"`
	Party        *partyView      `json:"party,omitempty"`
}

// gapView combines the gaps of one kind that end between the same two holds.
type gapView struct {
	Kind    history.GapKind `json:"kind"`
	From    int64           `json:"from"` // 0 for the time before the journal
	To      int64           `json:"to"`
	Periods int             `json:"periods"`
	Holds   int64           `json:"holds"` // at least; 0 if unknown
	Row     int             `json:"row"`   // the number of holds that are listed above it
}

func selectPage(q *history.Query) { q.Limit = pageSize }

func newHistoryView(r journalResult) historyView {
	return historyView{firstViews(r.Holds, pageSize, newHoldView), newGapViews(r.Page), r.Next, r.Complete, r.at.UnixMilli()}
}

func newHoldView(h history.Hold) holdView {
	return holdView{
		Key: h.Key, Token: h.Token, Owner: h.Owner, Label: h.Label, Client: h.Client, Mode: modeName(h.Mode, h.Permits),
		Waited: h.Waited.Milliseconds(), Start: unixMilli(h.Start), StartUnknown: h.StartUnknown, End: unixMilli(h.End),
		Outcome: h.Outcome, Planned: h.Outcome.Abnormal() && !h.Abnormal(),
		Presumed: h.Presumed, Reason: h.Reason, ForcedBy: h.ForcedBy, ExitStatus: h.ExitStatus,
		Party: newPartyView(sharing.Describe(h.Owner)),
	}
}

func newGapViews(page history.Page) []gapView {
	views := []gapView{}
	for _, g := range page.Gaps {
		from, to := unixMilli(g.From), unixMilli(g.To)
		row := slices.IndexFunc(page.Holds, func(h history.Hold) bool { return h.Start.Before(g.To) })
		if row < 0 {
			row = len(page.Holds)
		}
		i := slices.IndexFunc(views, func(v gapView) bool { return v.Row == row && v.Kind == g.Kind })
		if i < 0 {
			views = append(views, gapView{g.Kind, from, to, 1, g.Holds, row})
			continue
		}
		v := &views[i]
		v.From, v.To, v.Periods, v.Holds = min(v.From, from), max(v.To, to), v.Periods+1, v.Holds+g.Holds
	}
	return views
}

func unixMilli(t time.Time) int64 {
	if t.IsZero() {
		return 0
	}
	return t.UnixMilli()
}

type lossesView struct {
	Latest []holdView `json:"latest"` // latest end first
	Count  int        `json:"count"`
	More   bool       `json:"more"`   // Count stopped at the limit of a query
	Gapped bool       `json:"gapped"` // losses may be missing
	Since  int64      `json:"since"`
}

// lossesSince changes once a minute, so that requests can share a result.
func lossesSince(now time.Time) time.Time { return now.UTC().Truncate(time.Minute).Add(-lossPeriod) }

func selectLosses(q *history.Query) {
	q.Lost, q.Since, q.Until, q.After, q.Limit = true, lossesSince(time.Now()), time.Time{}, "", history.MaxLimit
}

// newLossesView sorts by the end, because a leader's lock may be lost weeks after its start.
func newLossesView(r journalResult) lossesView {
	holds := slices.SortedStableFunc(slices.Values(r.Holds), func(a, b history.Hold) int { return b.End.Compare(a.End) })
	return lossesView{
		Latest: firstViews(holds, listedLosses, newHoldView), Count: len(holds), More: r.Next != "",
		Gapped: slices.ContainsFunc(r.Gaps, func(g history.Gap) bool { return g.Kind != history.GapCounted }),
		Since:  lossesSince(r.at).UnixMilli(),
	}
}
