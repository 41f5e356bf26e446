package history

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/go-dlm/dlm"
)

// DefaultRate is how many short, released holds a recorder lists per second. It allows a
// burst of 20 seconds' worth, and counts the rest; see [GapCounted].
const DefaultRate = 100

// historyFlush bounds the flush before a query.
const historyFlush = time.Second

// Options configure a [Recorder].
type Options struct {
	// Complete declares that the recorder sees every hold of the store; see [Page.Complete].
	Complete bool
	// Name identifies a complete recorder across restarts. Its open holds then stay open
	// while it is down, and it can use [Recorder.Apply]. Without Complete it is ignored.
	Name string
	// Service declares that the process is meant to run all the time, as a daemon is. It then
	// writes a sign of life while it is idle too, and a start records the time since the last
	// one of any service as a [GapOffline]. A complete recorder has such gaps without it.
	Service bool
	// Identity is the [Hold.ForcedBy] of an observed forced release. The default is user@host.
	Identity string
	// OnError is called in the recorder's goroutine when the journal starts to fail.
	OnError func(error)
}

// Stats are the counters of a [Recorder].
type Stats struct {
	// Written and Dropped count records: starts, ends and amendments.
	Written, Dropped int64
	// Counted is the number of holds that were counted instead of listed.
	Counted int64
	// Failures counts the failed attempts to open, write or prune the journal.
	Failures int64
	// Buffered is the number of records that wait to be written.
	Buffered int
	// Err is the error of the last attempt, or nil.
	Err error
}

// Recorder writes holds to a journal in the background. Recording never waits for the
// journal and never fails: what does not fit into its buffer becomes a [Gap].
//
// A Recorder is a [dlm.Observer] and a [Reader]. It is safe for concurrent use.
type Recorder struct {
	loc    *Location
	opts   Options
	writer Writer

	wake   chan struct{} // there is something to write
	urgent chan struct{} // a caller waits for the write
	cancel context.CancelFunc
	// closing ends when Close is called.
	closing    context.Context
	beginClose context.CancelFunc
	done       chan struct{} // the goroutine has ended
	result     error         // of the last write; set before done is closed

	mu      sync.Mutex
	buf     buffer
	log     replay
	flushes []chan error
	closed  bool
	saved   bool // Close has written everything
	stats   Stats
	sending int       // records taken from the buffer and not yet written
	synced  time.Time // everything recorded before has been written
	reader  Journal
}

// NewRecorder returns a recorder, which opens the journal when it first needs it, and again
// after a failure. A nil opts means the defaults.
func NewRecorder(loc *Location, opts *Options) *Recorder {
	ctx, cancel := context.WithCancel(context.Background())
	r := &Recorder{
		loc: loc, writer: Writer{Name: processName()}, synced: time.Now(), buf: newBuffer(cmp.Or(loc.Rate, DefaultRate)),
		wake: make(chan struct{}, 1), urgent: make(chan struct{}, 1), cancel: cancel, done: make(chan struct{}),
	}
	r.closing, r.beginClose = context.WithCancel(ctx)
	if opts != nil {
		r.opts = *opts
	}
	if r.opts.Complete && r.opts.Name != "" {
		r.writer = Writer{Name: r.opts.Name, Durable: true}
	}
	s := &sender{r: r, run: Run{From: r.synced, To: r.synced}}
	go s.loop(ctx)
	return r
}

// processName rises with time, so that a restarted process takes over the holds that it reports again.
func processName() string { return fmt.Sprintf("%016x-%.10s", time.Now().UnixMicro(), rand.Text()) }

// Start records that a hold has begun. A zero h.Start means now.
func (r *Recorder) Start(h Hold) {
	if r.lock() {
		defer r.unlock()
		r.buf.start(&h, false)
	}
}

// End records the end of a hold. A zero h.End means now, and an empty outcome Released.
// Give all that is known of the hold, in case its start was not recorded.
func (r *Recorder) End(h Hold) {
	if r.lock() {
		defer r.unlock()
		r.buf.end(&h)
	}
}

// Amend adds an exit status, a reason, a forcer, a longer TTL or Planned to a hold, before or
// after its end. It does not change the outcome, and does not list a hold that nobody recorded.
func (r *Recorder) Amend(h Hold) {
	if r.lock() {
		defer r.unlock()
		r.buf.amend(&h)
	}
}

// Gap records a period in which holds may have been missed.
func (r *Recorder) Gap(g Gap) {
	if r.lock() {
		defer r.unlock()
		r.buf.gaps.add(g)
	}
}

// lock takes the mutex, unless the recorder is closed.
func (r *Recorder) lock() bool {
	r.mu.Lock()
	if r.closed {
		r.mu.Unlock()
		return false
	}
	return true
}

// unlock releases the mutex, and wakes the goroutine if it has work.
func (r *Recorder) unlock() {
	if !r.idle() {
		signal(r.wake)
	}
	r.mu.Unlock()
}

