package sqljournal

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/go-dlm/dlm/history"
)

const (
	defaultMaxAge  = 30 * 24 * time.Hour
	defaultMaxSize = 512 << 20

	// pruneStep bounds the holds that one transaction deletes. It exceeds those of a batch.
	pruneStep = 1000
	// pruneInterval is the time between two rounds of retention, by any writer.
	pruneInterval = time.Minute
	// settleTime is how long a lapsed hold stays open, so that a late heartbeat can revive it.
	settleTime = 24 * time.Hour
)

// Retention bounds a journal. A zero field keeps what the journal has stored, so that a
// writer without settings does not delete what another is meant to keep.
type Retention struct {
	MaxAge  time.Duration
	MaxSize int64
}

// RowSizeSQL is rowSize for a row of the table holds.
const RowSizeSQL = "400 + 5 * length(lock_key) + 4 * length(owner)"

// rowSize estimates the bytes of a hold with its index entries.
func rowSize(key, owner int) int64 { return int64(400 + 5*key + 4*owner) }

// Prune implements history.Journal. Its progress is stored, so that processes which each
// take one step together keep up.
func (j *Journal) Prune(ctx context.Context) (more bool, err error) {
	if !j.pruneDue(micros(time.Now())) {
		return false, nil
	}
	if j.meta, err = j.readMeta(ctx); err != nil {
		return false, err
	}
	clock, err := j.db.Now(ctx)
	if err != nil || !j.pruneDue(micros(clock)) {
		return false, err
	}
	m, now := j.meta, micros(clock)
	m.maxAge, m.maxSize = cmp.Or(j.retention.MaxAge.Microseconds(), m.maxAge), cmp.Or(j.retention.MaxSize, m.maxSize)
	if m.excess == 0 {
		if m.excess, err = j.measure(ctx, cmp.Or(m.maxSize, defaultMaxSize)); err != nil {
			return false, err
		}
	}
	horizon := now - cmp.Or(m.maxAge, defaultMaxAge.Microseconds())
	shrinking := m.excess > 0
	list, err := j.deletions(ctx, &m, horizon)
	if err != nil {
		return false, err
	}
	// A silent holder may still be alive, so its hold is the last to go.
	detached, silent := now-settleTime.Microseconds(), now-settleTime.Microseconds()
	if shrinking {
		if detached = now - pruneInterval.Microseconds(); len(list) == 0 {
			silent = detached
		}
	}
	lapsed, err := j.settle(ctx, now, max(detached, horizon), silent)
	if err != nil {
		return false, err
	}
	m.since = min(m.since, now) // an end can come from a clock that is ahead
	more = lapsed > 0 || len(list) == pruneStep || shrinking && len(list) > 0
	if m.pruned = now; more {
		m.pruned = 0
	} else {
		m.excess = 0 // only open holds are left
	}
	// Like a write, this locks meta before any hold.
	list = slices.Insert(list, 0, j.sql("UPDATE {meta} SET since = {max}(since, $1), pruned = $2, excess = $3, max_age = $4, max_size = $5",
		m.since, m.pruned, m.excess, m.maxAge, m.maxSize))
	if !more {
		list = append(list,
			j.sql("DELETE FROM {gaps} WHERE ended < $1", m.since),
			j.sql("DELETE FROM {runs} WHERE ended < $1 AND live_until < $2", m.since, now),
			j.sql(fmt.Sprintf(`DELETE FROM {writers} WHERE (beat < $1 AND writer < {durable} OR beat < $2)
				AND writer NOT IN (SELECT writer FROM {holds} WHERE span = %d)`, spanOpen), now-time.Hour.Microseconds(), horizon))
	}
	if err := j.db.Exec(ctx, list, Reuses); err != nil {
		return false, err
	}
	j.meta = m
	return more, nil
}

