package sqljournal

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/history"
	"github.com/go-dlm/dlm/internal/setting"
)

const (
	// narrowPrefix is the number of holds up to which those under a prefix are read and sorted.
	narrowPrefix = 5000
	// A writer is taken to have stopped after one TTL without a heartbeat, but not before minSilence.
	minSilence = time.Second

	latestFirst  = " ORDER BY started DESC, token DESC, lock_key DESC"
	silentReason = "no end was recorded; the holder was killed or could not reach the journal"
)

// History implements history.Reader.
func (j *Journal) History(ctx context.Context, q history.Query) (history.Page, error) {
	if err := q.Validate(); err != nil {
		return history.Page{}, err
	}
	m, err := j.readMeta(ctx)
	if err != nil {
		return history.Page{}, err
	}
	now, err := j.db.Now(ctx)
	if err != nil {
		return history.Page{}, err
	}
	s := &selection{j: j, q: &q, now: micros(now), limit: cmp.Or(q.Limit, history.DefaultLimit)}
	page := history.Page{}
	if page.Holds, err = s.holds(ctx); err != nil {
		return history.Page{}, err
	}
	covered := period{micros(q.Since), cmp.Or(micros(q.Until), endOfTime)}
	if q.After != "" {
		covered.to = max(min(covered.to, micros(s.after.Start)), covered.from)
	}
	if len(page.Holds) > s.limit {
		page.Holds = page.Holds[:s.limit]
		last := page.Holds[s.limit-1]
		page.Next, covered.from = history.Cursor(last), max(covered.from, micros(last.Start))
	}
	if page.Gaps, page.Complete, err = j.gaps(ctx, q.Recorders, covered, cmp.Or(m.since, s.now), s.now); err != nil {
		return history.Page{}, err
	}
	if q.Lost {
		page.Gaps = slices.DeleteFunc(page.Gaps, func(g history.Gap) bool { return g.Kind == history.GapCounted })
	}
	return page, nil
}

// selection builds the SQL of a query. Numbers are written into it, so that the planner sees them.
type selection struct {
	j     *Journal
	q     *history.Query
	now   int64
	limit int
	after history.Hold
	args  []any
}

func (s *selection) arg(value []byte) string {
	s.args = append(s.args, value)
	return fmt.Sprintf("$%d", len(s.args))
}

// holds returns one hold more than the limit, if there are that many.
func (s *selection) holds(ctx context.Context) (holds []history.Hold, err error) {
	if len(s.q.Key) > maxText {
		return nil, nil
	}
	keys := s.keyFilter()
	narrow, err := s.isNarrow(ctx, keys)
	if err != nil {
		return nil, err
	}
	common := slices.Concat(keys, s.otherFilters())
	var parts []string
	for span := range spanOpen + 1 {
		index := byTime
		switch {
		case narrow:
			index = byKey
		case s.q.Lost && span != spanOpen:
			index = byLoss
		case s.q.Key != "":
			index = byKey
		}
		parts = append(parts, fmt.Sprintf("SELECT * FROM (%s LIMIT %d) AS s%d", s.spanSQL(span, index, common), s.limit+1, span))
	}
	query := fmt.Sprintf("SELECT * FROM (%s) AS spans%s LIMIT %d", strings.Join(parts, " UNION ALL "), latestFirst, s.limit+1)
	err = s.j.db.Query(ctx, s.j.sql(query, s.args...), func(scan Scan) error {
		h, err := scanHold(scan)
		holds = append(holds, h)
		return err
	})
	return holds, err
}

// isNarrow reports whether few holds have the query's prefixes. The key's index is then
// faster than the one that has the order of the result.
func (s *selection) isNarrow(ctx context.Context, keys []string) (bool, error) {
	if s.q.Key != "" || len(keys) == 0 {
		return false, nil
	}
	var n int64
	query := fmt.Sprintf("SELECT count(*) FROM (SELECT 1 FROM {holds}%s WHERE %s LIMIT %d) AS found", s.j.hint(byKey), keys[0], narrowPrefix)
	err := s.j.queryRow(ctx, s.j.sql(query, s.args...), &n)
	return n < narrowPrefix, err
}

func (j *Journal) hint(index string) string {
	if j.dialect.UseIndex == "" {
		return ""
	}
	return fmt.Sprintf(j.dialect.UseIndex, "{"+index+"}")
}

func (s *selection) keyFilter() []string {
	q := s.q
	if q.Key != "" {
		if len(q.Prefixes) > 0 && !slices.ContainsFunc(q.Prefixes, func(p string) bool { return strings.HasPrefix(q.Key, p) }) {
			return []string{"lock_key = " + s.arg(text(q.Key)), "token <> token"}
		}
		return []string{"lock_key = " + s.arg(text(q.Key))}
	}
	if len(q.Prefixes) == 0 || slices.Contains(q.Prefixes, "") {
		return nil
	}
	ranges := make([]string, len(q.Prefixes))
	for i, prefix := range q.Prefixes {
		// No key is longer than maxText, so none reaches the upper bound.
		bound := prefix + strings.Repeat("\xff", maxText+1)
		ranges[i] = "lock_key >= " + s.arg([]byte(prefix)) + " AND lock_key < " + s.arg([]byte(bound))
	}
	return []string{anyOf(ranges)}
}

// anyOf joins conditions as a balanced tree, because SQLite limits the depth of an expression.
func anyOf(conditions []string) string {
	if len(conditions) == 1 {
		return "(" + conditions[0] + ")"
	}
	half := len(conditions) / 2
	return "(" + anyOf(conditions[:half]) + " OR " + anyOf(conditions[half:]) + ")"
}

