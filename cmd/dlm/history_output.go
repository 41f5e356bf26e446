package main

import (
	"cmp"
	"fmt"
	"io"
	"strconv"
	"strings"
	"time"

	"github.com/go-dlm/dlm/cmd/dlm/internal/display"
	"github.com/go-dlm/dlm/cmd/dlm/internal/timespec"
	"github.com/go-dlm/dlm/history"
	"github.com/go-dlm/dlm/internal/sharing"
)

// maxGapLines keeps the gaps of a busy journal from hiding the table.
const maxGapLines = 10

// historyReport is the result of dlm history.
type historyReport struct {
	query   history.Query
	page    history.Page
	earlier *history.Hold // the last hold before an --at that matches none
	now     time.Time     // all times are shown in its zone
}

// write prints the report for people.
func (r *historyReport) write(w io.Writer) error {
	var b strings.Builder
	if period := r.period(r.query.Since, r.query.Until); period != "" {
		fmt.Fprintf(&b, "Holds %s\n\n", period)
	}
	notes := r.gapNotes()
	if len(r.page.Holds) == 0 {
		b.WriteString(r.emptyNote() + "\n")
	} else {
		r.writeTable(&b, r.page.Holds...)
		if r.page.Next != "" {
			notes = append(notes, "There are earlier holds; raise --limit to see them.")
		}
	}
	if !r.page.Complete {
		notes = append(notes, "This journal has only the holds of programs that write to it.")
	}
	if len(notes) > 0 {
		b.WriteString("\n" + strings.Join(notes, "\n") + "\n")
	}
	if r.earlier != nil {
		b.WriteString("\nThe nearest earlier hold:\n")
		r.writeTable(&b, *r.earlier)
	}
	_, err := io.WriteString(w, b.String())
	return err
}

func (r *historyReport) writeTable(b *strings.Builder, holds ...history.Hold) {
	// The columns whose width users control come after the outcome and the exit code.
	t := newTable(b, "START", "DURATION", "EXIT", "OUTCOME", "KEY", "HOLDER", "MODE", "TOKEN", "WAITED", "REASON")
	for _, h := range holds {
		start, duration, waited := r.format(h.Start), display.Round(r.duration(h)).String(), display.Round(h.Waited).String()
		switch {
		case h.StartUnknown:
			start, duration, waited = "before "+start, "-", "-"
		case h.Outcome == history.Unknown:
			duration = ">" + duration
		case h.Presumed:
			duration = "~" + duration
		}
		mode := modeOf(h)
		if h.Permits > 1 {
			mode = fmt.Sprintf("%s(%d)", mode, h.Permits)
		}
		t.row(start, duration, describeExit(h), describeOutcome(h), display.Quote(redactKey(h.Key)), cell(sharing.Describe(h.Owner)),
			mode, strconv.FormatInt(h.Token, 10), waited, describeReason(h))
	}
	_ = t.flush() // a Builder does not fail
}

// modeOf tells a semaphore's permit from an exclusive lock, which stores do not.
func modeOf(h history.Hold) string {
	if h.Permits > 1 {
		return "permit"
	}
	return h.Mode.String()
}

func describeOutcome(h history.Hold) string {
	text := display.Printable(string(h.Outcome))
	switch {
	case h.Planned && h.Outcome == history.Expired:
		return text + " as planned"
	case h.Presumed:
		return text + " (presumed)"
	}
	return text
}

// describeExit marks the exit code as unknown if the holder may have had no chance to record it.
func describeExit(h history.Hold) string {
	switch {
	case h.ExitStatus != nil:
		return strconv.Itoa(*h.ExitStatus)
	case h.Abnormal() || h.Outcome == history.Unknown:
		return "?"
	}
	return "-"
}

func describeReason(h history.Hold) string {
	var parts []string
	if sharing.TookOver(h.Owner) {
		parts = append(parts, "took over an unfinished run")
	}
	if h.ForcedBy != "" {
		parts = append(parts, "forced by "+h.ForcedBy)
	}
	if h.Reason != "" {
		parts = append(parts, h.Reason)
	}
	return cmp.Or(display.Printable(strings.Join(parts, ": ")), "-")
}

// duration returns how long a hold lasted, or has lasted so far.
func (r *historyReport) duration(h history.Hold) time.Duration {
	if h.End.IsZero() {
		h.End = r.now
	}
	return max(0, h.End.Sub(h.Start))
}

// emptyNote says that a key was free only if the journal proves it.
func (r *historyReport) emptyNote() string {
	switch q := r.query; {
	case !r.page.Complete || len(r.page.Gaps) > 0:
		return "No recorded hold matches."
	case q.Key == "" || q.Holder != "" || q.Lost:
		return "No hold matches."
	default:
		return "Nobody held " + display.Quote(redactKey(q.Key)) + "."
	}
}