// idle reports whether the buffer is empty. The mutex is held.
func (r *Recorder) idle() bool {
	return len(r.buf.unwritten) == 0 && r.buf.queued() == 0 && r.log.jump == nil && !r.buf.gaps.changed()
}

func signal(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// Stats returns the recorder's counters.
func (r *Recorder) Stats() Stats {
	r.mu.Lock()
	defer r.mu.Unlock()
	stats := r.stats
	stats.Counted, stats.Dropped, stats.Buffered = r.buf.counted, r.buf.dropped, r.buf.queued()+len(r.buf.unwritten)+r.sending
	return stats
}

// Flush opens the journal and writes what has been recorded. After an error the recorder
// keeps the records and tries again.
func (r *Recorder) Flush(ctx context.Context) error {
	flushed := make(chan error, 1)
	if !r.lock() {
		return dlm.ErrClosed
	}
	r.flushes = append(r.flushes, flushed)
	r.mu.Unlock()
	signal(r.urgent)
	select {
	case err := <-flushed:
		return err
	case <-r.done:
		return r.result
	case <-ctx.Done():
		r.mu.Lock()
		defer r.mu.Unlock()
		r.flushes = slices.DeleteFunc(r.flushes, func(c chan error) bool { return c == flushed })
		return r.wrap(ctx.Err())
	}
}

// History flushes for at most a second, and queries the journal. The time whose records
// could not be flushed is a [GapDropped]. Only a complete recorder returns a complete page.
// [Query.Recorders] defaults to its own name.
func (r *Recorder) History(ctx context.Context, q Query) (Page, error) {
	if err := q.Validate(); err != nil {
		return Page{}, err
	}
	flushCtx, cancel := context.WithTimeout(ctx, historyFlush)
	flushErr := r.Flush(flushCtx)
	cancel()
	r.mu.Lock()
	unwritten := Gap{Kind: GapDropped, From: r.synced, To: time.Now()}
	r.mu.Unlock()
	reader, err := r.openReader(ctx)
	if err != nil {
		return Page{}, cmp.Or(flushErr, err)
	}
	if r.writer.Durable && len(q.Recorders) == 0 {
		q.Recorders = []string{r.writer.Name}
	}
	wasHeld := r.hasOpenHold(q)
	page, err := reader.History(ctx, q)
	omitsHold := wasHeld && len(page.Holds) == 0
	page.Complete = page.Complete && r.opts.Complete && !omitsHold
	inPeriod := !q.Since.After(unwritten.To) && (q.Until.IsZero() || !q.Until.Before(unwritten.From))
	if err == nil && flushErr != nil && inPeriod && q.After == "" {
		page.Gaps = slices.Insert(page.Gaps, 0, unwritten)
	}
	return page, err
}

// hasOpenHold reports whether this recorder has written a hold that is open and matches a
// query by key and time. The journal can still omit it: when another cluster is given the
// journal, it takes the open holds for its predecessor's, and ends them.
func (r *Recorder) hasOpenHold(q Query) bool {
	if q.Lost || q.Holder != "" || q.Search != "" || q.After != "" {
		return false
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, h := range r.buf.written {
		hasPrefix := func(prefix string) bool { return strings.HasPrefix(h.Key, prefix) }
		ofKey := (q.Key == "" || h.Key == q.Key) && (len(q.Prefixes) == 0 || slices.ContainsFunc(q.Prefixes, hasPrefix))
		if ofKey && (q.Until.IsZero() || !h.Start.After(q.Until)) {
			return true
		}
	}
	return false
}

// openReader returns a connection of its own for queries, so that they do not delay writes.
func (r *Recorder) openReader(ctx context.Context) (Journal, error) {
	if !r.lock() {
		return nil, dlm.ErrClosed
	}
	reader := r.reader
	r.mu.Unlock()
	if reader != nil {
		return reader, nil
	}
	opened, err := r.loc.Open(ctx, ReadOnly)
	if err != nil {
		return nil, err
	}
	r.mu.Lock()
	keep := r.reader == nil && !r.closed
	if keep {
		r.reader = opened
	}
	r.mu.Unlock()
	if !keep {
		_ = opened.Close() // it was never used
		return r.openReader(ctx)
	}
	return opened, nil
}

// Close writes what has been recorded and closes the journal. It returns when ctx ends, even
// if the journal hangs. Close the observed managers first: later records are ignored.
func (r *Recorder) Close(ctx context.Context) error {
	defer r.cancel()
	r.mu.Lock()
	r.closed = true
	r.mu.Unlock()
	r.beginClose()
	signal(r.urgent)
	select {
	case <-r.done:
		return r.result
	case <-ctx.Done():
		r.mu.Lock()
		defer r.mu.Unlock()
		if r.saved {
			return nil
		}
		return r.wrap(ctx.Err())
	}
}

func (r *Recorder) wrap(err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("history: %s: %w", r.loc, err)
}