func (j *Journal) pruneDue(now int64) bool {
	r, m := j.retention, j.meta
	changed := r.MaxAge != 0 && r.MaxAge.Microseconds() != m.maxAge || r.MaxSize != 0 && r.MaxSize != m.maxSize
	return changed || max(now-m.pruned, m.pruned-now) >= pruneInterval.Microseconds() || j.unmeasured > cmp.Or(m.maxSize, defaultMaxSize)/20
}

// measure returns how many bytes to delete. They are at most a tenth of the journal, because
// the sizes of rows are estimates.
func (j *Journal) measure(ctx context.Context, limit int64) (int64, error) {
	capacity, err := j.db.Capacity(ctx)
	if err != nil {
		return 0, err
	}
	limit = min(limit, capacity)
	target := limit - limit/10 // the rest is for what is written until the next round
	size, err := j.db.Size(ctx, target)
	if j.unmeasured = 0; err != nil || size <= target {
		return 0, err
	}
	return min(size-target+limit/50, size/10), nil
}

// settle stores the presumed ends of the holds that lapsed long enough ago, so that they can be deleted.
func (j *Journal) settle(ctx context.Context, now, detached, silent int64) (int, error) {
	query := fmt.Sprintf("SELECT lock_key, token, owner, ttl, expires * detached, reason, %[1]s FROM {holds} AS h%[2]s "+
		"WHERE span = %[3]d AND started < %[4]d AND %[1]s BETWEEN 1 AND CASE WHEN detached = 1 THEN %[4]d ELSE %[5]d END LIMIT %[6]d",
		lapsedSQL(now), j.hint(byTime)+joinWriter, spanOpen, detached, silent, pruneStep)
	var holds []history.Hold
	err := j.db.Query(ctx, j.sql(query), func(scan Scan) error {
		var ttl, expires, end int64
		var reason []byte
		h, err := scanID(scan, &ttl, &expires, &reason, &end)
		h.TTL, h.Expires, h.Reason = time.Duration(ttl)*time.Microsecond, timeOf(expires), string(reason)
		presume(&h, end)
		holds = append(holds, h)
		return err
	})
	if err != nil || len(holds) == 0 {
		return 0, err
	}
	return len(holds), j.db.Exec(ctx, j.endOpen(holds), Reuses)
}

// deletions returns the statements that delete the oldest holds, if they ended before the
// horizon or the journal is too large. It updates m.since and m.excess.
func (j *Journal) deletions(ctx context.Context, m *meta, horizon int64) ([]Statement, error) {
	before := horizon
	if m.excess > 0 {
		before = endOfTime
	}
	var parts []string
	for span := range spanAmendment + 1 {
		if span != spanOpen {
			parts = append(parts, fmt.Sprintf("SELECT * FROM (SELECT lock_key, token, owner, ended FROM {holds}%s "+
				"WHERE span = %[2]d AND started < %[3]d AND ended < %[3]d ORDER BY started LIMIT %[4]d) AS s%[2]d", j.hint(byTime), span, before, pruneStep))
		}
	}
	m.since = max(m.since, horizon)
	var holds []history.Hold
	query := fmt.Sprintf("SELECT * FROM (%s) AS spans ORDER BY ended LIMIT %d", strings.Join(parts, " UNION ALL "), pruneStep)
	err := j.db.Query(ctx, j.sql(query), func(scan Scan) error {
		var ended int64
		h, err := scanID(scan, &ended)
		if ended < horizon || m.excess > 0 {
			holds = append(holds, h)
			m.since, m.excess = max(m.since, ended+1), max(m.excess-rowSize(len(h.Key), len(h.Owner)), 0)
		}
		return err
	})
	remove := j.names.Replace(fmt.Sprintf("DELETE FROM {holds}%s AND state <> %d", whereID, stateHeld))
	list := make([]Statement, len(holds))
	for i, h := range inLockOrder(holds) {
		list[i] = Statement{remove, []any{text(h.Key), h.Token, text(h.Owner)}}
	}
	return list, err
}