var gapCauses = map[history.GapKind]string{
	history.GapCounted: "short, released holds were counted instead of listed",
	history.GapDropped: "records were dropped, because the journal failed or was too slow",
	history.GapOffline: "nothing was recording, and a hold may have ended earlier than shown",
	history.GapBefore:  "the journal did not exist yet, or has deleted its records",
}

func (r *historyReport) gapNotes() (notes []string) {
	for i, g := range r.page.Gaps {
		if i == maxGapLines {
			return append(notes, fmt.Sprintf("Earlier gaps: %d; --json lists them.", len(r.page.Gaps)-i))
		}
		text := "Gap " + r.period(g.From, g.To) + ": " + cmp.Or(gapCauses[g.Kind], display.Printable(string(g.Kind)))
		if g.Holds > 0 {
			text += fmt.Sprintf(" (%d, of all keys)", g.Holds)
		}
		notes = append(notes, text+".")
	}
	return notes
}

// period describes two bounds, of which each may be zero.
func (r *historyReport) period(from, to time.Time) string {
	switch {
	case from.IsZero() && to.IsZero():
		return ""
	case from.IsZero():
		return "until " + r.format(to)
	case to.IsZero():
		return "since " + r.format(from)
	case r.format(from) == r.format(to):
		return "at " + r.format(from)
	}
	return "from " + r.format(from) + " to " + r.format(to)
}

func (r *historyReport) format(t time.Time) string { return timespec.Format(r.local(t)) }

func (r *historyReport) local(t time.Time) time.Time { return t.In(r.now.Location()) }

type (
	historyJSON struct {
		Since    time.Time  `json:"since,omitzero"`
		Until    time.Time  `json:"until,omitzero"`
		Holds    []holdJSON `json:"holds"`
		Gaps     []gapJSON  `json:"gaps"`
		Complete bool       `json:"complete"`
		More     bool       `json:"more"`
		Earlier  *holdJSON  `json:"earlier,omitempty"`
	}
	holdJSON struct {
		Key        string          `json:"key"`
		Token      string          `json:"token"`
		Owner      string          `json:"owner"`
		Label      string          `json:"label"`
		Client     string          `json:"client,omitempty"`
		Mode       string          `json:"mode"`
		Permits    int             `json:"permits"`
		TTL        int64           `json:"ttl_ms"`
		Waited     int64           `json:"waited_ms"`
		Start      time.Time       `json:"start,omitzero"`
		End        time.Time       `json:"end,omitzero"`
		Duration   int64           `json:"duration_ms"`
		Outcome    history.Outcome `json:"outcome"`
		Presumed   bool            `json:"presumed"`
		Planned    bool            `json:"planned,omitempty"`
		TookOver   bool            `json:"took_over,omitempty"`
		Expires    time.Time       `json:"expires,omitzero"`
		Reason     string          `json:"reason,omitempty"`
		ForcedBy   string          `json:"forced_by,omitempty"`
		ExitStatus *int            `json:"exit_status,omitempty"`
		roleJSON
	}
	gapJSON struct {
		Kind  history.GapKind `json:"kind"`
		From  time.Time       `json:"from,omitzero"`
		To    time.Time       `json:"to,omitzero"`
		Holds int64           `json:"holds"`
	}
)

func (r *historyReport) toJSON() historyJSON {
	out := historyJSON{
		Since: r.local(r.query.Since), Until: r.local(r.query.Until),
		Holds: []holdJSON{}, Gaps: []gapJSON{}, Complete: r.page.Complete, More: r.page.Next != "",
	}
	for _, h := range r.page.Holds {
		out.Holds = append(out.Holds, r.holdToJSON(h))
	}
	for _, g := range r.page.Gaps {
		out.Gaps = append(out.Gaps, gapJSON{g.Kind, r.local(g.From), r.local(g.To), g.Holds})
	}
	if r.earlier != nil {
		out.Earlier = new(r.holdToJSON(*r.earlier))
	}
	return out
}

func (r *historyReport) holdToJSON(h history.Hold) holdJSON {
	out := holdJSON{
		Key: redactKey(h.Key), Token: strconv.FormatInt(h.Token, 10), Owner: h.Owner, Label: h.Label, Client: h.Client,
		Mode: modeOf(h), Permits: h.Permits, TTL: h.TTL.Milliseconds(), Waited: h.Waited.Milliseconds(),
		End: r.local(h.End), Duration: r.duration(h).Milliseconds(),
		Outcome: h.Outcome, Presumed: h.Presumed, Planned: h.Planned, Expires: r.local(h.Expires),
		Reason: h.Reason, ForcedBy: h.ForcedBy, ExitStatus: h.ExitStatus, TookOver: sharing.TookOver(h.Owner),
		roleJSON: roleToJSON(sharing.Describe(h.Owner)),
	}
	if !h.StartUnknown {
		out.Start = r.local(h.Start)
	}
	return out
}
