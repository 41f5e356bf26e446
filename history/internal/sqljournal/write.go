package sqljournal

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/go-dlm/dlm/history"
)

// The prefixes of writers' names. A durable writer sorts last, and so wins a merge.
const (
	processPrefix = "process:"
	durablePrefix = "recorder:"
)

// liveTime is for how long after its last write a complete writer is taken to be running.
const liveTime = 3 * history.MaxHeartbeat

func writerID(w history.Writer) []byte {
	if w.Durable {
		return text(durablePrefix + w.Name)
	}
	return text(processPrefix + w.Name)
}

// Resume implements history.Journal.
func (j *Journal) Resume(ctx context.Context, name string) (history.Progress, error) {
	m, err := j.readMeta(ctx)
	if err != nil {
		return history.Progress{}, err
	}
	j.number = m.number
	var index, at, from, to int64
	err = j.queryRow(ctx, j.sql(`SELECT log_index, log_time, coalesce(started, 0), coalesce(ended, 0)
		FROM {writers} w LEFT JOIN {runs} r ON r.writer = w.writer WHERE w.writer = $1 ORDER BY ended DESC, started DESC LIMIT 1`,
		writerID(history.Writer{Name: name, Durable: true})), &index, &at, &from, &to)
	return history.Progress{
		Journal:  m.number,
		Position: history.Position{Index: uint64(index), Time: timeOf(at)}, Run: history.Run{From: timeOf(from), To: timeOf(to)},
	}, err
}

// Write implements history.Journal.
func (j *Journal) Write(ctx context.Context, b *history.Batch) (err error) {
	j.meta, err = j.readMeta(ctx)
	if err != nil {
		return err
	}
	if j.number != 0 && j.number != j.meta.number {
		return errors.New("the journal was replaced")
	}
	now, err := j.db.Now(ctx)
	if err != nil {
		return err
	}
	writer := writerID(b.Writer)
	list := make([]Statement, 0, len(b.Holds)+len(b.Runs)+len(b.Gaps)+3)
	if j.meta.since == 0 {
		list = append(list, j.sql("UPDATE {meta} SET since = $1 WHERE since = 0", micros(cmp.Or(b.Since, now))))
	}
	for _, h := range inLockOrder(b.Holds) {
		list = append(list, Statement{j.upsert, rowOf(h, writer)})
		j.unmeasured += rowSize(len(h.Key), len(h.Owner))
	}
	if !b.Heartbeat.IsZero() || b.Position != nil {
		list = append(list, j.upsertOf(`INSERT INTO {writers} VALUES ($1, $2, $3, 0, 0)
			ON CONFLICT (writer) DO UPDATE SET seen = excluded.seen, beat = excluded.beat`, writer, micros(b.Heartbeat), micros(now)))
	}
	if p := b.Position; p != nil {
		list = append(list, j.sql("UPDATE {writers} SET log_index = $1, log_time = $2 WHERE writer = $3", int64(p.Index), micros(p.Time), writer))
	}
	for _, run := range b.Runs {
		list = append(list, j.upsertOf(`INSERT INTO {runs} VALUES ($1, $2, $3, $4)
			ON CONFLICT (writer, started) DO UPDATE SET ended = excluded.ended, live_until = excluded.live_until`,
			writer, micros(run.From), micros(run.To), flag(run.Live)*micros(now.Add(liveTime))))
	}
	for number, g := range b.Gaps {
		list = append(list, j.upsertOf(`INSERT INTO {gaps} VALUES ($1, $2, $3, $4, $5, $6)
			ON CONFLICT (writer, number) DO UPDATE SET started = excluded.started, ended = excluded.ended, holds = excluded.holds`,
			writer, number, text(string(g.Kind)), micros(g.From), micros(g.To), g.Holds))
	}
	err = j.db.Exec(ctx, list, Adds)
	if errors.Is(err, ErrNoSpace) { // err says more than a failure of these
		_ = j.noteRefusal(ctx, b, now)
		_, _ = j.Prune(ctx) // for the next attempt
	}
	return err
}

// noteRefusal stores a gap for holds that did not fit, because their writer may exit before
// there is room. All writers share one row for each hour, which bounds the space that it takes.
func (j *Journal) noteRefusal(ctx context.Context, b *history.Batch, now time.Time) error {
	if len(b.Holds) == 0 {
		return nil
	}
	note := j.upsertOf(`INSERT INTO {gaps} AS g VALUES ($1, $2, $3, $4, $5, 0)
		ON CONFLICT (writer, number) DO UPDATE SET started = {min}(g.started, excluded.started), ended = {max}(g.ended, excluded.ended)`,
		writerID(history.Writer{Name: "refused"}), now.Truncate(time.Hour).Unix(), text(string(history.GapDropped)),
		micros(cmp.Or(b.Since, now)), micros(now))
	return j.db.Exec(ctx, []Statement{note}, Notes)
}

// inLockOrder returns the holds in the order in which all transactions lock them, so that
// they cannot deadlock.
func inLockOrder(holds []history.Hold) []*history.Hold {
	sorted := make([]*history.Hold, len(holds))
	for i := range holds {
		sorted[i] = &holds[i]
	}
	slices.SortFunc(sorted, func(a, b *history.Hold) int {
		return cmp.Or(strings.Compare(a.Key, b.Key), cmp.Compare(a.Token, b.Token), strings.Compare(a.Owner, b.Owner))
	})
	return sorted
}

const whereID = " WHERE lock_key = $1 AND token = $2 AND owner = $3"

func scanID(scan Scan, more ...any) (history.Hold, error) {
	var key, owner []byte
	var token int64
	err := scan(append([]any{&key, &token, &owner}, more...)...)
	return history.Hold{Key: string(key), Token: token, Owner: string(owner)}, err
}

// Abandon implements history.Journal.
func (j *Journal) Abandon(ctx context.Context, w history.Writer, a *history.Abandonment) error {
	whose, writer := "writer = $2", writerID(w)
	if a.Replicas {
		whose, writer = "writer >= $2", text(durablePrefix)
	}
	open := make(map[history.ID]bool, len(a.Except))
	for id := range a.Except {
		id.Owner, _ = splitOwner(id.Owner)
		open[id] = true
	}
	var holds []history.Hold
	query := fmt.Sprintf("SELECT lock_key, token, owner, started FROM {holds} WHERE span = %d AND started <= $1 AND detached = 0 AND %s", spanOpen, whose)
	err := j.db.Query(ctx, j.sql(query, micros(a.Before), writer), func(scan Scan) error {
		var started int64
		h, err := scanID(scan, &started)
		if !open[history.ID{Key: h.Key, Token: h.Token, Owner: h.Owner}] {
			h.Outcome, h.End = history.Unknown, timeOf(max(started, micros(a.LastSeen)))
			holds = append(holds, h)
		}
		return err
	})
	if err != nil {
		return err
	}
	for chunk := range slices.Chunk(holds, pruneStep) {
		if err := j.db.Exec(ctx, j.endOpen(chunk), Reuses); err != nil {
			return err
		}
	}
	return nil
}

// endOpen returns the statements that store the outcomes of holds, unless they have ended meanwhile.
func (j *Journal) endOpen(holds []history.Hold) []Statement {
	update := j.names.Replace(fmt.Sprintf("UPDATE {holds} SET state = $4, ended = $5, reason = $6%s AND state = %d", whereID, stateHeld))
	list := make([]Statement, len(holds))
	for i, h := range inLockOrder(holds) {
		list[i] = Statement{update, []any{text(h.Key), h.Token, text(h.Owner), int64(stateOf(h)), micros(h.End), text(h.Reason)}}
	}
	return list
}