func (s *selection) otherFilters() (filters []string) {
	q := s.q
	if q.Holder != "" {
		filters = append(filters, s.holderContains(q.Holder))
	}
	if q.Search != "" {
		filters = append(filters, anyOf([]string{s.contains("folded_key", q.Search), s.holderContains(q.Search)}))
	}
	if !q.Until.IsZero() {
		filters = append(filters, fmt.Sprintf("started <= %d", q.Until.UnixMicro()))
	}
	if q.After != "" {
		s.after, _ = history.ParseCursor(q.After) // Validate has checked it
		filters = append(filters, fmt.Sprintf("started <= %[1]d AND (started < %[1]d OR token < %[2]d OR token = %[2]d AND lock_key < %[3]s)",
			s.after.Start.UnixMicro(), s.after.Token, s.arg(text(s.after.Key))))
	}
	return filters
}

func (s *selection) contains(column, part string) string {
	return fmt.Sprintf(s.j.dialect.Contains, column, s.arg(fold(part)))
}

// holderContains matches part as it is, and as the command stores it in a label.
func (s *selection) holderContains(part string) string {
	conditions := []string{s.contains("folded_holder", part)}
	if label := setting.Label(part); label != part && label != "" {
		conditions = append(conditions, s.contains("folded_holder", label))
	}
	return anyOf(conditions)
}

// spanSQL selects the matching holds of one class.
func (s *selection) spanSQL(span int, index string, common []string) string {
	filters := append([]string{fmt.Sprintf("span = %d", span)}, common...)
	from, lapsed := "{holds} AS h"+s.j.hint(index), "0"
	if span == spanOpen {
		from, lapsed = from+joinWriter, lapsedSQL(s.now)
	}
	if since := s.q.Since; !since.IsZero() {
		switch {
		case span == spanOpen:
			filters = append(filters, fmt.Sprintf("(%[1]s = 0 OR %[1]s >= %[2]d)", lapsed, since.UnixMicro()))
		case span < spanLongest:
			filters = append(filters, fmt.Sprintf("started >= %d", since.Add(-spanLimits[span]).UnixMicro()))
			fallthrough
		default:
			filters = append(filters, fmt.Sprintf("{max}(started, ended) >= %d", since.UnixMicro()))
		}
	}
	if s.q.Lost && span == spanOpen {
		filters = append(filters, lapsed+" > 0 AND planned = 0 AND (ttl > 0 OR detached = 1)")
	} else if s.q.Lost {
		filters = append(filters, s.j.dialect.isLost())
	}
	return "SELECT " + holdColumns + lapsed + " AS lapsed FROM " + from + " WHERE " + strings.Join(filters, " AND ") + latestFirst
}

const joinWriter = " LEFT JOIN {writers} AS w ON w.writer = h.writer"

// lapsedSQL is the presumed end of an open hold, or 0 if it may still be held at now.
// Heartbeats are compared by the database's clock (beat), and reported by the writer's (seen).
func lapsedSQL(now int64) string {
	return fmt.Sprintf(`CASE WHEN expires >= %[1]d OR h.writer >= {durable} THEN 0
		WHEN detached = 1 THEN expires
		WHEN coalesce(beat, started) + CASE WHEN ttl = 0 THEN %[2]d ELSE {max}(ttl, %[3]d) END >= %[1]d THEN 0
		ELSE {max}(expires, {max}(coalesce(seen, 0), started) + ttl) END`, now, liveTime.Microseconds(), minSilence.Microseconds())
}

const holdColumns = "lock_key, token, owner, state, start_known, started, ended, planned, mode, permits, ttl, waited, " +
	"expires, detached, exit_status, label, client, owner_suffix, reason, note, forced_by, "

func scanHold(scan Scan) (history.Hold, error) {
	var state, known, started, ended, planned, mode, permits, ttl, waited, expires, detached, status, lapsed int64
	var label, client, suffix, reason, note, forcedBy []byte
	h, err := scanID(scan, &state, &known, &started, &ended, &planned, &mode, &permits, &ttl, &waited,
		&expires, &detached, &status, &label, &client, &suffix, &reason, &note, &forcedBy, &lapsed)
	h.Owner += string(suffix)
	h.Label, h.Client, h.Reason, h.ForcedBy = string(label), string(client), string(reason), string(forcedBy)
	h.Mode, h.Permits, h.Planned = driver.Mode(mode), int(permits), planned == 1
	h.TTL, h.Waited = time.Duration(ttl)*time.Microsecond, time.Duration(waited)*time.Microsecond
	h.Start, h.StartUnknown, h.Expires = timeOf(started), known != startKnown, timeOf(expires*detached)
	if status != noExitStatus {
		h.ExitStatus = new(int(status))
	}
	if h.Outcome, h.Presumed = outcomeOf(int(state)); h.Outcome != history.Held {
		h.End = timeOf(max(started, ended)) // the two can come from different clocks
	} else if lapsed > 0 {
		presume(&h, max(started, lapsed))
	}
	if h.Reason == "" || len(note) == 0 || h.Reason == string(note) {
		h.Reason = cmp.Or(h.Reason, string(note))
	} else {
		h.Reason += "; " + string(note)
	}
	return h, err
}

// presume ends an open hold that has lapsed.
func presume(h *history.Hold, end int64) {
	h.End, h.Reason = timeOf(end), cmp.Or(h.Reason, silentReason)
	if h.Outcome, h.Presumed = history.Expired, true; h.TTL == 0 && h.Expires.IsZero() {
		h.Outcome, h.Presumed = history.Unknown, false
	}
}
