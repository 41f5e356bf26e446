package history

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/go-dlm/dlm/internal/pace"
)

const (
	// writePause is the least time between two writes that nobody waits for.
	writePause = 250 * time.Millisecond
	// busyPause replaces it while the recorder of a log counts holds. Fewer and larger
	// transactions take less CPU time, and a crash loses nothing more, because the log is replayed.
	busyPause = time.Second
	// maxRetryPause bounds the pause after a failure.
	maxRetryPause = 5 * time.Second
	// stepTimeout bounds one call to the journal.
	stepTimeout = 30 * time.Second
	// maxBatch bounds the holds of a transaction, so that other writers get their turn.
	maxBatch = 500
)

// sender is the state of a recorder's goroutine.
type sender struct {
	r       *Recorder
	journal Journal
	resumed bool
	stored  Progress
	run     Run

	steps     []step // taken from the buffer, and not yet written
	takenAt   time.Time
	heartbeat time.Duration // the time to the next one, or 0 if none is needed
	wroteAt   time.Time
	aliveAt   time.Time // of a service's last sign of life
	pruning   bool
	counted   int64 // buffer.counted at takenAt
	busy      bool  // busyPause applies
	// incomplete is set if the journal was replaced, and lacks open holds that are not tracked.
	incomplete bool
}

// step is a batch to write, or holds to abandon.
type step struct {
	batch   Batch
	abandon *Abandonment
}

func (s *sender) loop(ctx context.Context) {
	r := s.r
	defer close(r.done)
	defer s.closeJournals()
	if !r.opts.Complete && !r.opts.Service {
		s.await(ctx, r.wake, 0)
	}
	backoff := pace.Backoff{First: writePause, Max: maxRetryPause}
	for failures := 0; ; {
		began := time.Now()
		r.mu.Lock()
		flushes, closed := r.flushes, r.closed
		r.flushes = nil
		unused := s.journal == nil && r.stats.Failures == 0 && !r.opts.Complete && r.idle()
		r.mu.Unlock()
		if closed && unused {
			return
		}
		connected := s.journal != nil
		err := s.send(ctx, closed, len(flushes) > 0)
		if err != nil && connected && closed && ctx.Err() == nil { // the connection may have been stale
			err = s.send(ctx, closed, true)
		}
		s.report(err)
		for _, flushed := range flushes {
			flushed <- r.wrap(err)
		}
		if closed {
			r.mu.Lock()
			r.result, r.saved = r.wrap(err), err == nil
			r.mu.Unlock()
			if err == nil {
				_, _ = s.journal.Prune(ctx) // the records are safe, and the next writer tries again
			}
			return
		}
		if err != nil {
			failures++
			s.await(ctx, nil, backoff.Ceiling(failures))
			continue
		}
		failures = 0
		s.rest(ctx)
		s.noteFreeze(began)
	}
}

// rest waits until the next write is due.
func (s *sender) rest(ctx context.Context) {
	pause := writePause
	if s.busy {
		pause = busyPause
	}
	if s.await(ctx, nil, pause) {
		return
	}
	s.r.mu.Lock()
	idle := s.r.idle()
	select {
	case <-s.r.wake: // it is outdated
	default:
	}
	s.r.mu.Unlock()
	switch {
	case !idle || s.pruning:
	case s.heartbeat == 0:
		s.await(ctx, s.r.wake, 0)
	default:
		s.await(ctx, s.r.wake, max(s.heartbeat-time.Since(s.wroteAt), 1))
	}
}

// await waits for wake, for d unless it is 0, or for a caller. It reports the last.
func (s *sender) await(ctx context.Context, wake <-chan struct{}, d time.Duration) (urgent bool) {
	var timeout <-chan time.Time
	if d > 0 {
		timeout = time.After(d)
	}
	select {
	case <-wake:
		return false
	case <-timeout:
		return false
	case <-s.r.urgent:
	case <-ctx.Done():
	}
	return true
}

// send writes what an earlier failure has left, and then the buffer.
func (s *sender) send(ctx context.Context, closing, flushing bool) error {
	err := s.open(ctx)
	if err == nil {
		err = s.writeSteps(ctx)
	}
	if err == nil {
		s.take(closing, flushing)
		if len(s.steps) == 0 && s.pruning {
			err = s.prune(ctx)
		}
	}
	if err == nil {
		err = s.writeSteps(ctx)
	}
	if err != nil && s.journal != nil {
		_ = s.journal.Close() // err says more
		s.journal = nil
	}
	return err
}

func (s *sender) open(ctx context.Context) error {
	if s.journal != nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()
	r := s.r
	journal, err := r.loc.Open(ctx, ReadWrite)
	if err != nil {
		return err
	}
	s.journal = journal
	name := r.writer.Name
	if s.isService() {
		name = services.Name
	}
	stored, err := journal.Resume(ctx, name)
	if err != nil {
		return err
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	switch {
	case !s.resumed && s.isService():
		s.resumed, s.stored.Journal = true, stored.Journal
		s.noteDowntime(stored.Position.Time)
	case !s.resumed:
		s.resumed, s.stored = true, stored
		if stored.Position.Index > 0 { // the replay covers the time in between
			s.run = Run{From: cmp.Or(stored.Run.From, stored.Position.Time), To: later(stored.Run.To, stored.Position.Time)}
		}
		r.resume(stored.Position)
	case stored.Journal != s.stored.Journal: // it was replaced
		s.stored.Journal, s.incomplete = stored.Journal, r.buf.untracked
		s.addHolds(r.buf.writtenHolds())
	}
	return nil
}

// take turns the buffer into steps.
func (s *sender) take(closing, flushing bool) {
	r := s.r
	r.mu.Lock()
	now := time.Now()
	ends, jump, position := r.buf.takeQueued(), r.log.takeJump(), r.log.reached()
	var starts []Hold
	var abandon *Abandonment
	if !r.log.replaying() {
		starts = r.buf.takeStarts(now, closing)
		if missed := r.buf.missedEnd; !missed.IsZero() {
			abandon = &Abandonment{Before: cmp.Or(position.Time, now), LastSeen: missed, Except: r.buf.openIDs()}
			r.buf.missedEnd = time.Time{}
		}
	}
	var open map[ID]bool
	if jump != nil {
		open, s.incomplete = r.buf.openIDs(), false
	}
	if s.incomplete {
		r.buf.gaps.extend(GapDropped, r.synced, now.Add(2*MaxHeartbeat), 0)
	}
	current := now // up to when the writer has seen every hold
	if position.Index > 0 {
		current = later(r.log.applied.Time, r.log.current)
	}
	last := Batch{Gaps: r.buf.gaps.take()}
	s.heartbeat = s.heartbeatInterval()
	s.busy = r.writer.Durable && position.Index > 0 && r.buf.counted > s.counted
	s.counted = r.buf.counted
	r.sending = len(ends) + len(starts)
	r.mu.Unlock()

	s.takenAt = now
	s.addHolds(ends)
	if jump != nil {
		last.Runs = s.addJump(jump, open)
	}
	if abandon != nil {
		s.steps = append(s.steps, step{abandon: abandon})
	}
	if r.opts.Complete {
		s.run.To, s.run.Live = later(s.run.To, current), !closing && now.Sub(current) <= 2*MaxHeartbeat
		last.Runs = append(last.Runs, s.run)
	}
	if r.writer.Durable {
		last.Position = &position
	}
	beat := s.heartbeat > 0 && (closing || flushing || now.Sub(s.wroteAt) >= s.heartbeat)
	if len(s.steps) == 0 && len(starts) == 0 && len(last.Gaps) == 0 && !beat {
		return
	}
	// No start is written before the position: after a crash, the replay could count its
	// hold and so leave it open.
	if n := len(s.steps) - 1; n >= 0 && s.steps[n].abandon == nil {
		last.Holds, s.steps = s.steps[n].batch.Holds, s.steps[:n]
	}
	n := min(len(starts), maxBatch-len(last.Holds))
	last.Holds = append(last.Holds, starts[:n]...)
	s.steps = append(s.steps, step{batch: last})
	s.addHolds(starts[n:])
	s.addSignOfLife(now, closing) // last, because it ends the downtime whose gap is written above
}

func (s *sender) addHolds(holds []Hold) {
	for chunk := range slices.Chunk(holds, maxBatch) {
		s.steps = append(s.steps, step{batch: Batch{Holds: chunk}})
	}
}

// addJump adds the steps that bring the journal to a restored state. It returns the run that
// the jump has ended, if any.
func (s *sender) addJump(j *jump, open map[ID]bool) []Run {
	holds := slices.Clone(j.open)
	for i := range holds {
		holds[i].Outcome, holds[i].End = Held, time.Time{}
		open[holds[i].id()] = true
	}
	s.addHolds(holds)
	hasLog := j.to.Index > 0
	abandon := &Abandonment{Before: j.to.Time, LastSeen: cmp.Or(j.from.Time, s.stored.Run.To), Except: open, Replicas: hasLog}
	s.steps = append(s.steps, step{abandon: abandon})
	if j.first && j.from.Time.IsZero() {
		abandon.LastSeen = j.to.Time
		return nil
	}
	if !hasLog && j.from.Index == 0 {
		return nil
	}
	ended := Run{From: s.run.From, To: later(s.run.From, j.from.Time)}
	s.run = Run{From: j.to.Time, To: j.to.Time}
	return []Run{ended}
}

// heartbeatInterval returns a third of the shortest TTL, within bounds. The mutex is held.
func (s *sender) heartbeatInterval() time.Duration {
	b := &s.r.buf
	switch {
	case s.r.writer.Durable:
		return MaxHeartbeat
	case len(b.written) == 0 && !b.untracked && !s.r.opts.Complete && !s.r.opts.Service:
		return 0
	}
	return min(max(b.shortestTTL()/3, writePause), MaxHeartbeat)
}

func (s *sender) writeSteps(ctx context.Context) error {
	r := s.r
	for len(s.steps) > 0 {
		next := &s.steps[0]
		if err := s.write(ctx, next); err != nil {
			return err
		}
		written := len(next.batch.Holds)
		*next, s.steps = step{}, s.steps[1:]
		r.mu.Lock()
		r.stats.Written += int64(written)
		r.sending = max(r.sending-written, 0)
		r.mu.Unlock()
		if err := s.prune(ctx); err != nil {
			return err
		}
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.synced = later(r.synced, s.takenAt)
	return nil
}

func (s *sender) write(ctx context.Context, next *step) error {
	ctx, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()
	if next.abandon != nil {
		return s.journal.Abandon(ctx, s.r.writer, next.abandon)
	}
	b := &next.batch
	s.wroteAt = time.Now()
	b.Writer, b.Since = cmp.Or(b.Writer, s.r.writer), s.r.synced // only this goroutine changes synced
	if s.heartbeat > 0 {
		b.Heartbeat = s.wroteAt
	}
	return s.journal.Write(ctx, b)
}

// prune takes a step of retention, unless Close has records to write first.
func (s *sender) prune(ctx context.Context) error {
	closing := s.r.closing
	if closing.Err() != nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()
	defer context.AfterFunc(closing, cancel)()
	more, err := s.journal.Prune(ctx)
	s.pruning = more
	if closing.Err() != nil {
		return nil
	}
	return err
}

func (s *sender) report(err error) {
	r := s.r
	err = r.wrap(err)
	r.mu.Lock()
	first := err != nil && r.stats.Err == nil
	r.stats.Err = err
	if err != nil {
		r.stats.Failures++
	}
	r.mu.Unlock()
	if first && r.opts.OnError != nil {
		r.opts.OnError(err)
	}
}

// closeJournals ignores errors, because everything is committed by now.
func (s *sender) closeJournals() {
	s.r.mu.Lock()
	reader := s.r.reader
	s.r.mu.Unlock()
	for _, j := range []Journal{reader, s.journal} {
		if j != nil {
			_ = j.Close()
		}
	}
}
